package ncn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// bootWaiter waits for a node that a run has restarted, and stores the host key of a new
// installation. For a boot that installs nothing, it needs only Site.Exec.
type bootWaiter struct {
	site     *Site
	facts    *Facts
	seen     *seen
	image    string // expected image; empty means any
	installs bool   // the wiped system must not start again
	timeout  time.Duration
	// fetchedScript reports whether the node has fetched its boot script since the power-on.
	fetchedScript func(context.Context) (bool, error)
}

func newBootWaiter(w *work) bootWaiter {
	b := bootWaiter{site: w.site, facts: &w.facts, seen: &w.seen, timeout: w.bootTimeout(), fetchedScript: w.fetchedBootScript}
	if w.facts.Previous != nil {
		b.image, b.installs = w.wantedImage(), w.installs() || w.args.AllowErase
	}
	return b
}

// steps returns the step "boot", and "host-key" if the boot installs a system.
func (b bootWaiter) steps() []lifecycle.Step {
	node := b.facts.Node.Name
	boot := lifecycle.Step{
		ID: "boot", Effect: lifecycle.Read, Timeout: b.timeout,
		Summary: "wait until " + node + " is up on a new boot, and cloud-init has finished",
		Do:      func(ctx context.Context) error { return b.waitThen(ctx, b.checkSystem) },
	}
	if b.facts.HostKey == nil {
		return []lifecycle.Step{boot}
	}
	return []lifecycle.Step{boot, {
		ID: "host-key", Effect: lifecycle.Idempotent,
		Summary: "identify " + node + ", and keep its new host key",
		Do:      func(ctx context.Context) error { return b.waitThen(ctx, b.storeHostKey) },
	}}
}

// finalSteps returns the step that stores the new host key if the run ends while the node boots.
// Only this run can accept that key.
func (b bootWaiter) finalSteps() []lifecycle.Step {
	if b.facts.HostKey == nil {
		return nil
	}
	return []lifecycle.Step{{
		ID: "host-key-at-end", Effect: lifecycle.Idempotent, Timeout: 2 * b.timeout,
		Summary: "if " + b.facts.Node.Name + " is still booting, wait for it, and keep its host key",
		Do: func(ctx context.Context) error {
			if !succeeded(ctx, "power-on") || succeeded(ctx, "host-key") {
				return nil
			}
			if !failedAt(ctx, "boot-script", "boot", "host-key") {
				b := b
				b.timeout *= 2 // for the boot script, and for the boot
				return b.waitThen(ctx, b.storeHostKey)
			}
			// The run has waited already, and reports the problem. A repair needs the key, even if
			// cloud-init never finishes.
			if id, why, err := b.inspectNewBoot(ctx); err == nil && why == "" && b.checkMachine(id) == nil {
				_ = b.storeHostKey(ctx, id)
			}
			return nil
		},
	}}
}

// waitThen waits until the plan's machine has finished a new boot, and calls use with its answer.
func (b bootWaiter) waitThen(ctx context.Context, use func(context.Context, identity) error) error {
	what := b.facts.Node.Name + " to be up on a new boot"
	return lifecycle.Wait(ctx, what, b.site.pollInterval(), b.timeout, func(ctx context.Context) (bool, string, error) {
		id, why, err := b.inspectNewBoot(ctx)
		if err != nil || why != "" {
			return false, why, err
		}
		if id.CloudInit != "finished" { // it writes the xname, and may replace the host key
			return false, "cloud-init is running", nil
		}
		if err := b.checkMachine(id); err != nil {
			return false, "", err
		}
		return true, "", use(ctx, id)
	})
}

// inspectNewBoot reads the identity of a node on a new boot, or says why that is not possible yet.
func (b bootWaiter) inspectNewBoot(ctx context.Context) (id identity, why string, err error) {
	id, err = b.site.inspect(ctx, b.facts.Node, nil)
	if errors.Is(err, lifecycle.Denied) {
		if b.facts.HostKey == nil {
			return id, "", fmt.Errorf("the host key changed, although this boot installs nothing: %w; %s", err, verifyKeyAdvice)
		}
		var cmd lifecycle.Command
		if cmd, why, err = b.commandForNewKey(ctx); err != nil || why != "" {
			return id, why, err
		}
		id, err = b.site.runInspection(ctx, b.facts.Node, cmd)
		id.NewKey = true
	}
	switch {
	case errors.Is(err, lifecycle.Denied) && b.facts.HostKey.Source == HostKeyAnnounced:
		return id, "the host key is not the announced one", nil
	case errors.Is(err, lifecycle.Unauthenticated):
		return id, "login not possible yet", nil
	case errors.Is(err, lifecycle.Unavailable), errors.Is(err, lifecycle.Unknown):
		return id, "no answer", nil
	case errors.As(err, new(*lifecycle.ExitError)):
		return id, "not ready for commands", nil
	case err == nil && (id.Boot == b.facts.Boot || id.Boot == b.seen.boot || id.Boot == recordedBoot(ctx)):
		return id, "still on the old boot", nil
	}
	return id, "", err
}

// checkSystem refuses another system than the planned one.
func (b bootWaiter) checkSystem(_ context.Context, id identity) error {
	if id.Wiped != "" && b.installs {
		advice := ", perhaps because it was disarmed: check metal.no-wipe, and rebuild it again"
		if b.facts.Node.Role == lifecycle.Storage {
			advice = ": reboot it again (operation reboot)"
		}
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.Reboot", b.facts.Node.Name,
			"the node booted its old system instead of a new installation%s", advice)
	}
	if image := bootImage(id.CmdLine); b.image != "" && image != b.image {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.Reboot", b.facts.Node.Name,
			"the node booted %s, but the plan has %s; check its boot order and boot parameters", image, b.image)
	}
	return nil
}
