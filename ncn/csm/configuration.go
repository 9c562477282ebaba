package csm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Booting a node does not by itself change anything in CFS. The node's component keeps the old
// OS's status until cfs-state-reporter on the reinstalled node clears the state and enables the
// component. The run therefore disables the component before the boot: once it is enabled again,
// its status describes the new OS installation.

// Configuration is the part of the configuration service (CFS) that a rebuild needs.
//
// Configuration may gain methods before v1: see "Compatibility" in docs/limits.md.
type Configuration interface {
	// Component returns the state of a node's configuration, or NotFound if the service does not
	// know the node.
	Component(ctx context.Context, xname string) (Component, error)
	// CheckConfiguration returns NotFound if the service has no configuration of that name.
	CheckConfiguration(ctx context.Context, name string) error
	// SetDesired sets a node's desired configuration. An enabled node is configured immediately,
	// and a disabled node after its next boot.
	SetDesired(ctx context.Context, xname, name string, enabled bool) error
}

var configurationName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+-]{0,254}$`)

// Component is the state of a node's configuration.
type Component struct {
	Status  ComponentStatus
	Enabled bool
	Desired string // the name of the desired configuration; "" means none
	Errors  int    // failed attempts
}

// ComponentStatus is the status of a node's configuration.
type ComponentStatus string

// The values of "configurationStatus" in the CFS API.
const (
	Unconfigured    ComponentStatus = "unconfigured"
	Configuring     ComponentStatus = "pending"
	FailedConfig    ComponentStatus = "failed"
	FullyConfigured ComponentStatus = "configured"
)

// Action names.
const (
	waiveConfigured = "configured" // the wait after the boot; waiving it also skips the others and cfs-failed
	disabling       = "cfs-disable"
	earlyDisabling  = "cfs-disable-early"
)

// readComponent returns the zero Component for a node that CFS does not know.
func (p *plugin) readComponent(ctx context.Context, node lifecycle.Node) (Component, error) {
	c, err := p.CFS.Component(ctx, node.XName)
	if errors.Is(err, lifecycle.NotFound) {
		return Component{}, nil
	}
	return c, err
}

// Values for the last argument of setDesired.
const (
	cfsEnabled  = true  // configure the node now
	cfsDisabled = false // configure it after its next boot
)

// setDesired updates the node's component if necessary and reads it back to verify the change.
func (p *plugin) setDesired(ctx context.Context, node lifecycle.Node, name string, enabled bool) error {
	isSet := func() (bool, error) {
		c, err := p.CFS.Component(ctx, node.XName)
		return c.Desired == name && c.Enabled == enabled, err
	}
	ok, err := isSet()
	if err != nil {
		return err
	}
	if ok {
		return nil
	}

	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	if err := p.CFS.SetDesired(ctx, node.XName, name, enabled); err != nil {
		return err
	}

	ok, err = isSet()
	if err != nil {
		return err
	}
	if !ok {
		return lifecycle.Unavailable.Errorf("CFS did not apply the update to the node; %s", adviceForCFS(node))
	}
	return nil
}

func adviceForCFS(node lifecycle.Node) string {
	return "see cray cfs components describe " + node.XName + " and the log of its last session"
}

func errConfigurationFailed(node lifecycle.Node, c Component) error {
	return lifecycle.Precondition.Errorf("configuration %s failed after %d attempts; %s", c.Desired, c.Errors,
		adviceForCFS(node))
}

// checkConfiguration returns an error unless CFS knows both the named configuration and the node.
// An empty name passes.
func (p *plugin) checkConfiguration(ctx context.Context, node lifecycle.Node, name string) error {
	if name == "" {
		return nil
	}
	err := p.CFS.CheckConfiguration(ctx, name)
	if errors.Is(err, lifecycle.NotFound) {
		return lifecycle.Precondition.Errorf("CFS has no configuration %s; see cray cfs configurations list", name)
	}
	if err != nil {
		return err
	}
	_, err = p.CFS.Component(ctx, node.XName)
	return err
}

func (p *plugin) checkConfigurationExists(ctx context.Context, t ncn.Task) error {
	return p.checkConfiguration(ctx, t.Node, t.Spec.Configuration)
}

// checkCFSNotFailed blocks a node whose configuration has failed, because it would probably fail
// again after the boot (docs-csm, Reboot_NCNs.md and ncn-reboot-common.yaml). The check passes for
// a repair or a different configuration, either of which may fix the failure.
func (p *plugin) checkCFSNotFailed(ctx context.Context, t ncn.Task) error {
	if t.Broken || isWaived(t, waiveConfigured) {
		return nil
	}
	component, err := p.readComponent(ctx, t.Node)
	// Planning ignores the error, because the run waits for CFS later.
	if err != nil && t.Before == ncn.Disruption {
		return err
	}

	mayBeFixed := t.Spec.Configuration != "" && t.Spec.Configuration != component.Desired
	if component.Desired == "" || component.Status != FailedConfig || mayBeFixed {
		return nil
	}
	return ncn.Permanent(fmt.Errorf(
		"%w; to try again at the next boot: cray cfs components update %s --enabled false --error-count 0",
		errConfigurationFailed(t.Node, component), t.Node.XName))
}

// checkCFSIdle fails while CFS is configuring a node that is in service.
func (p *plugin) checkCFSIdle(ctx context.Context, t ncn.Task) error {
	if t.Broken || isWaived(t, waiveConfigured) {
		return nil
	}
	component, err := p.readComponent(ctx, t.Node)
	switch {
	case lifecycle.KindOf(err).Temporary():
		return err
	case err != nil:
		return ncn.Permanent(err)
	case component.Desired == "":
		return nil
	case component.Enabled && component.Status == Configuring:
		return lifecycle.Precondition.Errorf(
			"its configuration %s is pending; %s",
			component.Desired,
			adviceForCFS(t.Node),
		)
	}
	return nil
}

// isConfiguredAfterBoot reports whether the run must wait for CFS after the boot. Like CSM's own
// procedure, it does not wait for a rebuilt CSM 1.2 storage node.
func (p *plugin) isConfiguredAfterBoot(ctx context.Context, t ncn.Task) (bool, error) {
	isRestart := t.Op == ncn.OpReboot || t.Op == ncn.OpMaintain
	isRebuilt := !isRestart || t.Outline.Erases
	if t.Node.Role != lifecycle.Storage || !isRebuilt || t.Spec.Configuration != "" || p.BSS == nil {
		return true, nil
	}

	image := t.Outline.To
	if image.Path == "" {
		entry, err := p.BSS.Get(ctx, t.Node.XName)
		if err != nil {
			return false, err
		}
		image = parseBootSettings(entry.Params).Image
	}
	return !isOldImage(image), nil
}

func (p *plugin) disableCFS(t ncn.Task) []lifecycle.Step {
	if isWaived(t, waiveConfigured) {
		return nil
	}
	site := t.Host.Site()
	w := wait{what: "CFS", advice: adviceForCFS(t.Node), timeout: servicesTimeout(site)}
	return w.step(site,
		lifecycle.Step{
			Effect:  lifecycle.Idempotent,
			Summary: "disable " + t.Node.Name + " in CFS until its next boot",
			Help:    "Check CFS. To continue without CFS, waive configured.",
		},
		func(ctx context.Context) (bool, string, error) {
			component, err := p.readComponent(ctx, t.Node)
			if err != nil {
				return false, "", err
			}
			if component.Desired == "" {
				return true, "", nil
			}
			err = p.setDesired(ctx, t.Node, component.Desired, cfsDisabled)
			return err == nil, "", err
		})
}

// earlyCFSDisabling runs disableCFS for a boot that may skip the Off phase: a reboot by command, or
// an erased node that someone else restarts. If the run ends up leaving the node unchanged, the
// component is enabled again.
type earlyCFSDisabling struct{ *plugin }

func (e earlyCFSDisabling) Plan(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	erasesLiveNode := t.Outline.Erases && t.Outline.Reachable
	bootsWithoutPowerOff := t.Outline.Boots && !t.Outline.TurnsOff
	maySkipOffPhase := erasesLiveNode || bootsWithoutPowerOff
	if !maySkipOffPhase || isWaived(t, waiveConfigured) {
		return nil, ncn.NotNeeded
	}

	isConfigured, err := e.isConfiguredAfterBoot(ctx, t)
	if err != nil {
		return nil, err
	}
	component, err := e.readComponent(ctx, t.Node)
	if err != nil {
		return nil, err
	}
	if !component.Enabled || !isConfigured {
		return nil, ncn.NotNeeded
	}
	return nil, nil
}

func (e earlyCFSDisabling) Steps(t ncn.Task, _ json.RawMessage) (steps, final []lifecycle.Step) {
	enable := "cray cfs components update " + t.Node.XName + " --enabled true"
	steps = e.disableCFS(t)
	steps[0].Temporary = true
	return steps, []lifecycle.Step{{
		ID: "cfs-enable", Effect: lifecycle.Idempotent,
		Summary: "re-enable " + t.Node.Name + " in CFS if it was not erased or rebooted",
		Help:    "Run " + enable + ".",
		Done: func(ctx context.Context) (bool, error) {
			isDone := func(id string) bool { return journal.LastRecord(ctx, id).Outcome == lifecycle.OutcomeDone }
			return isDone(stepid.Wipe) || isDone(waiveConfigured), nil
		},
		Do: func(ctx context.Context) error {
			isUnchanged, inspectErr := t.IsUnchanged(ctx)
			if inspectErr == nil && !isUnchanged {
				return nil
			}
			if inspectErr != nil && hasBegunRestartOrWipe(ctx) {
				lifecycle.SetStepWarning(ctx,
					"the node is unreachable and stays disabled in CFS until its next boot, or: "+enable)
				return nil
			}

			component, err := e.readComponent(ctx, t.Node)
			if err != nil {
				return err
			}
			if component.Desired == "" {
				return nil
			}
			return e.setDesired(ctx, t.Node, component.Desired, cfsEnabled)
		},
	}}
}

func hasBegunRestartOrWipe(ctx context.Context) bool {
	return slices.ContainsFunc([]string{stepid.Wipe, stepid.PowerOff, stepid.Reboot}, func(id string) bool {
		return journal.LastRecord(ctx, id).Type != ""
	})
}

// planDesiredConfiguration reports whether the spec's configuration needs a step of its own,
// because the plan has no boot that would apply it.
func (p *plugin) planDesiredConfiguration(ctx context.Context, t ncn.Task) (bool, error) {
	if t.Outline.Boots {
		return false, nil
	}
	return t.Spec.Configuration != "", p.checkConfigurationExists(ctx, t)
}

func (p *plugin) setDesiredConfiguration(t ncn.Task) []lifecycle.Step {
	name := t.Spec.Configuration
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: time.Minute + queryTimeout,
		Summary: "configure " + t.Node.Name + " in CFS with " + name,
		Help:    "Check the node with cray cfs components describe.",
		Done: func(ctx context.Context) (bool, error) {
			// After an installation, only the reinstalled node's cfs-state-reporter may enable the
			// component.
			component, err := p.readComponent(ctx, t.Node)
			if err != nil {
				return false, err
			}
			return component.Desired == name && followsInstallation(t), nil
		},
		Do: func(ctx context.Context) error { return p.setDesired(ctx, t.Node, name, cfsEnabled) },
	}}
}

// waitUntilConfigured waits until CFS has configured the system that the node is now running.
func (p *plugin) waitUntilConfigured(t ncn.Task) []lifecycle.Step {
	site := t.Host.Site()
	w := wait{
		what:    "the configuration of " + t.Node.XName + " after its boot",
		advice:  adviceForCFS(t.Node),
		timeout: configurationTimeout(site),
	}

	return w.step(site,
		lifecycle.Step{
			Summary: "wait until " + t.Node.Name + " is configured",
			Help:    "Check the CFS session log, and configure the node again.",
			// A maintenance may not have needed its reboot. No state reporter then enables the
			// component, so the last step of earlyCFSDisabling does.
			Done: func(ctx context.Context) (bool, error) {
				mayHaveSkippedBoot := t.Op == ncn.OpMaintain && t.Outline.Boots
				if !mayHaveSkippedBoot || lifecycle.InDryRun(ctx) {
					return false, nil
				}
				return t.IsUnchanged(ctx)
			},
		},
		func(ctx context.Context) (bool, string, error) {
			component, err := p.readComponent(ctx, t.Node)
			if err != nil {
				return false, "", err
			}

			switch {
			case component.Desired == "":
				return true, "", nil
			case !component.Enabled && t.Outline.UpToDate && !t.Outline.Continues: // prerequisites.sh disables all nodes
				return true, "", nil
			case !component.Enabled:
				return false, "its cfs-state-reporter, which needs spire-agent, has not enabled it yet", nil
			case component.Status == FailedConfig:
				return false, "", errConfigurationFailed(t.Node, component)
			default:
				reason := "its configuration " + component.Desired + " is " + string(component.Status)
				return component.Status == FullyConfigured, reason, nil
			}
		})
}
