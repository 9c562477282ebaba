package ncn

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// Each running node keeps rewriting the whole lock table, and etcd stores every copy until it is
// compacted. Its size therefore grows with the number of nodes times the size of the table.
// TestLockTableLoad in internal/test/itest shows that these limits keep it under half of the
// default quota.
const (
	maxWidth      = 80
	maxTableLoad  = maxWidth * maxWidth * 4300 // nodes at once, times the table's bytes
	maxTableBytes = 1 << 20                    // the limit of a ConfigMap

	fewNodes = 20 // their workloads always fit, so the cluster need not be read
)

// checkWidth refuses a new job that would overload or overflow a lock table in Kubernetes.
func (b batch) checkWidth(ctx context.Context) error {
	need := b.site.needOf(b.spec, lifecycle.Worker)
	if b.site.LockFile != "" || need == "" || b.isIdle {
		return nil
	}

	width := 1
	if b.spec.Policy.MaxConcurrent > 1 {
		width = (&scheduler.Rollout{Rollout: *b.newRollout()}).Width()
	}
	locked := width
	if b.spec.Op.isOneOf(OpPowerOff, OpWipe) { // the locks remain after the runs
		locked = max(width, min(len(b.nodes()), b.site.limitsOf(b.spec, "").Total))
	}
	if locked <= 1 {
		return nil
	}

	table, locks, err := b.estimateLockSizes(ctx, locked)
	if err != nil {
		return fmt.Errorf("%w; try again, or set Policy.MaxConcurrent to at most %d", err, fewNodes)
	}
	for fitting, size := range locks[:min(locked, len(locks))] {
		table += size
		isTooLarge := table > maxTableBytes
		isTooBusy := fitting >= maxWidth || (fitting+1)*table > maxTableLoad
		switch {
		case fitting < width && (isTooLarge || isTooBusy):
			return lifecycle.Invalid.Errorf("the job would run %d nodes at once, whose locks are too much for the "+
				"cluster's etcd; set Policy.MaxConcurrent to at most %d", width, max(fitting, 1))
		case isTooLarge:
			return lifecycle.Invalid.Errorf("the job would leave %d nodes locked, which overflows the lock table; "+
				"select at most %d", locked, fitting)
		}
	}
	return nil
}

// estimateLockSizes returns the bytes that the lock table has now, and those that each node would
// add, largest first.
func (b batch) estimateLockSizes(ctx context.Context, locked int) (table int, locks []int, _ error) {
	const fixedBytes = 700 // a lock and a reservation, without workloads and pending items
	base := fixedBytes
	for _, s := range slices.Concat(b.selection.Actions, b.selection.Checks, b.selection.Platform) {
		item, _ := json.Marshal(s.asPendingItem()) // plain data
		base += len(item)
	}
	hosts := hostsOf(b.nodes())
	locks = slices.Repeat([]int{base}, len(hosts))
	if locked <= fewNodes {
		return 0, locks, nil
	}

	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	current, err := disruption.Read(ctx, b.site.Kube)
	if err != nil && b.spec.Op.inheritsPending() { // a power-on must work while Kubernetes is down
		return 0, nil, err
	}
	current.Locks = slices.DeleteFunc(current.Locks, func(l disruption.Lock) bool {
		return slices.Contains(hosts, l.Node)
	})
	text, _ := json.Marshal(current) // it was read from JSON
	if !b.spec.Op.inheritsPending() {
		return len(text), locks, nil
	}

	work, err := estimateBaselineSizes(ctx, b.site.Kube, hosts)
	for i, size := range work {
		locks[i] += size
	}
	return len(text), locks, err
}

// estimateBaselineSizes returns the bytes that the workloads of each node take in its lock, largest
// first. Reading them takes dozens of requests, so it extrapolates from the busiest node.
func estimateBaselineSizes(ctx context.Context, api kube.API, nodes []string) (sizes []int, _ error) {
	list, err := api.Pods(ctx, kube.PodQuery{Phase: kube.Running})
	if err != nil {
		return nil, err
	}
	counts, isCounted := map[string]int{}, map[[2]string]bool{}
	for _, pod := range list.Pods {
		if owner := pod.ControlledBy(); owner != nil && owner.Kind != "Job" {
			if key := [2]string{pod.Node, owner.UID}; !isCounted[key] {
				isCounted[key] = true
				counts[pod.Node]++
			}
		}
	}
	nodes = slices.SortedStableFunc(slices.Values(nodes), func(a, b string) int { return counts[b] - counts[a] })

	busiest, err := workload.Read(ctx, api, nodes[0], 0)
	if err != nil {
		return nil, err
	}
	size := base64.StdEncoding.EncodedLen(len(busiest.Pack()))
	for _, node := range nodes {
		sizes = append(sizes, size*counts[node]/max(len(busiest.Workloads), 1))
	}
	return sizes, nil
}
