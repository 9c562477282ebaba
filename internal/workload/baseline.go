package workload

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/kube"
)

// Baseline records what was running on a node before its disruption. It is stored in the journal as
// JSON.
type Baseline struct {
	// Workloads are the controllers of the ready pods. Jobs and pods without a controller are
	// omitted, because nothing maintains their replica count.
	Workloads []Workload `json:"workloads,omitempty"`
	// StaticPods lists the ready static pods, as NAMESPACE/NAME.
	StaticPods []string `json:"staticPods,omitempty"`
	// UnstablePods maps the DaemonSet pods and static pods that may have been in a crash loop, by
	// stableNameOf, to the time since their last restart. It is 0 for a pod that was not working.
	UnstablePods map[string]lifecycle.Duration `json:"unstablePods,omitempty"`
	// IsComplete is true if the node was in service when the baseline was read, so any pod that is
	// not listed was already broken. Otherwise, the static pods and DaemonSets that the node has
	// after the disruption are checked too.
	IsComplete bool `json:"workIsComplete,omitempty"`
	// PodsCannotMove is true if every other node has a taint that keeps ordinary pods away.
	PodsCannotMove bool `json:"podsCannotMove,omitempty"`
}

// Read returns a node's current baseline. It does not set PodsCannotMove. Crash-looping pods are
// omitted, so that they do not fail the node's checks later. To distinguish them from pods that
// have just started, Read may wait for up to twice minReady.
//
// Errors: Timeout if the server was unreachable, and any error from the API.
func Read(ctx context.Context, api kube.API, node string, minReady time.Duration) (b Baseline, err error) {
	read := func(ctx context.Context) (_ bool, _ string, err error) {
		b, err = readStableBaseline(ctx, api, node, &Stability{MinReady: minReady})
		return err == nil, "", err
	}
	err = lifecycle.Wait(ctx, "the Kubernetes API to respond", 2*time.Second, time.Minute+2*minReady, read)
	return b, lifecycle.Wrap(err, node)
}

// readStableBaseline reads the baseline after giving recently started or restarted pods time to
// become stable.
func readStableBaseline(ctx context.Context, api kube.API, node string, s *Stability) (Baseline, error) {
	if s.MinReady > 0 {
		if err := s.CatchUp(ctx, api, node); err != nil {
			return Baseline{}, err
		}
	}

	census := newPodCensus(api, node, s)
	b, err := census.readBaseline(ctx)
	if err != nil {
		return b, err
	}
	if !census.hasSeenRestartOfEvictable() {
		return b, nil
	}

	if err := clock.Sleep(ctx, s.MinReady); err != nil {
		return b, err
	}
	return newPodCensus(api, node, s).readBaseline(ctx)
}

func (c podCensus) readBaseline(ctx context.Context) (b Baseline, err error) {
	pods, err := c.listLivePods(ctx, kube.PodQuery{Node: c.node})
	if err != nil {
		return b, err
	}
	for _, pod := range pods {
		if pod.IsMirror() && c.isWorking(pod) {
			b.StaticPods = append(b.StaticPods, nameOf(pod))
		}
	}

	node, err := c.api.Node(ctx, c.node)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return b, err
	}
	isUp, _ := node.Ready()
	b.IsComplete = isUp && !HasUnverifiedTaint(node)
	if b.IsComplete {
		b.UnstablePods = c.findUnstablePods(pods, node)
	}
	b.Workloads, err = c.readWorkloads(ctx)
	return b, err
}

func nameOf(pod kube.Pod) string { return pod.Namespace + "/" + pod.Name }

// Inherit merges in the baseline that an earlier run recorded for the same disruption.
func (b *Baseline) Inherit(earlier Baseline) {
	if earlier.IsComplete { // the disruption may have caused any crash loop since
		b.UnstablePods = earlier.UnstablePods
	}
	b.IsComplete = b.IsComplete || earlier.IsComplete
	b.PodsCannotMove = b.PodsCannotMove || earlier.PodsCannotMove

	for _, name := range earlier.StaticPods {
		if !slices.Contains(b.StaticPods, name) {
			b.StaticPods = append(b.StaticPods, name)
		}
	}

	for _, old := range earlier.Workloads {
		i := slices.IndexFunc(b.Workloads, func(w Workload) bool { return w.UID == old.UID })
		switch {
		case i < 0:
			b.Workloads = append(b.Workloads, old)
		case b.Workloads[i].Ready < old.Ready:
			b.Workloads[i] = old
		}
	}
}

// CheckDaemonSets runs [Check] on the DaemonSets. If the baseline is incomplete, every DaemonSet
// that is healthy on another node and selects this one must also be healthy here.
func (b Baseline) CheckDaemonSets(ctx context.Context, api kube.API, node string, s *Stability) error {
	census := newPodCensus(api, node, s)
	known := slices.DeleteFunc(slices.Clone(b.Workloads), func(w Workload) bool { return !w.IsDaemonSet() })
	err := Check(ctx, api, node, known, s)
	if err == nil && !b.IsComplete {
		err = census.checkAllDaemonSets(ctx)
	}

	if lifecycle.KindOf(err) != lifecycle.Precondition {
		return err
	}
	if current, _ := census.readNode(ctx); HasUnverifiedTaint(current) { // only to improve the message
		return lifecycle.Precondition.Errorf("%w; the taint %s keeps new pods away: continue the node's job, "+
			"or unlock the node", err, UnverifiedTaint)
	}
	return err
}

// CheckStaticPods returns Precondition unless the node's static pods are stable again.
func (b Baseline) CheckStaticPods(ctx context.Context, api kube.API, node string, s *Stability) error {
	if b.IsComplete && len(b.StaticPods) == 0 {
		return nil
	}

	census := newPodCensus(api, node, s)
	pods, err := census.listLivePods(ctx, kube.PodQuery{Node: node})
	if err != nil {
		return err
	}

	var faults []string
	for _, name := range b.StaticPods {
		if !slices.ContainsFunc(pods, func(p kube.Pod) bool { return nameOf(p) == name }) {
			faults = append(faults, "the static pod "+name+" is missing")
		}
	}
	for _, pod := range pods {
		wasBroken := b.IsComplete && !slices.Contains(b.StaticPods, nameOf(pod))
		if reason := census.whyNotWorking(pod); reason != "" && pod.IsMirror() && !wasBroken {
			faults = append(faults, "the static pod "+nameOf(pod)+" "+reason)
		}
	}
	if len(faults) > 0 {
		return lifecycle.Precondition.Errorf("%s", strings.Join(faults, "; "))
	}
	return nil
}

// Pack returns the baseline as compressed JSON, or nil for the zero Baseline. It is compressed
// because all nodes share the lock ConfigMap's 1 MiB.
func (b Baseline) Pack() []byte {
	if reflect.ValueOf(b).IsZero() {
		return nil
	}

	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_ = json.NewEncoder(w).Encode(b) // plain data, written to memory
	_ = w.Close()
	return packed.Bytes()
}

// Unpack is the inverse of Pack.
func Unpack(packed []byte) (b Baseline, err error) {
	const maxSize = 16 << 20
	if len(packed) == 0 {
		return b, nil
	}

	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return b, err
	}
	err = json.NewDecoder(io.LimitReader(r, maxSize)).Decode(&b)
	return b, err
}
