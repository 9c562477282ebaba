package fakessh

import (
	"sync"

	"mvdan.cc/sh/v3/interp"

	"github.com/ncnkit/lifecycle/ncn"
)

// The script of the built-in action patch arrives like a user's script, as the argument of eval.
// The shell runs the wrappers that keep the node's record, and the fakes simulate the script.
const (
	patchScriptName = "ncn.patch"
	patchCommand    = "\x00" + patchScriptName // replaces the eval; scripts cannot contain this name
)

var patchScript = sync.OnceValue(func() string { return ncn.Scripts()[patchScriptName] })

func (sh *shell) simulatePatchScript(inv *invocation) error {
	if status, _ := sh.system.SimulateScript(inv.ctx, patchScriptName, inv.in, inv.out, inv.err); status != 0 {
		return interp.ExitStatus(status)
	}
	return nil
}
