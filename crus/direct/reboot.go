package direct

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/power"
)

const runKind = "crus.direct"

// The steps that take a node down.
const (
	stepCommand  = "command"
	stepPowerOff = "power-off"
)

// shutdownTime is how long the operating system has to shut down before the node is forced off.
const shutdownTime = 2 * time.Minute

const (
	commandTimeout = time.Hour
	idleTimeout    = 8 * time.Minute // for the workload manager to report the node as idle
	pollInterval   = 5 * time.Second
)

// rebootArgs holds the journaled arguments of a node's reboot.
type rebootArgs struct {
	Node       string `json:"node"`
	Template   string `json:"template"`
	HasHistory bool   `json:"hasHistory,omitempty"` // BSS records fetches
	LastFetch  int64  `json:"lastFetch,omitempty"`  // the last boot script fetch before the reboot
}

// newPlanner returns a planner that restores a journaled reboot. It passes beforeOutage to
// buildRebootPlan.
func (b *booter) newPlanner(beforeOutage *stateBeforeCommand) lifecycle.Planner {
	return func(_ context.Context, kind string, text, _ json.RawMessage) (*lifecycle.Plan, error) {
		var args rebootArgs
		if err := json.Unmarshal(text, &args); err != nil || kind != runKind {
			return nil, lifecycle.Invalid.Errorf("a run of the kind %q is not a reboot of a compute node", kind)
		}
		return b.buildRebootPlan(args, beforeOutage), nil
	}
}

// buildRebootPlan returns the plan for a reboot. It uses a target other than the node's name,
// because the session's run already holds the lock on that. beforeOutage is the node's state
// before an earlier command that could not reach slurmctld, or nil.
func (b *booter) buildRebootPlan(a rebootArgs, beforeOutage *stateBeforeCommand) *lifecycle.Plan {
	args, _ := json.Marshal(a) // cannot fail for strings and numbers
	p := &lifecycle.Plan{Kind: runKind, Target: a.Node + ".boot", Args: args}

	if b.cfg.BSS != nil {
		image := b.cfg.Images[a.Template]
		p.Steps = append(p.Steps, lifecycle.Step{
			ID: "boot-parameters", Summary: "set the boot kernel to " + image.Kernel, Effect: lifecycle.Idempotent,
			Do: func(ctx context.Context) error { return b.setBootImageInBSS(ctx, a.Node, image) },
		})
	}

	if b.cfg.Command != nil {
		p.Steps = append(p.Steps, lifecycle.Step{
			ID: stepCommand, Summary: "run the configured reboot command", Effect: lifecycle.OneShot,
			Timeout: idleTimeout + commandTimeout,
			// Wait before the intent is journaled. Do repeats the check, because writing the
			// journal may be slow.
			Precondition: func(ctx context.Context) error {
				_, err := b.awaitDrainedAndIdle(ctx, a.Node, b.readWLMStateOrEndRun)
				return err
			},
			Do: func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, commandTimeout)
				defer cancel()
				return b.runSiteRebootCommand(ctx, a, beforeOutage)
			},
		})
	}

	if b.cfg.Power != nil {
		p.Steps = append(p.Steps, b.powerCycleSteps(a.Node)...)
	}
	return p
}

func (b *booter) powerCycleSteps(node string) []lifecycle.Step {
	withBMC := func(f func(context.Context, power.BMC) error) func(context.Context) error {
		return func(ctx context.Context) error {
			bmc, err := b.cfg.BMC(ctx, node)
			if err != nil {
				return err
			}
			return f(ctx, bmc)
		}
	}

	var steps []lifecycle.Step
	if device := b.bootDevice(); device != power.DeviceNone {
		steps = append(steps, lifecycle.Step{
			ID: "boot-device", Summary: "set a one-time boot from " + string(device), Effect: lifecycle.Idempotent,
			Do: withBMC(b.setBootDevice),
		})
	}

	powerOff := lifecycle.Step{
		ID: stepPowerOff, Summary: "shut the node down", Effect: lifecycle.Idempotent,
		Timeout: idleTimeout + lifecycle.DefaultStepTimeout,
		Do: withBMC(func(ctx context.Context, bmc power.BMC) error {
			if _, err := b.awaitDrainedAndIdle(ctx, node, b.readWLMState); err != nil {
				return err
			}
			return power.TurnOff(ctx, b.cfg.Power, bmc, power.WithSoftShutdownFirst(shutdownTime))
		}),
	}
	powerOn := lifecycle.Step{
		ID: "power-on", Summary: "turn the node on", Effect: lifecycle.Idempotent,
		Do: withBMC(func(ctx context.Context, bmc power.BMC) error { return power.TurnOn(ctx, b.cfg.Power, bmc) }),
	}
	return append(steps, powerOff, powerOn)
}

