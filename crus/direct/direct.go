package direct

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/internal/slots"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/userscript"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// Config configures how nodes are rebooted. Set Script or Command, Power, or both.
type Config struct {
	// BSS is where each node's image is set. If BSS records fetches, a node counts as booted only
	// after it has fetched its boot script. Default: Command selects the image, or the image stays
	// the same.
	BSS bss.API
	// Images are the boot templates for BSS, keyed by the name in a session's UpgradeTemplateID.
	Images map[string]Image

	// Command selects the image and, if Power is not set, also reboots the node. It need not wait
	// for the boot, but it must not schedule the reboot for later, because nothing could withdraw
	// it. It must not change the node's drain reason. Up to [MaxCommands] commands run at a time,
	// each for up to an hour.
	//
	// If it fails with "Unable to contact slurm controller (connect failure)" and WLM is set, the
	// session waits for slurmctld. Command then runs again, unless a reboot is pending or the node
	// has booted in the meantime.
	Command func(ctx context.Context, node, image string) error
	// CommandUsesWLM declares that Command runs "scontrol reboot". A session then checks in advance
	// that Slurm is configured for it.
	CommandUsesWLM bool
	// Script is an alternative to Command that Shell runs with the template's name in $IMAGE.
	// CommandUsesWLM is implied if the script contains "scontrol reboot". A script that does not
	// contain IMAGE is assumed not to select an image; see [crus.BootTraits].IgnoresTemplate.
	Script string
	Shell  Shell

	// Power power-cycles nodes. It requires BMC and WLM.
	Power power.Controller
	// BootDevice is the device that Power sets for the next boot only: [power.PXE], [power.Disk],
	// or [power.DeviceNone] for the node's own boot order. Default: DeviceNone; with BSS, PXE if
	// the node's BMC supports a boot override.
	BootDevice power.Device
	// LegacyBoot requests a legacy BIOS boot from that device. Default: UEFI.
	LegacyBoot bool
	// BMC returns a node's BMC. Nodes must not share a BMC.
	BMC func(ctx context.Context, node string) (power.BMC, error)
	// WLM is the sessions' workload manager. It must report the node as drained and idle
	// immediately before Command runs and before the power-off.
	WLM crus.WLM

	// Journal records the reboots. Use the same journal as the sessions. Default: in memory.
	Journal journal.Journal
}

// Image is what a node boots. It is a plain value. Params replaces the node's kernel command line.
type Image struct {
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
	Params string `json:"params"`
}

// MaxCommands limits concurrent calls to Config.Command, across all sessions that share the result
// of [New].
const MaxCommands = 8

const maxWLMCalls = 8

// booter is the crus.Boot that [New] returns.
type booter struct {
	cfg      Config
	starts   crus.StartLimiter // sessions wait here before they journal their intent
	commands slots.Pool        // limits any caller of Start
	wlmCalls chan struct{}     // a send takes a slot, a receive frees it

	scriptErr error // the problem with Config.Script, if any
}

var _ crus.Boot = (*booter)(nil)

// New returns a [crus.Boot] that reboots nodes as cfg describes. It does no I/O.
//
// Start returns once the commands have run and the nodes are powered on again; Status then reports
// which nodes failed. Without Config.BSS, any template is accepted.
func New(cfg Config) crus.Boot {
	if cfg.Journal == nil {
		cfg.Journal = journal.NewMemory()
	}

	var scriptErr error
	switch {
	case cfg.Script == "":
	case cfg.Command != nil:
		scriptErr = lifecycle.Invalid.Errorf("set Script or Command, not both")
	case cfg.Shell.Runner == nil:
		scriptErr = lifecycle.Invalid.Errorf("Script needs a runner: set Shell")
	default:
		cfg.Command, scriptErr = cfg.Shell.rebootFunc(cfg.Script), userscript.Check(cfg.Script)
	}

	return &booter{
		cfg: cfg, starts: crus.NewStartLimiter(MaxCommands), commands: make(slots.Pool, MaxCommands),
		wlmCalls: make(chan struct{}, maxWLMCalls), scriptErr: scriptErr,
	}
}

