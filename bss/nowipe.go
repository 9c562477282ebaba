package bss

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
)

const noWipeKey = "metal.no-wipe"

// IsDiskWipeArmed reports whether a node that boots with e erases its disks. The dracut metal
// modules do so unless metal.no-wipe is on; its default is off (Cray-HPE/dracut-metal-mdsquash,
// README, "metal.no-wipe"). IsDiskWipeArmed is false only if metal.no-wipe is present and every
// occurrence is "1". Conflicting values count as armed, because command-line parsers disagree about
// which occurrence counts. IsDiskWipeArmed is meaningless for nodes that boot without those
// modules.
func IsDiskWipeArmed(e Entry) bool {
	values := ParseParams(e.Params).Values(noWipeKey)
	for _, v := range values {
		if v != "1" {
			return true
		}
	}
	return len(values) == 0
}

// armsImplicitly reports whether a change arms a disarmed node without setting metal.no-wipe=0.
func armsImplicitly(before, after Entry) bool {
	isExplicit := slices.Contains(ParseParams(after.Params).Values(noWipeKey), "0")
	return !IsDiskWipeArmed(before) && IsDiskWipeArmed(after) && !isExplicit
}

// ArmDiskWipe sets metal.no-wipe=0 for the node with that xname: its next boot erases its disks,
// including the OSD data on a storage node. Always call [DisarmDiskWipe] afterwards, whatever the
// outcome.
//
// After the write, the key occurs exactly once, and the entry is read back. Errors are those of
// [Update]. An argument that is not the xname of a node is Invalid.
func ArmDiskWipe(ctx context.Context, api API, xname string) error {
	return setNoWipe(ctx, api, xname, "0")
}

// DisarmDiskWipe sets metal.no-wipe=1 for the node with that xname: its next boot leaves its disks
// alone. See [ArmDiskWipe].
func DisarmDiskWipe(ctx context.Context, api API, xname string) error {
	return setNoWipe(ctx, api, xname, "1")
}

func setNoWipe(ctx context.Context, api API, xname, value string) error {
	if !nodeXNamePattern.MatchString(xname) {
		return lifecycle.Invalid.Errorf("%q is not the xname of a node: expected an xname such as x3000c0s7b0n0", xname)
	}

	err := Update(ctx, api, xname, func(e *Entry) error {
		p := ParseParams(e.Params)
		if err := p.Set(noWipeKey, value); err != nil {
			return err
		}
		e.Params = p.String()
		return nil
	})
	return lifecycle.Wrap(err, xname)
}
