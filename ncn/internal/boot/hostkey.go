package boot

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// The sources of a new host key: see ncn.HostKeySource.
const (
	HostKeyFirstBoot = "first-boot"
	HostKeyAnnounced = "announced"
	HostKeyCA        = "ca"
)

// HostKeyChange is the part of a plan that allows a new host key. If the node is unreachable during
// planning, Old and UUID come from its last backup. UUID is empty if the BMC reports a different
// board.
type HostKeyChange struct {
	Source string `json:"source"`
	Old    string `json:"old,omitempty"`  // SHA-256 fingerprint of the old key
	UUID   string `json:"uuid,omitempty"` // DMI UUID that the machine with the new key must report
}

const verifyKeyAdvice = "compare the key with the node's console, and add it to the known hosts if it matches"

// CheckHostKeySource returns an error if the source does not vouch for the node's current host key,
// because it would not vouch for the new one either. id is the node's current identity.
func CheckHostKeySource(
	ctx context.Context, source string, installer Installer, m machine.Machine, id machine.Identity,
) error {
	refuse := func(problem, advice string) error {
		return lifecycle.Precondition.Errorf(
			"%s, so the key of a new installation would be rejected; %s, or use the host key source %s",
			problem, advice, HostKeyFirstBoot)
	}

	if source == HostKeyCA && !id.Certified {
		return refuse("the node has shown no host certificate of a trusted CA", "have its key signed at the first boot")
	}
	if source != HostKeyAnnounced {
		return nil
	}

	keys, err := installer.AnnouncedKeys(ctx)
	if err != nil {
		return err
	}
	if len(keys) > 0 && id.HasResponded() {
		cmd := m.InspectCommand()
		cmd.HostKeys = keys
		_, err = m.ReadIdentityWithCommand(ctx, cmd)
	}
	if len(keys) == 0 || errors.Is(err, lifecycle.Denied) {
		return refuse("the node has not announced its current host key to the installer",
			"have the first boot announce the key")
	}
	return err
}

// inspectCommandForNewKey returns the command for inspecting a machine with an unknown host key, or
// the reason why no such key is acceptable yet. Call it only after the run has powered the node on.
func (r *Restart) inspectCommandForNewKey(ctx context.Context) (cmd lifecycle.Command, why string, err error) {
	if !step.Succeeded(ctx, stepid.BootScript) {
		fetched, err := r.hasFetchedBootScript(ctx)
		if err != nil {
			return cmd, "", err
		}
		if !fetched {
			return cmd, "the host key has changed, but the node has not fetched its boot script", nil
		}
	}

	cmd = r.Machine.InspectCommand()
	switch r.HostKey.Source {
	case HostKeyFirstBoot:
		cmd.AcceptUnknownHost = true
	case HostKeyAnnounced:
		cmd.HostKeys, err = r.Installer.AnnouncedKeys(ctx)
		if len(cmd.HostKeys) == 0 {
			why = "the node has not reported its host key yet"
		}
	default:
		why = "the node has no host certificate from a trusted CA yet"
	}
	return cmd, why, err
}

// inspectWithNewKey runs cmd. Arguments are never sent to a host with an unknown key, so a first
// command without arguments learns the key, and the real inspection then requires that key.
func (r *Restart) inspectWithNewKey(ctx context.Context, cmd lifecycle.Command) (machine.Identity, error) {
	if cmd.AcceptUnknownHost {
		cmd.Args = nil
		seen, err := r.Machine.ReadIdentityWithCommand(ctx, cmd)
		if err != nil {
			return seen, err
		}
		if seen.HostKey == "" {
			return seen, lifecycle.Invalid.Errorf("Site.Exec does not report host keys; %s", verifyKeyAdvice)
		}
		cmd = r.Machine.InspectCommand()
		cmd.HostKeys = []string{seen.HostKey}
	}

	id, err := r.Machine.ReadIdentityWithCommand(ctx, cmd)
	if r.HostKey.Source == HostKeyFirstBoot && errors.Is(err, lifecycle.Denied) { // cloud-init replaces the key
		err = lifecycle.Unavailable.Errorf("the host key has just changed")
	}
	return id, err
}

// checkMachineIdentity returns an error unless id belongs to the planned machine.
func (r *Restart) checkMachineIdentity(id machine.Identity) error {
	if err := r.Machine.CheckXNameAndUUID(id); err != nil {
		return err
	}
	if !id.NewKey {
		return nil
	}
	if want := r.expectedUUID(); want != "" && id.UUID != want {
		return lifecycle.Precondition.Errorf(
			"the machine with the new host key %s has the DMI UUID %q, but the node had %s; if the board was "+
				"replaced, %s",
			SSHKeyFingerprint(id.HostKey), id.UUID, want, verifyKeyAdvice)
	}
	return nil
}

func (r *Restart) expectedUUID() string { return cmp.Or(r.seen.uuid, r.HostKey.UUID) }

// storeHostKey stores the key of the connection that reported id and records both fingerprints.
func (r *Restart) storeHostKey(ctx context.Context, id machine.Identity) error {
	remark := fmt.Sprintf("host key %s, was %s", cmp.Or(SSHKeyFingerprint(id.HostKey), "unknown"),
		cmp.Or(r.HostKey.Old, "unknown"))
	if r.expectedUUID() == "" {
		remark += "; the DMI UUID was not compared, because the board is new, or no backup names it"
	}

	if id.NewKey {
		if err := KeepHostKey(ctx, r.Machine, id.HostKey); err != nil {
			return err
		}
	}
	lifecycle.SetStepMessage(ctx, remark)
	return nil
}

// KeepHostKey makes the runner trust the node's new host key.
func KeepHostKey(ctx context.Context, m machine.Machine, key string) error {
	if key == "" {
		return lifecycle.Invalid.Errorf("Site.Exec does not report host keys; %s", verifyKeyAdvice)
	}
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return m.Exec.SetHostKeys(ctx, m.Node, []string{key})
}

// InspectNewSystem identifies a node that has booted since LastFetch, and may present a new host
// key.
func (r *Restart) InspectNewSystem(ctx context.Context) (machine.Identity, error) {
	id, why, err := r.inspectNewBoot(ctx)
	switch {
	case err != nil:
		return id, err
	case why != "":
		return id, lifecycle.Unavailable.Errorf("%s", why)
	}
	return id, r.checkMachineIdentity(id)
}

// SSHKeyFingerprint returns the fingerprint of a key in authorized_keys format, as ssh-keygen -l
// prints it. It returns "" if the key is empty or malformed.
func SSHKeyFingerprint(key string) string {
	fields := strings.Fields(key)
	if len(fields) < 2 {
		return ""
	}
	blob, err := base64.StdEncoding.DecodeString(fields[1])
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(blob)
	return "SHA256:" + base64.RawStdEncoding.EncodeToString(sum[:])
}