// scontrolReboot matches "scontrol reboot" in a script, except in comments.
var scontrolReboot = regexp.MustCompile(`(?m)^[^#\n]*\bscontrol[ \t]+(-\S+[ \t]+)*reboot`)

// Traits implements [crus.Boot]. Without Power, Command is assumed to need a running node.
func (b *booter) Traits() crus.BootTraits {
	hasCommandFunc := b.cfg.Command != nil && b.cfg.Script == ""
	commandGetsImage := hasCommandFunc || strings.Contains(b.cfg.Script, "IMAGE")
	traits := crus.BootTraits{
		PowersOn:        b.cfg.Power != nil,
		UsesWLM:         b.cfg.CommandUsesWLM || scontrolReboot.MatchString(b.cfg.Script),
		IgnoresTemplate: b.cfg.BSS == nil && !commandGetsImage,
	}
	if b.cfg.Command != nil {
		traits.StartLimiter = b.starts
	}
	return traits
}

// CheckCanBoot implements [crus.Boot]. Without BSS, any template is accepted.
func (b *booter) CheckCanBoot(ctx context.Context, template string, nodes []string) error {
	if err := b.checkConfig(template); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if b.cfg.Power == nil {
		return nil
	}

	for _, node := range nodes {
		_, err := b.cfg.BMC(ctx, node)
		if errors.Is(err, lifecycle.NotFound) {
			err = lifecycle.Invalid.Errorf("%s has no BMC: %w", node, err)
		}
		if err != nil {
			return lifecycle.Wrap(err, "")
		}
	}
	return nil
}

func (b *booter) checkConfig(template string) error {
	image, hasImage := b.cfg.Images[template]
	hasBMCAndWLM := b.cfg.BMC != nil && b.cfg.WLM != nil
	switch {
	case b.scriptErr != nil:
		return b.scriptErr
	case b.cfg.Command == nil && b.cfg.Power == nil:
		return lifecycle.Invalid.Errorf("no way to reboot a node is configured: set Script, Command or Power")
	case b.cfg.Power != nil && !hasBMCAndWLM:
		return lifecycle.Invalid.Errorf("Power needs BMC and WLM: set them")
	case !slices.Contains([]power.Device{power.DeviceNone, power.PXE, power.Disk}, b.bootDevice()):
		return lifecycle.Invalid.Errorf("BootDevice is %q: must be none, pxe or disk", b.cfg.BootDevice)
	case b.cfg.BootDevice != "" && b.cfg.Power == nil:
		return lifecycle.Invalid.Errorf("BootDevice needs a BMC: set Power")
	case b.cfg.BootDevice == power.Disk && b.cfg.BSS != nil:
		return lifecycle.Invalid.Errorf("a node that boots from its disk gets no image from BSS: remove BootDevice")
	case b.cfg.BSS == nil && len(b.cfg.Images) > 0:
		return lifecycle.Invalid.Errorf("Images need a boot script service: set BSS")
	case b.cfg.BSS == nil:
		return nil
	case !hasImage:
		return lifecycle.NotFound.Errorf("there is no image %q: add it to Images", template)
	case image.Kernel == "" || image.Initrd == "" || image.Params == "":
		return lifecycle.Invalid.Errorf(
			"the image %s is missing its kernel, initrd or kernel command line: set all three",
			template,
		)
	}
	return nil
}

// bootDevice returns Config.BootDevice or its default.
func (b *booter) bootDevice() power.Device {
	if b.cfg.BSS != nil {
		return cmp.Or(b.cfg.BootDevice, power.PXE)
	}
	return cmp.Or(b.cfg.BootDevice, power.DeviceNone)
}

func runID(id, node string) string { return id + "-" + node }

