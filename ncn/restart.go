package ncn

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/power"
)

// shutdownTimeout is how long a system may take to shut down before its power is cut (docs-csm,
// operations/node_management/Reboot_NCNs.md).
const shutdownTimeout = 5 * time.Minute

// restart has the facts that select the procedure of a reboot or a power verb.
type restart struct {
	Off   bool `json:"off,omitempty"`
	Wiped bool `json:"wiped,omitempty"` // the running system has lost its disks
	Armed bool `json:"armed,omitempty"`
	NoBMC bool `json:"noBMC,omitempty"` // the node restarts by a command
	NoBSS bool `json:"noBSS,omitempty"` // the node boots by its own boot order

	LiveDir      string `json:"liveDir,omitempty"` // rd.live.dir of the running system
	RunningImage string `json:"runningImage,omitempty"`
}

func (r restart) isInService() bool { return !r.Off && !r.Wiped && !r.Armed }

// gatherRestart asks a node that is to be restarted for its state and identity. The node need not
// answer if it has a BMC.
func (w *work) gatherRestart(ctx context.Context) error {
	f := &w.facts
	if err := need("ncn.Site", "", transport{"Exec", w.site.Exec}); err != nil {
		return err
	}
	f.NoBMC, f.NoBSS = w.site.Power == nil || f.Node.BMC == "", w.site.BSS == nil
	if w.verb == "ncn.reboot" && !f.NoBMC && !f.NoBSS {
		e, err := w.site.BSS.Get(ctx, f.Node.XName)
		if err != nil {
			return err
		}
		f.Armed = bss.Armed(e)
	}
	id, err := w.site.inspect(ctx, f.Node, nil)
	if err == nil {
		err = checkIdentity(f, id)
	}
	switch {
	case err == nil:
		f.UUID, f.Boot, f.Installed, f.Wiped = id.UUID, id.Boot, id.Installed, id.Wiped != "" && id.Ceph == ""
		f.LiveDir, f.RunningImage, w.inspected = liveDirOf(id.CmdLine), bootImage(id.CmdLine), id
		return nil
	case w.args.Force != "" || w.verb == "ncn.power-on":
		return nil
	case errors.Is(err, lifecycle.Unavailable) && w.verb == "ncn.maintain":
		return nil // an action may repair the node from outside
	case errors.Is(err, lifecycle.Unavailable) && !f.NoBMC:
		f.Off, err = w.is(w.bmc(), power.Off)(ctx)
		return err
	}
	return explainExec(err, f.Node.Name)
}

// rebootProcedure returns the procedure of Reboot for a node in that state.
func rebootProcedure(role lifecycle.Role, r restart) procedure {
	p := procedure{verb: "ncn.reboot", roles: []lifecycle.Role{role}}
	off, on := step(byPower|factRestart, (*work).powerOffStep), step(byPower, (*work).powerOnStep)
	comeUp := part{byExec, func(w *work) []lifecycle.Step { return newBootWaiter(w).steps() }}
	switch {
	case r.NoBMC:
		p.steps = []part{{byExec, (*work).rebootCommandSteps}, comeUp}
	case r.NoBSS:
		p.steps = []part{off, on, comeUp}
	default:
		p.steps = []part{step(nextBoot, (*work).bootDeviceStep).ifCanReturn(), off.ifCanReturn(), on, {nextBoot, (*work).bootSteps}}
	}
	if r.isInService() || r.NoBMC {
		p.steps = append(p.steps, step(mayCFS, (*work).configuredStep).when(func(w *work) bool { return w.counts("CFS") }))
		if !r.NoBMC {
			p.finally = []part{step(byPower, (*work).powerOnAtEnd)}
		}
		return aroundOutage(role, p)
	}
	if !r.NoBSS {
		p = withInstallation(role, p)
	}
	if !r.Off && !r.Wiped {
		p = behindGate(role, p)
	}
	return p
}

// withInstallation adds the parts for a boot from the network that may install a new system.
func withInstallation(role lifecycle.Role, p procedure) procedure {
	keepKey := part{byExec, func(w *work) []lifecycle.Step { return newBootWaiter(w).finalSteps() }}
	if role == lifecycle.Storage {
		// A canceled rebuild has taken the reset back. Only a node that answered is known to run the
		// wiped system still.
		resetAgain := part{byBSS, (*work).overlaySteps}.when(func(w *work) bool { return w.facts.WipedFor != "" && w.facts.Boot != "" })
		keepInstalled := step(byBSS, func(w *work) lifecycle.Step { return onceTurnedOn(w.overlayKeepStep("overlay-keep-at-last")) }).
			when(func(w *work) bool {
				return w.facts.WipedFor != "" || bss.ParseParams(w.facts.Previous.Params).Has(resetOverlay)
			})
		p.steps, p.finally = append([]part{resetAgain}, p.steps...), []part{keepKey, keepInstalled}
		return p
	}
	if role == lifecycle.Master {
		p.steps = append(p.steps, gateStep(byEtcd, outage.memberStep))
	}
	disarm := step(byBSS, func(w *work) lifecycle.Step { return onceTurnedOn(w.disarmStep("disarm-at-last")) })
	p.finally = []part{disarm.when(func(w *work) bool { return w.facts.Armed }), keepKey}
	return p
}

