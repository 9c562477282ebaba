package rpmtar

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// capNames are the capabilities, by number (capabilities(7)).
var capNames = strings.Fields(`
cap_chown cap_dac_override cap_dac_read_search cap_fowner cap_fsetid cap_kill cap_setgid cap_setuid cap_setpcap
cap_linux_immutable cap_net_bind_service cap_net_broadcast cap_net_admin cap_net_raw cap_ipc_lock cap_ipc_owner
cap_sys_module cap_sys_rawio cap_sys_chroot cap_sys_ptrace cap_sys_pacct cap_sys_admin cap_sys_boot cap_sys_nice
cap_sys_resource cap_sys_time cap_sys_tty_config cap_mknod cap_lease cap_audit_write cap_audit_control cap_setfcap
cap_mac_override cap_mac_admin cap_syslog cap_wake_alarm cap_block_suspend cap_audit_read cap_perfmon cap_bpf
cap_checkpoint_restore`)

// capabilitySets are the three sets of capabilities of a file, one bit for each.
type capabilitySets struct{ effective, inheritable, permitted uint64 }

// encodeCapabilities returns the extended attribute security.capability (version 2 of the kernel's
// format) for a text in the form of cap_from_text(3): "cap_net_bind_service,cap_net_raw=ep".
// Without any capability, the result is "".
func encodeCapabilities(text string) (string, error) {
	var s capabilitySets
	for clause := range strings.FieldsSeq(text) {
		if err := s.applyClause(clause); err != nil {
			return "", err
		}
	}

	if s.permitted|s.inheritable|s.effective == 0 {
		return "", nil
	}
	// A file has a single effective bit for all its capabilities (capabilities(7), "File
	// capabilities").
	if s.effective != 0 && s.effective != s.permitted|s.inheritable {
		return "", fmt.Errorf(
			"only some of the capabilities %.200q are effective, but a file has a single effective bit", text)
	}

	const version2, effective = 0x02000000, 1
	magic := uint32(version2)
	if s.effective != 0 {
		magic |= effective
	}

	var b []byte
	for _, v := range []uint32{
		magic, uint32(s.permitted), uint32(s.inheritable), uint32(s.permitted >> 32), uint32(s.inheritable >> 32),
	} {
		b = binary.LittleEndian.AppendUint32(b, v)
	}
	return string(b), nil
}

// applyClause applies a clause to the sets. A clause has names, followed by operators with flags.
func (s *capabilitySets) applyClause(clause string) error {
	at := strings.IndexAny(clause, "=+-")
	if at < 0 {
		return fmt.Errorf("the capabilities %.200q have no operator (=, + or -)", clause)
	}
	mask, err := parseCapabilityMask(clause[:at])
	if err != nil {
		return err
	}
	if clause[:at] == "" && clause[at] != '=' {
		return fmt.Errorf("the capabilities %.200q have no name", clause)
	}

	for op := byte(0); at < len(clause); at++ {
		switch ch := clause[at]; ch {
		case '=':
			op = '+'
			s.effective &^= mask
			s.inheritable &^= mask
			s.permitted &^= mask
		case '+', '-':
			op = ch
		default:
			set := map[byte]*uint64{'e': &s.effective, 'i': &s.inheritable, 'p': &s.permitted}[ch]
			if set == nil {
				return fmt.Errorf("the capabilities %.200q have a flag other than e, i or p", clause)
			}
			if op == '+' {
				*set |= mask
			} else {
				*set &^= mask
			}
		}
	}
	return nil
}

func parseCapabilityMask(names string) (uint64, error) {
	all := uint64(1)<<len(capNames) - 1
	if names == "" {
		return all, nil
	}

	var mask uint64
	for name := range strings.SplitSeq(strings.ToLower(names), ",") {
		n := slices.Index(capNames, name)
		switch {
		case name == "all":
			mask |= all
		case n < 0:
			return 0, fmt.Errorf("the capability %.200q is not known", name)
		default:
			mask |= 1 << n
		}
	}
	return mask, nil
}
