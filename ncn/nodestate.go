package ncn

import (
	"cmp"
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/power"
)

// NodeState is the current state of a node. A field is empty if the site lacks its source, or if
// the source is in Errors.
type NodeState struct {
	Node  string         `json:"node"`
	Role  lifecycle.Role `json:"role"`
	XName string         `json:"xname,omitempty"`
	BMC   string         `json:"bmc,omitempty"` // address
	Power power.State    `json:"power,omitempty"`
	Armed bool           `json:"armed,omitempty"` // the next boot erases the disks
	Runs  string         `json:"runs,omitempty"`  // image of the running system
	Boots string         `json:"boots,omitempty"` // image of the next boot
	// Kubernetes is "ready", or tells why the node takes no pods. Storage nodes have no such state.
	Kubernetes string `json:"kubernetes,omitempty"`
	CordonedBy string `json:"cordonedBy,omitempty"` // a run, or "an administrator"

	// LastRun is the newest run of this package that locked the node.
	LastRun      string          `json:"lastRun,omitempty"`
	LastRunState lifecycle.State `json:"lastRunState,omitempty"`
	// Problems are what runs have left undone, in the order of their repairs. While LastRun is open,
	// continue or cancel that run instead.
	Problems []Problem `json:"problems,omitempty"`
	// Errors tells why a source did not answer: "power", "bss", "node", "kubernetes" or "journal".
	Errors map[string]string `json:"errors,omitempty"`
}

// Problem is a state in which a node must not stay.
type Problem struct {
	What   string `json:"what"`             // "its files are not restored"
	Repair Op     `json:"repair"`           // the operation that ends the state
	Backup string `json:"backup,omitempty"` // prefix of the backup that has the node's files
}

// stateTimeout limits each request of NodeStates.
const stateTimeout = 30 * time.Second

// NodeStates returns the states of the named nodes, or of all nodes if none is named. NodeStates
// changes nothing, and waits at most 30 s for each answer.
//
// Errors: Invalid, NotFound, and those of the inventory. Other errors are in [NodeState.Errors].
func (s *Site) NodeStates(ctx context.Context, hosts ...string) ([]NodeState, error) {
	var nodes []lifecycle.Node
	err := s.need(viaInventory)
	switch {
	case err == nil && len(hosts) == 0:
		nodes, err = s.Inventory.Nodes(ctx)
	case err == nil:
		nodes, err = s.findNodes(ctx, hosts)
	}
	if err != nil {
		return nil, lifecycle.Wrap(err, "ncn.NodeStates", "")
	}
	outages, kubeErr := map[string]lifecycle.Outage{}, error(nil)
	hasKube := s.need(viaKube) == nil
	if hasKube {
		kubeErr = askBriefly(ctx, func(ctx context.Context) error {
			all, err := s.Out(ctx)
			for _, o := range all {
				outages[o.Host] = o
			}
			return err
		})
	}
	states := mapParallel(nodes, func(node lifecycle.Node) NodeState {
		o := s.observe(ctx, node)
		outage, isOut := outages[node.Name]
		switch {
		case !hasKube || node.Role == lifecycle.Storage:
		case kubeErr != nil:
			o.state.Errors["kubernetes"] = kubeErr.Error()
		case isOut:
			o.state.Kubernetes, o.state.CordonedBy = cmp.Or(outage.Why, "out of service"), outage.By
			o.hasLeftCordon = s.hasEnded(ctx, outage.By)
		default:
			o.state.Kubernetes = "ready"
		}
		o.state.Problems = o.problems()
		return o.state
	})
	return states, lifecycle.Wrap(ctx.Err(), "ncn.NodeStates", "")
}

func askBriefly(ctx context.Context, ask func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	return guard.Call("the request", func() error { return ask(ctx) })
}

// observation is the state of a node, with the evidence for its problems.
type observation struct {
	state         NodeState
	id            machine.Identity // zero if the node does not answer
	resetsOverlay bool
	hasLeftCordon bool // of a run that has ended
	runs          [][]lifecycle.Record
}

func (s *Site) observe(ctx context.Context, node lifecycle.Node) observation {
	o := observation{state: NodeState{
		Node: node.Name, Role: node.Role, XName: node.XName, BMC: node.BMC, Errors: map[string]string{},
	}}
	ask := func(source string, applies bool, f func(context.Context) error) {
		if !applies {
			return
		}
		if err := askBriefly(ctx, f); err != nil {
			o.state.Errors[source] = err.Error()
		}
	}
	ask("power", s.need(viaPower) == nil && node.BMC != "", func(ctx context.Context) (err error) {
		o.state.Power, err = s.Power.State(ctx, boot.BMC{Machine: s.machine(node)}.Address())
		return err
	})
	ask("bss", s.need(viaBSS) == nil && node.XName != "", func(ctx context.Context) error {
		e, err := s.BSS.Get(ctx, node.XName)
		if err == nil {
			o.state.Armed, o.state.Boots, o.resetsOverlay = bss.Armed(e), boot.ImageOf(e.Params), boot.ResetsOverlay(e.Params)
		}
		return err
	})
	ask("node", s.need(viaExec) == nil && o.state.Power != power.Off, func(ctx context.Context) error {
		id, err := s.machine(node).Identify(ctx)
		if err == nil {
			o.id, o.state.Runs = id, boot.ImageOf(id.CmdLine)
		}
		return err
	})
	ask("journal", true, func(ctx context.Context) (err error) {
		if o.runs, err = s.runsOf(ctx, node.Name); len(o.runs) > 0 {
			last := lifecycle.Summarize(o.runs[len(o.runs)-1])
			o.state.LastRun, o.state.LastRunState = last.Run, last.State
		}
		return err
	})
	return o
}

// problems trusts the node's own answer, and reads from its runs only what the node cannot tell.
func (o observation) problems() []Problem {
	had, isStorage := filesHistory(o.runs), o.state.Role == lifecycle.Storage
	isWiped := o.id.Wiped != "" && o.id.Ceph == ""
	lacksFiles := had.areLost(o.id)
	switch {
	case isWiped && (isStorage || o.state.Armed):
		return []Problem{{"its disks are erased, and its next boot installs it", OpReboot, had.backup}}
	case isWiped:
		return []Problem{{"its disks are erased, and it is not armed for an installation", OpRebuild, had.backup}}
	case lacksFiles && o.id.Boot == "":
		return []Problem{{"its disks may be erased, and it does not answer", OpReboot, had.backup}}
	}
	var all []Problem
	add := func(holds bool, p Problem) {
		if holds {
			all = append(all, p)
		}
	}
	lacksNode := kubeHistory(o.runs).nodeDeleted
	add(o.state.Armed, Problem{"it is armed: its next boot erases its disks", OpDisarm, ""})
	add(lacksFiles, Problem{"it was erased, and its files are not restored", OpRestore, had.backup})
	add(o.resetsOverlay, Problem{"its next boot empties its file systems", OpPostRebuild, ""})
	add(isStorage && len(o.runs) > 0 && o.id.Boot != "" && o.id.Ceph == "", Problem{"Ceph does not run on it", OpPostRebuild, ""})
	add(o.state.Power == power.Off && len(o.runs) > 0, Problem{"it is off", OpPowerOn, ""})
	add(lacksNode, Problem{"it was removed from Kubernetes, and its return is not finished", OpPostRebuildKube, ""})
	add(o.hasLeftCordon && !lacksNode, Problem{"a run that has ended left it cordoned", OpUncordon, ""})
	return all
}
