package direct

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/internal/slots"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// Config configures how nodes are rebooted. Set Script or Command, Power, or both.
type Config struct {
	// BSS gets the image of each node. If BSS records fetches, a node has booted only once it has
	// fetched its boot script. Default: the image is chosen by Command, or stays the same.
	BSS bss.API
	// Images are the boot templates for BSS, by the name in a session's UpgradeTemplateID.
	Images map[string]Image

	// Command selects the image, and without Power also reboots the node. It need not wait for the
	// boot, but must not defer the reboot: nothing can withdraw it. It must keep the reason of the
	// node's drain. Up to [MaxCommands] run at a time, each for up to an hour.
	Command func(ctx context.Context, node, image string) error
	// CommandUsesWLM says that Command runs "scontrol reboot". A session then checks beforehand
	// that Slurm is configured for it.
	CommandUsesWLM bool
	// Script is a Command that Shell runs, with the template's name in $IMAGE. CommandUsesWLM is
	// implied if the script has the words "scontrol reboot". A script without the word IMAGE is
	// assumed to select no image: see [crus.BootTraits].IgnoresTemplate.
	Script string
	Shell  Shell

	// Power turns nodes off and on. Power needs BMC and WLM.
	Power power.Controller
	// BootDevice is the device from which Power boots a node, once: [power.PXE], [power.Disk], or
	// [power.DeviceNone] for the node's own boot order. Default: DeviceNone; with BSS, PXE if the
	// node's BMC has a boot override.
	BootDevice power.Device
	// LegacyBoot asks for a legacy boot from that device. Default: UEFI.
	LegacyBoot bool
	// BMC returns the BMC of a node. Each node needs one of its own.
	BMC func(ctx context.Context, node string) (power.BMC, error)
	// WLM is the workload manager of the sessions. Right before Command and the power-off, it must
	// show the node drained and idle.
	WLM crus.WLM

	// Journal records the reboots; use the journal of the sessions. Default: in memory.
	Journal journal.Journal
}

// Image is what a node boots, a plain value. The kernel command line replaces that of the node.
type Image struct {
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
	Params string `json:"params"`
}

// MaxCommands limits the concurrent calls of Config.Command, in all sessions that share the result
// of [New].
const MaxCommands = 8

const maxWLMCalls = 8

// booter is the Boot of [New].
type booter struct {
	cfg      Config
	starts   slots.Pool    // sessions wait here, before their intent
	commands slots.Pool    // limits any caller of Start
	wlmCalls chan struct{} // a send takes a slot, a receive frees it

	invalid error // of Config.Script
}

var _ crus.Boot = (*booter)(nil)

// New returns a [crus.Boot], and does no I/O. Start returns when the commands have run and the
// nodes are on again; Status then tells which nodes have failed. Without Config.BSS, any template
// is accepted.
func New(cfg Config) crus.Boot {
	if cfg.Journal == nil {
		cfg.Journal = journal.NewMemory()
	}
	var invalid error
	switch {
	case cfg.Script == "":
	case cfg.Command != nil:
		invalid = lifecycle.Invalid.Errorf("set Script or Command, not both")
	case cfg.Shell.Runner == nil:
		invalid = lifecycle.Invalid.Errorf("Script needs a runner: set Shell")
	default:
		cfg.Command = cfg.Shell.rebootFunc(cfg.Script)
	}
	return &booter{
		cfg: cfg, starts: make(slots.Pool, MaxCommands), commands: make(slots.Pool, MaxCommands),
		wlmCalls: make(chan struct{}, maxWLMCalls), invalid: invalid,
	}
}

// scontrolReboot finds that command in a script, outside comments.
var scontrolReboot = regexp.MustCompile(`(?m)^[^#\n]*\bscontrol[ \t]+(-\S+[ \t]+)*reboot`)

