package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/power"
)

// Reboot restarts a node. A node in service is taken out and returned as by [Maintain]: the cluster
// must be able to spare the node, its Postgres leaders move away, and its pods are evicted. Its BMC
// then asks the system to shut down, cuts the power if that takes more than 5 minutes, and turns the
// node on. Reboot returns when the node is back on a new boot, configured by CFS, and uncordoned. A
// node that is not back stays cordoned. Source: docs-csm, operations/node_management/Reboot_NCNs.md.
//
// With Site.BSS and a BMC, the node boots once from the network, and otherwise by its own boot order.
// Without a BMC, the node restarts by "systemctl reboot", and nothing can end a shutdown that hangs.
//
// A node that is wiped or off is only set to boot from the network, and turned off and on. Reboot then
// waits until the node is up, and changes no cordon. An armed node is not drained, and is refused while
// it has evictable pods.
//
// An armed node (metal.no-wipe is 0 or missing) erases itself at its next boot. Reboot refuses an armed node without a recorded
// [Wipe], unless [AllowErase] permits the reboot. An armed storage node is always refused, because its boot would destroy its OSDs. So is a
// node that was armed after the reboot was planned.
//
// A node that is set to boot another image is refused, unless this boot installs the image: otherwise the new kernel would start with the
// old system. Call [Rebuild] instead.
//
// The first reboot of a storage node after a [Wipe] installs the new system. Any other node with
// rd.live.overlay.reset is refused, because it would lose its files: [PostRebuild] removes the parameter.
// So is a node with a new rd.live.dir, or with a failed configuration in CFS.
//
// The first master is refused only if it is armed: its new installation would create a new cluster.
//
// The node must keep its host key, unless the boot installs a system: see [HostKeySource]. If such a
// boot is canceled after the power-on, Reboot still waits for the node, to store the new key.
//
// Errors: Invalid, NotFound, Precondition (the node is armed; another machine answers; another image was booted; the master is
// needed), Timeout (names the condition), Unavailable.
func Reboot(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Reboot", OpReboot, opts)
}

// seen is the state of the node right before this driver turned it off, because the node may have rebooted since planning. A
// driver that takes the run over after the power-on knows only the facts of the plan.
type seen struct {
	uuid, boot string
	fetched    *int64 // when it last fetched its boot script
}

func (w *work) bootDeviceStep() lifecycle.Step {
	bmc, pxe := w.bmc(), power.Boot{Device: power.PXE, EFI: true}
	return lifecycle.Step{
		ID: "boot-device", Effect: lifecycle.Idempotent, Timeout: powerTimeout,
		Summary: "boot " + w.facts.Node.Name + " from the network, once",
		Done: func(ctx context.Context) (bool, error) {
			got, err := w.site.Power.Boot(ctx, bmc)
			return err == nil && got == pxe, err
		},
		Do: w.onBMC(func(ctx context.Context, opts ...power.Option) error {
			return power.SetBoot(ctx, w.site.Power, bmc, pxe, opts...)
		}),
	}
}

func (w *work) powerOffStep() lifecycle.Step {
	summary := "turn " + w.facts.Node.Name + " off, and check that it is off"
	if w.args.Force != "" {
		summary += "; forced: " + w.args.Force
	}
	return lifecycle.Step{
		ID: "power-off", Effect: lifecycle.Idempotent, Timeout: shutdownTimeout + powerTimeout,
		Summary: summary,
		Done:    w.turnedOff,
		Before:  w.mayTurnOff,
		Do:      w.onBMC(w.turnOff),
	}
}

func (w *work) powerOnStep() lifecycle.Step {
	node, bmc := w.facts.Node, w.bmc()
	return lifecycle.Step{
		ID: "power-on", Effect: lifecycle.Idempotent, Timeout: powerTimeout,
		Summary: "turn " + node.Name + " on, and check that it is on",
		Done:    w.is(bmc, power.On),
		Before:  w.mayBoot,
		Do: w.onBMC(func(ctx context.Context, opts ...power.Option) error {
			if !w.needs.has(nextBoot) {
				return power.TurnOn(ctx, w.site.Power, bmc, opts...)
			}
			if w.facts.isInService() && !w.needs.has(disks) { // a BMC may drop the override during a long shutdown
				if err := w.bootDeviceStep().Do(ctx); err != nil {
					return err
				}
			}
			last, err := w.site.BSS.LastFetch(ctx, node.XName, bss.BootScript)
			if err != nil {
				return err
			}
			w.seen.fetched = &last
			return power.TurnOn(ctx, w.site.Power, bmc, opts...)
		}),
	}
}

// bootSteps returns the steps that wait for a node after the power-on.
func (w *work) bootSteps() []lifecycle.Step {
	node, bmc := w.facts.Node, w.bmc()
	return append([]lifecycle.Step{
		{
			ID: "boot-script", Effect: lifecycle.Idempotent, Timeout: w.bootTimeout(),
			Summary: "wait until " + node.Name + " has fetched its boot script, and keep it on",
			Done:    w.fetchedBootScript,
			Do:      func(ctx context.Context) error { return w.waitBootScript(ctx, bmc) },
		},
	}, newBootWaiter(w).steps()...)
}