// Start implements [crus.Boot]. It returns once the commands have run and the nodes are powered on
// again. Status reports which nodes failed. If slurmctld is down, the error is Unavailable.
func (b *booter) Start(ctx context.Context, id, template string, nodes []string) error {
	if len(nodes) == 0 {
		return lifecycle.Invalid.Errorf("no nodes are selected")
	}
	if err := b.checkConfig(template); err != nil {
		return lifecycle.Wrap(err, "")
	}

	errs := make([]error, len(nodes))
	var runs guard.Group
	for i, node := range nodes {
		runs.Go(func() {
			err := b.runOrResumeReboot(ctx, runID(id, node), rebootArgs{Node: node, Template: template})
			state := lifecycle.StateOf(err)
			if state == "" || state == lifecycle.StateOpen || isOutage(err) {
				errs[i] = lifecycle.Wrap(lifecycle.Unavailable.Errorf("%w", err), node)
			}
		})
	}
	runs.Wait()
	return errors.Join(errs...)
}

// runOrResumeReboot starts a node's reboot run, or resumes it if it was interrupted, or retries it
// after an outage of slurmctld.
func (b *booter) runOrResumeReboot(ctx context.Context, run string, args rebootArgs) error {
	records, err := b.cfg.Journal.Records(ctx, run)
	var status journal.Status
	if err == nil {
		status = journal.StatusOf(records)
	}
	isOpen := status.State == lifecycle.StateOpen
	isRetry := hasEndedInOutage(records)
	if !isOpen && !isRetry && !errors.Is(err, lifecycle.NotFound) {
		return err // nil if the run has already ended
	}

	opts := []lifecycle.Option{engine.WithJournal(b.cfg.Journal)}
	hasStarted := isOpen && slices.ContainsFunc(status.Steps, stepMayHaveRebooted)
	if b.cfg.Command != nil && !hasStarted {
		release, err := b.commands.Take(ctx, pollInterval, lifecycle.SafePoint) // before any intent or timeout
		if err != nil {
			return err
		}
		defer release()
		opts = append(opts, lifecycle.WithObserver(releaseAfterCommand(ctx, release)))
	}

	planner := b.newPlanner(findFailedCommand(records))
	if isOpen {
		return engine.Resume(ctx, run, planner, opts...)
	}
	if isRetry {
		return engine.Retry(ctx, run, planner, opts...)
	}
	return b.runNewReboot(ctx, run, args, opts)
}

// releaseAfterCommand returns an observer that frees the slots of the booter and of the session
// once the command has run, because the power cycle needs no slot.
func releaseAfterCommand(ctx context.Context, release func()) lifecycle.Observer {
	return func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == stepCommand {
			release()
			slots.ReleaseEarly(ctx)
		}
	}
}

// runNewReboot records the node's last boot script fetch in a new plan, and runs the plan.
func (b *booter) runNewReboot(ctx context.Context, run string, args rebootArgs, opts []lifecycle.Option) error {
	if b.cfg.BSS != nil {
		lastFetch, err := b.cfg.BSS.LastFetchTime(ctx, args.Node, bss.BootScript)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
		args.LastFetch = lastFetch
		args.HasHistory = err == nil
	}

	plan := b.buildRebootPlan(args, nil)
	plan.ID = run
	return engine.Run(ctx, plan, opts...)
}

// Status implements [crus.Boot]. An interrupted reboot is [crus.BootNone], or [crus.BootPartial] if
// it may have reached the node. Start resumes it in both cases.
func (b *booter) Status(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
	all := make([]crus.BootStatus, len(nodes))
	for i, node := range nodes {
		records, err := b.cfg.Journal.Records(ctx, runID(id, node))
		if errors.Is(err, lifecycle.NotFound) { // the reboot was never started
			continue
		}
		if err != nil {
			return nil, lifecycle.Wrap(err, node)
		}

		all[i], err = b.bootStatusFromRecords(ctx, records)
		if err != nil {
			return nil, lifecycle.Wrap(err, node)
		}
	}
	return all, nil
}