// setBootDevice sets the boot override. A BMC that does not support overrides is tolerated, unless
// the site configured a device explicitly.
func (b *booter) setBootDevice(ctx context.Context, bmc power.BMC) error {
	if _, err := b.cfg.Power.BootOverride(ctx, bmc); errors.Is(err, lifecycle.Invalid) && b.cfg.BootDevice == "" {
		lifecycle.SetStepMessage(ctx, "the BMC has no boot override, so the node uses its own boot order")
		return nil
	}
	return power.SetBoot(ctx, b.cfg.Power, bmc, power.Boot{Device: b.bootDevice(), EFI: !b.cfg.LegacyBoot})
}

// runSiteRebootCommand runs the site's command and fails if the command replaces the session's
// drain reason. The session would mistake the new reason for an administrator's drain, and leave
// every node out of service without reporting an error.
func (b *booter) runSiteRebootCommand(ctx context.Context, a rebootArgs, beforeOutage *stateBeforeCommand) error {
	before, err := b.awaitDrainedAndIdle(ctx, a.Node, b.readWLMStateOrEndRun)
	if err != nil {
		return err
	}
	if beforeOutage != nil && !beforeOutage.isUnchanged(before) { // Status will report what happened to the node
		return newOutageError(nil, errors.New("the command is not repeated, because it may have rebooted the node"))
	}

	err = b.cfg.Command(ctx, a.Node, a.Template)
	if isConnectFailure(err) && b.cfg.WLM != nil {
		return newOutageError(&stateBeforeCommand{Booted: before.Booted, Responding: before.Responding}, err)
	}
	if err != nil {
		return err
	}
	if !before.IsDrainedBySession() {
		return nil
	}

	after, _ := b.readWLMState(ctx, a.Node) // an outage is not the node's fault
	if len(after) != 1 {
		return nil
	}
	hasForeignReason := after[0].GivenReason() != "" && !after[0].IsDrainedBySession()
	if after[0].Drained && hasForeignReason {
		return lifecycle.Precondition.Errorf("the drain reason changed to %q while the command ran: "+
			"the command must not set a reason; resume the node manually", after[0].Reason)
	}
	return nil
}

// awaitDrainedAndIdle waits until the node is idle and returns its state. It fails if someone has
// resumed the node since the session last checked.
func (b *booter) awaitDrainedAndIdle(
	ctx context.Context, node string, read func(context.Context, string) ([]crus.Node, error),
) (state crus.Node, err error) {
	if b.cfg.WLM == nil {
		return state, nil
	}

	const what = "the node to be drained and idle"
	err = lifecycle.Wait(ctx, what, pollInterval, idleTimeout, func(ctx context.Context) (bool, string, error) {
		nodes, err := read(ctx, node)
		switch {
		case err != nil:
			return false, "no response", err
		case len(nodes) != 1:
			return false, "no response", nil
		case nodes[0].Busy || !nodes[0].Drained:
			return false, "", lifecycle.Precondition.Errorf("someone has resumed the node: %s", nodes[0].State)
		}
		state = nodes[0]
		return state.Idle, state.State, nil
	})
	if err != nil {
		return state, lifecycle.Precondition.Errorf("not rebooted: %w", err)
	}
	return state, lifecycle.CheckLease(ctx)
}

func (b *booter) readWLMState(ctx context.Context, node string) ([]crus.Node, error) {
	select {
	case b.wlmCalls <- struct{}{}:
		defer func() { <-b.wlmCalls }()
		return b.cfg.WLM.NodeStates(ctx, []string{node})
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// setBootImageInBSS sets the node's image in BSS. It returns an error for management nodes, because
// their boot parameters control what happens to their disks.
func (b *booter) setBootImageInBSS(ctx context.Context, xname string, image Image) error {
	update := func() error {
		return bss.Update(ctx, b.cfg.BSS, xname, func(e *bss.Entry) error {
			if strings.Contains(e.Params, "metal.") {
				return lifecycle.Wrap(lifecycle.Precondition.Errorf(
					"its boot parameters show that this is a management node: remove it from the group"), xname)
			}
			e.Kernel, e.Initrd, e.Params = image.Kernel, image.Initrd, image.Params
			return nil
		})
	}

	err := update()
	if err == nil {
		return nil
	}
	if !errors.Is(err, lifecycle.NotFound) {
		return err
	}

	// The node has no entry yet, so create one.
	entry := bss.Entry{Hosts: []string{xname}, Kernel: image.Kernel, Initrd: image.Initrd, Params: image.Params}
	if err := b.cfg.BSS.Put(ctx, entry); err != nil {
		return err
	}
	return update()
}