// Traits implements [crus.Boot]. A Command alone is assumed to need a running node.
func (c *booter) Traits() crus.BootTraits {
	commandGetsImage := c.cfg.Command != nil && c.cfg.Script == "" || strings.Contains(c.cfg.Script, "IMAGE")
	traits := crus.BootTraits{
		PowersOn:        c.cfg.Power != nil,
		UsesWLM:         c.cfg.CommandUsesWLM || scontrolReboot.MatchString(c.cfg.Script),
		IgnoresTemplate: c.cfg.BSS == nil && !commandGetsImage,
	}
	if c.cfg.Command != nil {
		traits.Slots = c.starts
	}
	return traits
}

// CheckCanBoot implements [crus.Boot]. Without BSS, any template is accepted.
func (c *booter) CheckCanBoot(ctx context.Context, template string, nodes []string) error {
	err := c.checkConfig(template)
	for _, node := range nodes {
		if err == nil && c.cfg.Power != nil {
			_, err = c.cfg.BMC(ctx, node)
			if errors.Is(err, lifecycle.NotFound) {
				err = lifecycle.Invalid.Errorf("%s has no BMC: %w", node, err)
			}
		}
	}
	return lifecycle.Wrap(err, "")
}

func (c *booter) checkConfig(template string) error {
	image, ok := c.cfg.Images[template]
	switch {
	case c.invalid != nil:
		return c.invalid
	case c.cfg.Command == nil && c.cfg.Power == nil:
		return lifecycle.Invalid.Errorf("no way to reboot a node is configured: set Script, Command or Power")
	case c.cfg.Power != nil && (c.cfg.BMC == nil || c.cfg.WLM == nil):
		return lifecycle.Invalid.Errorf("Power needs BMC and WLM: set them")
	case !slices.Contains([]power.Device{power.DeviceNone, power.PXE, power.Disk}, c.bootDevice()):
		return lifecycle.Invalid.Errorf("BootDevice is %q: want none, pxe or disk", c.cfg.BootDevice)
	case c.cfg.BootDevice != "" && c.cfg.Power == nil:
		return lifecycle.Invalid.Errorf("BootDevice needs a BMC: set Power")
	case c.cfg.BootDevice == power.Disk && c.cfg.BSS != nil:
		return lifecycle.Invalid.Errorf("a node that boots from its disk gets no image from BSS: remove BootDevice")
	case c.cfg.BSS == nil && len(c.cfg.Images) > 0:
		return lifecycle.Invalid.Errorf("Images need a boot script service: set BSS")
	case c.cfg.BSS == nil:
		return nil
	case !ok:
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
func (c *booter) bootDevice() power.Device {
	if c.cfg.BSS != nil {
		return cmp.Or(c.cfg.BootDevice, power.PXE)
	}
	return cmp.Or(c.cfg.BootDevice, power.DeviceNone)
}

func runID(id, node string) string { return id + "-" + node }

// Start implements [crus.Boot]. Start returns when the commands have run and the nodes are on
// again. Status tells which nodes have failed.
func (c *booter) Start(ctx context.Context, id, template string, nodes []string) error {
	if len(nodes) == 0 {
		return lifecycle.Invalid.Errorf("no nodes are selected")
	}
	if err := c.checkConfig(template); err != nil {
		return lifecycle.Wrap(err, "")
	}
	errs := make([]error, len(nodes))
	var runs sync.WaitGroup
	for i, node := range nodes {
		runs.Go(func() {
			err := c.runOrResumeReboot(ctx, runID(id, node), rebootArgs{Node: node, Template: template})
			if state := lifecycle.StateOf(err); state == "" || state == lifecycle.StateOpen {
				errs[i] = lifecycle.Wrap(lifecycle.Unavailable.Errorf("%w", err), node)
			}
		})
	}
	runs.Wait()
	return errors.Join(errs...)
}

// runOrResumeReboot begins or continues the run of a node.
func (c *booter) runOrResumeReboot(ctx context.Context, run string, args rebootArgs) error {
	status, err := journal.ReadStatus(ctx, c.cfg.Journal, run)
	isOpen := err == nil && status.State == lifecycle.StateOpen
	if !isOpen && !errors.Is(err, lifecycle.NotFound) {
		return err
	}
	opts := []lifecycle.Option{engine.WithJournal(c.cfg.Journal)}
	if hasBegun := isOpen && slices.ContainsFunc(status.Steps, stepMayHaveRebooted); c.cfg.Command != nil && !hasBegun {
		release, err := c.commands.Take(ctx, pollInterval, lifecycle.SafePoint) // before any intent or timeout
		if err != nil {
			return err
		}
		defer release()
		opts = append(opts, lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == stepCommand { // the power cycle needs no slot
				release()
				slots.ReleaseEarly(ctx)
			}
		}))
	}
	if isOpen {
		return engine.Resume(ctx, run, c.planFromJournalArgs, opts...)
	}
	if c.cfg.BSS != nil {
		args.LastFetch, err = c.cfg.BSS.LastFetchTime(ctx, args.Node, bss.BootScript)
		if args.HasHistory = err == nil; err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
	}
	plan := c.buildRebootPlan(args)
	plan.ID = run
	return engine.Run(ctx, plan, opts...)
}