// bootStatusFromRecords derives a node's boot status from its reboot run.
func (b *booter) bootStatusFromRecords(ctx context.Context, records []journal.Record) (crus.BootStatus, error) {
	var args rebootArgs
	if err := json.Unmarshal(records[0].Plan.Args, &args); err != nil {
		return crus.BootStatus{}, err
	}

	run := journal.StatusOf(records)
	last := run.Steps[len(run.Steps)-1]
	switch {
	case run.State == lifecycle.StateOpen && slices.ContainsFunc(run.Steps, stepMayHaveRebooted):
		return crus.BootStatus{State: crus.BootPartial, Message: "the reboot was interrupted"}, nil
	case run.State == lifecycle.StateOpen:
		return crus.BootStatus{Message: "the reboot was interrupted"}, nil
	case hasEndedInOutage(records):
		status, err := b.readStatusAfterOutage(ctx, args.Node, records)
		if err != nil {
			return crus.BootStatus{}, err
		}
		if status.State != crus.BootDone {
			return status, nil
		}
	case run.State == lifecycle.StateRefused:
		return crus.BootStatus{State: crus.BootSkipped, Message: run.Message}, nil
	case run.State == lifecycle.StateUnknown && last.Outcome != "":
		// The command may or may not have run. Only the node's next boot can show which.
	case run.State != lifecycle.StateDone:
		return crus.BootStatus{State: crus.BootFailed, Message: run.Message}, nil
	}

	isConfirmed, err := b.isBootConfirmed(ctx, args, run.Began)
	if err != nil {
		return crus.BootStatus{}, err
	}
	if isConfirmed {
		return crus.BootStatus{State: crus.BootDone}, nil
	}

	requests, _ := b.cfg.Journal.Signals(ctx, run.Run) // after an error, the next poll reads them again
	if slices.ContainsFunc(requests, func(r journal.Request) bool { return r.Action == journal.ActionCancel }) {
		return crus.BootStatus{State: crus.BootFailed, Message: "canceled before the boot script was fetched"}, nil
	}
	return crus.BootStatus{State: crus.BootRunning, Message: "waiting for the node to fetch its boot script"}, nil
}

// isBootConfirmed reports whether the node has fetched its boot script since its reboot began. It
// also returns true if no BSS records fetches.
func (b *booter) isBootConfirmed(ctx context.Context, args rebootArgs, began time.Time) (bool, error) {
	if b.cfg.BSS == nil {
		return true, nil
	}

	fetched, err := b.cfg.BSS.LastFetchTime(ctx, args.Node, bss.BootScript)
	isMissing := errors.Is(err, lifecycle.NotFound)
	switch {
	case isMissing && !args.HasHistory:
		return true, nil
	case isMissing: // BSS served the history before the reboot, so this is an outage
		return false, lifecycle.Unavailable.Errorf("cannot read the fetch history of BSS: %w", err)
	case err != nil:
		return false, err
	case !args.HasHistory: // the outage was before the reboot, so there is no earlier fetch to compare
		return fetched >= began.Unix(), nil
	}
	return fetched != 0 && fetched != args.LastFetch, nil
}

func stepMayHaveRebooted(s journal.StepStatus) bool {
	takesNodeDown := s.ID == stepCommand || s.ID == stepPowerOff
	hasStarted := s.Begun || s.Outcome != ""
	return takesNodeDown && hasStarted
}

// Cancel implements [crus.Boot]. It ends interrupted reboots, which are the only ones that can be
// pending.
func (b *booter) Cancel(ctx context.Context, id string, nodes []string) error {
	for _, node := range nodes {
		err := engine.Cancel(ctx, runID(id, node), b.newPlanner(nil), "withdrawn", engine.WithJournal(b.cfg.Journal))
		if errors.Is(err, lifecycle.Precondition) { // the run has ended, but Status may still be waiting
			err = b.cfg.Journal.Signal(ctx, runID(id, node), journal.Request{Action: journal.ActionCancel})
		}
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return lifecycle.Wrap(err, node)
		}
	}
	return nil
}
