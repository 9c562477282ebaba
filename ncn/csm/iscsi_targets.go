package csm

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// iscsiView is what the targets and HSM report about one worker's LUNs and clients.
type iscsiView struct {
	// clients maps each possible client to whether there is evidence that it has sessions.
	clients map[string]bool
	// luns is the worker's LUN count. wantedLUNs is the lowest count among the other targets in
	// use, which all serve the same images. It is at least 1.
	luns, wantedLUNs int
}

func (v iscsiView) names() []string { return slices.Sorted(maps.Keys(v.clients)) }

// describeUnreachableClients returns the clients that have sessions but did not respond. A node
// that is down is not included: it has no sessions and creates new ones when it boots.
func (v iscsiView) describeUnreachableClients(replies map[string]clientReply) (unreachable []string) {
	for _, name := range v.names() {
		if reply, wasQueried := replies[name]; wasQueried && reply.state == "" && v.clients[name] {
			unreachable = append(unreachable, reply.describe(name))
		}
	}
	return unreachable
}

// readISCSI finds the worker's clients. Every client uses every target, so the other targets can
// report the clients of a worker that is off. A target lists only about 100 clients; if there are
// more, every node that sends heartbeats is assumed to have sessions.
func (p *plugin) readISCSI(ctx context.Context, worker machine) (iscsiView, error) {
	targets, err := readTargets(ctx, worker)
	if err != nil {
		return iscsiView{}, err
	}

	view := iscsiView{clients: map[string]bool{}, wantedLUNs: 1}
	var lunsInUse []int
	for _, target := range targets {
		for _, client := range target.clients {
			view.clients[client] = true
		}
		if target.name == worker.Name {
			view.luns = target.luns
		} else if target.luns > 0 && len(target.clients) > 0 {
			lunsInUse = append(lunsInUse, target.luns)
		}
	}
	if len(lunsInUse) > 0 {
		view.wantedLUNs = slices.Min(lunsInUse)
	}

	isUnused, err := isISCSIUnused(ctx, worker, targets)
	if err != nil {
		return view, err
	}
	hasLUNs := slices.ContainsFunc(targets, func(t iscsiTarget) bool { return t.luns > 0 })
	areListsComplete := hasLUNs && !slices.ContainsFunc(targets, iscsiTarget.isListFull)
	areAllListed := isUnused || areListsComplete
	if p.HSM == nil && areAllListed {
		return view, nil
	}
	if p.HSM == nil {
		return view, lifecycle.Precondition.Errorf("the iSCSI targets do not list all clients; set csm.Services.HSM")
	}

	nodes, err := p.HSM.ManagedNodes(ctx)
	for _, n := range nodes {
		mayBeUnlisted := n.Ready && !areAllListed
		view.clients[n.XName] = view.clients[n.XName] || mayBeUnlisted
	}
	return view, err
}

// iscsiTarget is the parsed output of iscsi-target.sh. The output is empty for a worker without an
// enabled target.
type iscsiTarget struct {
	name      string
	luns      int
	clients   []string // xnames, which resolve on a master; or initiator names of another form
	listBytes int

	hasResponded bool
}

// isListFull reports whether the kernel may have truncated the client list to one page (Linux,
// target_show_dynamic_sessions).
func (t iscsiTarget) isListFull() bool {
	const pageSize, longestEntry = 4096, 225
	return t.listBytes > pageSize-longestEntry
}

// readTargets queries all workers. An unreachable worker is treated as having no target.
func readTargets(ctx context.Context, m machine) ([]iscsiTarget, error) {
	targets, err := jobscope.ReadOnceInPreview(ctx, m.queryAllTargets)
	return slices.Clone(targets), err
}

func (m machine) queryAllTargets(ctx context.Context) ([]iscsiTarget, error) {
	workers, err := m.listRole(ctx, lifecycle.Worker)
	if err != nil {
		return nil, err
	}

	targets := make([]iscsiTarget, len(workers))
	slots := make(chan struct{}, 16) // semaphore
	var wg guard.Group
	for i, worker := range workers {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			response, err := worker.query(ctx, scripts.Command("csm.iscsi-target"))
			targets[i] = parseTarget(worker.Name, response)
			targets[i].hasResponded = err == nil
		})
	}
	wg.Wait()
	return targets, ctx.Err()
}

func parseTarget(name, response string) iscsiTarget {
	t := iscsiTarget{name: name}
	for _, word := range strings.Fields(strings.ReplaceAll(response, "\x00", "")) {
		if word == "lun" {
			t.luns++
			continue
		}
		t.clients = append(t.clients, strings.TrimPrefix(word, "iqn.2023-06.csm.iscsi:"))
		t.listBytes += len(word) + len("\n\x00")
	}
	return t
}
