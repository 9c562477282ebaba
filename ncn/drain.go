package ncn

import (
	"cmp"
	"context"
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// DrainArgs configures the drain of a node. The journal keeps it as JSON.
type DrainArgs struct {
	kube.Policy
	// Seconds limits the time of the drain. Default: [Timeouts.Drain].
	Seconds int `json:"seconds,omitempty"`
}

// policyOrDefault returns the default policy if d is nil.
func (d *DrainArgs) policyOrDefault() kube.Policy {
	if d == nil {
		return kube.Policy{EmptyDir: true}
	}
	return d.Policy
}

func (d *DrainArgs) timeoutOrDefault(ofSite time.Duration) time.Duration {
	if d == nil || d.Seconds <= 0 {
		return cmp.Or(max(ofSite, 0), 15*time.Minute)
	}
	return time.Duration(d.Seconds) * time.Second
}

// PredictDrain reports what a drain would do with each pod of the node, and which pods would block
// the drain now. PredictDrain changes nothing. Options: [Spec.Drain], and a role.
func PredictDrain(ctx context.Context, h Host, opts ...Option) (*kube.Prediction, error) {
	p, err := predictDrain(ctx, h, opts)
	return p, wrapRefusal(err, h.Name)
}

func predictDrain(ctx context.Context, h Host, opts []Option) (*kube.Prediction, error) {
	spec, err := newLimitedSpec(opts, "Spec.Drain and a role", func(s *Spec) { s.Role, s.Drain = "", nil })
	if err := cmp.Or(err, h.checkSiteHasInventory(), h.site.requireTransports(viaKube)); err != nil {
		return nil, err
	}
	spec.Op = OpDrain
	p := newPlanner(h.site, spec)
	if err := p.findAndSetNode(ctx, h.Name); err != nil {
		return nil, err
	}
	if _, err := p.selectProcedure(); err != nil {
		return nil, err
	}
	return p.newNodeComponents().drain.Predict(ctx)
}