// rebootCommandSteps restart a node without a BMC. The command names the boot that it ends, so a
// repeated command does nothing. That boot may be later than the plan's.
func (w *work) rebootCommandSteps() []lifecycle.Step {
	node := w.facts.Node
	return []lifecycle.Step{
		{
			ID: "boot-id", Effect: lifecycle.Read, Summary: "record the boot ID of " + node.Name,
			Before: w.identify,
			Do: func(ctx context.Context) error {
				id, err := w.site.inspect(ctx, node, nil)
				lifecycle.Remark(ctx, id.Boot) // exactly as recordedBoot reads it
				return explainExec(err, node.Name)
			},
		},
		{
			ID: "reboot", Effect: lifecycle.Idempotent, Timeout: w.bootTimeout() + powerTimeout,
			Summary: "have " + node.Name + " shut down and boot again",
			Done: func(ctx context.Context) (bool, error) {
				if lifecycle.InDryRun(ctx) {
					return false, nil
				}
				id, err := w.site.inspect(ctx, node, nil)
				if err != nil {
					return false, asTemporary(err)
				}
				return id.Boot != recordedBoot(ctx), nil
			},
			Before: w.mayTurnOff,
			Do: func(ctx context.Context) error {
				err := w.changeNode(ctx, "ncn.reboot", recordedBoot(ctx))
				var exit *lifecycle.ExitError
				if errors.Is(err, lifecycle.Unknown) || errors.As(err, &exit) && exit.Status > 128 {
					return ctx.Err() // the shutdown ends the session; the step "boot" verifies the effect
				}
				return err
			},
		},
	}
}

// recordedBoot returns the boot that the step "reboot" ends, or "" in a plan without that step.
func recordedBoot(ctx context.Context) string { return lifecycle.LastRecord(ctx, "boot-id").Message }

// powerOnAtEnd turns a node on that a canceled or failed reboot would leave off. BSS may depend on
// that very node: if BSS does not answer, the node boots from its disks.
func (w *work) powerOnAtEnd() lifecycle.Step {
	return lifecycle.Step{
		ID: "power-on-at-end", Effect: lifecycle.Idempotent, Timeout: powerTimeout,
		Summary: "turn " + w.facts.Node.Name + " on, if this run has left it off",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.LastRecord(ctx, "power-off").Type == "" || succeeded(ctx, "power-on") {
				return true, nil
			}
			return w.staysOn(ctx)
		},
		Do: w.onBMC(func(ctx context.Context, opts ...power.Option) error {
			err := w.checkKeepsSystem(ctx)
			if lifecycle.KindOf(err).Temporary() {
				err = power.SetBoot(ctx, w.site.Power, w.bmc(), power.Boot{Device: power.Disk, EFI: true}, opts...)
			}
			if err != nil {
				return err
			}
			return power.TurnOn(ctx, w.site.Power, w.bmc(), opts...)
		}),
	}
}

// staysOn reports whether the node is on, and no shutdown of this run is under way.
func (w *work) staysOn(ctx context.Context) (on bool, err error) {
	kind := lifecycle.LastRecord(ctx, "power-off").Kind
	refused := kind == lifecycle.Precondition || kind == lifecycle.Denied
	began := time.Now()
	what := w.facts.Node.Name + " to finish its shutdown"
	err = lifecycle.Wait(ctx, what, w.site.pollInterval(), powerTimeout, func(ctx context.Context) (bool, string, error) {
		if on, err = w.is(w.bmc(), power.On)(ctx); err != nil || !on || succeeded(ctx, "power-off") {
			return true, "", err
		}
		id, silent := w.site.inspect(ctx, w.facts.Node, nil)
		isUp := silent == nil && !id.Stopping
		return isUp && (refused || time.Since(began) > shutdownTimeout), "the node is still on", nil
	})
	return on, err
}

// checkKeepsSystem refuses a node whose next boot from the network would erase its disks or files,
// or start its system with the kernel of another image.
func (w *work) checkKeepsSystem(ctx context.Context) error {
	node := w.facts.Node
	refuse := func(format string, args ...any) error {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", node.Name, format, args...)
	}
	if w.facts.NoBSS {
		if w.facts.Wiped {
			return refuse("the node is wiped, and only a boot from the network installs it; use a site with BSS and BMCs")
		}
		return nil
	}
	e, err := w.site.BSS.Get(ctx, node.XName)
	switch {
	case err != nil:
		return err
	case bss.Armed(e):
		return refuse("the node is armed (metal.no-wipe is not 1), and would erase its disks at its next boot; disarm it (operation disarm)")
	case resetsOverlay(e.Params):
		return refuse("its next boot would empty its file systems, because %s is set; remove the parameter (operation post-rebuild does)", resetOverlay)
	case w.facts.Boot != "" && liveDirOf(e.Params) != w.facts.LiveDir:
		return refuse("its next boot would start a new system without its files, because %s has changed in BSS; "+
			"set it back to %q, or rebuild the node", liveDir, w.facts.LiveDir)
	}
	runs, boots := w.facts.RunningImage, bootImage(e.Params)
	// Until its first reboot, a node names the installer as its source (docs-csm, ncn_kernel.md).
	if fromInstaller := strings.Trim(runs, "/") == node.Name; runs != boots && runs != "" && boots != "" && !fromInstaller {
		return refuse("the node has the system of %s, and this boot would start it with the kernel of %s; "+
			"install the new image (operation rebuild), or set the old one (operation boot-parameters)", runs, boots)
	}
	return nil
}

// resetsOverlay reads the parameter as dracut's getargbool does.
func resetsOverlay(params string) bool {
	value, set := bss.ParseParams(params).Get(resetOverlay)
	return set && value != "0" && value != "no" && value != "off"
}

// liveDirOf returns the directory of the image and its overlay, with the default of dracut.
func liveDirOf(params string) string {
	dir, _ := bss.ParseParams(params).Get(liveDir)
	return cmp.Or(dir, "LiveOS")
}