// bmcName returns the BMC's xname, which is the node's xname without its last part: x3000c0s7b0 for x3000c0s7b0n0.
func bmcName(node lifecycle.Node) string {
	for i := len(node.XName) - 1; i > 0; i-- {
		if node.XName[i] == 'n' {
			return node.XName[:i]
		}
	}
	return node.BMC
}

// onBMC runs an operation on the BMC, and reports its progress to the run's observers.
func (w *work) onBMC(act func(context.Context, ...power.Option) error) func(context.Context) error {
	return func(ctx context.Context) error {
		opts := []power.Option{power.WithProgress(func(what, why string) { lifecycle.Notify(ctx, what, why) })}
		if w.site.Poll > 0 {
			opts = append(opts, power.WithPoll(w.site.Poll, w.site.Poll))
		}
		return act(ctx, opts...)
	}
}

func (w *work) is(bmc power.BMC, want power.State) func(context.Context) (bool, error) {
	return func(ctx context.Context) (bool, error) {
		got, err := w.site.Power.State(ctx, bmc)
		return err == nil && got == want, err
	}
}

// answers reports whether the node's machine answers now, by its UUID. For an unknown UUID it returns false.
func (w *work) answers(ctx context.Context) bool {
	uuid := cmp.Or(w.facts.UUID, w.seen.uuid)
	if uuid == "" {
		return false
	}
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	return err == nil && id.UUID == uuid
}

// turnOff turns the node off, and, if its UUID is known, verifies that it no longer answers. If the node still answers after
// three tries, the BMC belongs to another machine, which turnOff turns on again.
func (w *work) turnOff(ctx context.Context, opts ...power.Option) error {
	bmc := w.bmc()
	if id, err := w.site.inspect(ctx, w.facts.Node, nil); err == nil && id.XName == w.facts.Node.XName {
		w.seen.uuid, w.seen.boot = id.UUID, id.Boot
	}
	opts = append(opts, power.WithSettle(or(w.site.Settle, 5*time.Second)))
	if !w.needs.has(disks) && !w.facts.Wiped && !w.facts.Armed && w.args.Force == "" {
		opts = append(opts, power.WithSoftFirst(shutdownTimeout), power.WithTimeout(shutdownTimeout+2*time.Minute))
	}
	for range 3 { // a BMC may report off too early
		if err := power.TurnOff(ctx, w.site.Power, bmc, opts...); err != nil {
			return err
		}
		if !w.answers(ctx) {
			return nil
		}
	}
	err := lifecycle.Errorf(lifecycle.Precondition, "ncn.Reboot", w.facts.Node.Name,
		"the BMC at %s belongs to another machine, which was turned off and is turned on again: the BMC reports off, but the node still answers; correct the BMC's address", bmc.Host)
	// Even if this run is canceled, the other machine must not stay off.
	return errors.Join(err, power.TurnOn(context.WithoutCancel(ctx), w.site.Power, bmc, opts...))
}

func pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *work) fetchedBootScript(ctx context.Context) (bool, error) {
	last, err := w.site.BSS.LastFetch(ctx, w.facts.Node.XName, bss.BootScript)
	if w.seen.fetched != nil {
		return last != *w.seen.fetched, err
	}
	return last != w.facts.Fetched, err
}

func (w *work) bootTimeout() time.Duration {
	return or(time.Duration(w.args.BootTimeoutSeconds)*time.Second, bootTimeout)
}

// waitBootScript also turns the node on again if it went off, up to twice: a slow BMC may execute a repeated off command after
// the on command.
func (w *work) waitBootScript(ctx context.Context, bmc power.BMC) error {
	again := 0
	return lifecycle.Wait(ctx, w.facts.Node.Name+" to fetch its boot script", w.site.pollInterval(), w.bootTimeout(), func(ctx context.Context) (bool, string, error) {
		if fetched, err := w.fetchedBootScript(ctx); fetched || err != nil {
			return fetched, "", err
		}
		state, err := w.site.Power.State(ctx, bmc)
		if err != nil {
			return false, "", asTemporary(err)
		}
		if state == power.On || again == 2 {
			return false, "not fetched since the node was turned on", nil
		}
		again++
		return false, "the node was off again", w.onBMC(func(ctx context.Context, opts ...power.Option) error {
			return power.TurnOn(ctx, w.site.Power, bmc, opts...)
		})(ctx)
	})
}

// installs reports whether the plan's boot installs a new system. checkKeepsSystem refuses all other
// boots that would.
func (w *work) installs() bool {
	f := w.facts
	wipedStorage := f.WipedFor != "" || f.Node.Role == lifecycle.Storage && f.Wiped && w.needs.has(nextBoot)
	return w.needs.has(disks) || f.Armed || wipedStorage
}

// failedAt reports whether one of the steps has failed by itself, and not because the run was canceled.
func failedAt(ctx context.Context, steps ...string) bool {
	return slices.ContainsFunc(steps, func(step string) bool {
		r := lifecycle.LastRecord(ctx, step)
		return r.Outcome == lifecycle.OutcomeFailed && r.Kind != lifecycle.Canceled
	})
}

// succeeded reports whether a step of this run is done.
func succeeded(ctx context.Context, step string) bool {
	o := lifecycle.LastRecord(ctx, step).Outcome
	return o == lifecycle.OutcomeDone || o == lifecycle.OutcomeFound
}