// Status implements [crus.Boot]. A reboot that was interrupted is [crus.BootNone], or
// [crus.BootPartial] once it may have reached the node: Start continues it.
func (c *booter) Status(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
	all := make([]crus.BootStatus, len(nodes))
	for i, node := range nodes {
		records, err := c.cfg.Journal.Records(ctx, runID(id, node))
		if err == nil {
			all[i], err = c.bootStatusFromRecords(ctx, records)
		}
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return nil, lifecycle.Wrap(err, node)
		}
	}
	return all, nil
}

func (c *booter) bootStatusFromRecords(ctx context.Context, records []journal.Record) (crus.BootStatus, error) {
	run := journal.StatusOf(records)
	last := run.Steps[len(run.Steps)-1]
	switch {
	case run.State == lifecycle.StateOpen && slices.ContainsFunc(run.Steps, stepMayHaveRebooted):
		return crus.BootStatus{State: crus.BootPartial, Message: "the reboot was interrupted"}, nil
	case run.State == lifecycle.StateOpen:
		return crus.BootStatus{Message: "the reboot was interrupted"}, nil
	case run.State == lifecycle.StateRefused:
		return crus.BootStatus{State: crus.BootSkipped, Message: run.Message}, nil
	case run.State == lifecycle.StateUnknown && last.Outcome != "":
		// only the node can tell whether the command has run
	case run.State != lifecycle.StateDone:
		return crus.BootStatus{State: crus.BootFailed, Message: run.Message}, nil
	}
	var args rebootArgs
	if err := json.Unmarshal(records[0].Plan.Args, &args); err != nil || !args.HasHistory || c.cfg.BSS == nil {
		return crus.BootStatus{State: crus.BootDone}, err
	}
	fetched, err := c.cfg.BSS.LastFetchTime(ctx, args.Node, bss.BootScript)
	if fetched == args.LastFetch {
		if signals, _ := c.cfg.Journal.Signals(ctx, run.Run); len(signals) > 0 {
			return crus.BootStatus{State: crus.BootFailed, Message: "given up before the boot script was fetched"}, err
		}
		return crus.BootStatus{State: crus.BootRunning, Message: "the boot script is not fetched yet"}, err
	}
	return crus.BootStatus{State: crus.BootDone}, err
}

func stepMayHaveRebooted(s journal.StepStatus) bool {
	return (s.ID == stepCommand || s.ID == stepPowerOff) && (s.Begun || s.Outcome != "")
}

// Cancel implements [crus.Boot]. It ends interrupted reboots; nothing else is ever pending.
func (c *booter) Cancel(ctx context.Context, id string, nodes []string) error {
	for _, node := range nodes {
		err := engine.Cancel(ctx, runID(id, node), c.planFromJournalArgs, "withdrawn",
			engine.WithJournal(c.cfg.Journal))
		if errors.Is(err, lifecycle.Precondition) { // the run has ended: only Status still waits for the node
			err = c.cfg.Journal.Signal(ctx, runID(id, node), journal.Request{Action: journal.ActionCancel})
		}
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return lifecycle.Wrap(err, node)
		}
	}
	return nil
}
