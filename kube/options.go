package kube

import (
	"cmp"
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Defaults of the options.
const (
	defaultTimeout = 15 * time.Minute // for functions that wait for pods or nodes
	shortTimeout   = time.Minute      // for functions that only need responses from the server
	defaultPoll    = 2 * time.Second
	defaultOwner   = "lifecycle"

	defaultRecreateDelay = 2 * time.Second
)

// maxEvictionsInFlight is for one drain. A real server needs about 100 ms for each eviction.
const maxEvictionsInFlight = 100

// Option changes how a function of this package works. The documentation of each function lists its
// options.
type Option func(*options)

type options struct {
	policy   Policy
	timeout  time.Duration // 0 means the default, here and in the fields below
	poll     time.Duration
	owner    string
	epoch    int64 // 0 outside a run
	progress func(Progress)
	isOff    func(context.Context) (bool, error)
	anyOwner bool

	recreateDelay time.Duration

	skipStranded     bool
	holdWhileBlocked bool
}

func applyOptions(opts []Option) options {
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	return o
}

// newOptions applies opts to the defaults. Inside a run, the default owner is the run, and the
// epoch is its owner's.
func newOptions(ctx context.Context, opts []Option, timeout time.Duration) options {
	o := applyOptions(opts)
	owner := defaultOwner
	if e, ok := lifecycle.ExecutionFrom(ctx); ok {
		owner, o.epoch = e.Run, e.Epoch
	}
	o.owner = cmp.Or(o.owner, owner)
	o.timeout = cmp.Or(o.timeout, timeout)
	o.poll = cmp.Or(o.poll, defaultPoll)
	o.recreateDelay = cmp.Or(o.recreateDelay, defaultRecreateDelay)
	return o
}

// WithPolicy sets the policy for the pods of the node. The default is the zero [Policy]: pods are
// evicted, and pods that would lose data are refused.
func WithPolicy(p Policy) Option { return func(o *options) { o.policy = p } }

// WithTimeout sets the deadline of the whole call. Default: 15 minutes for [Drain],
// [AwaitAndRestoreNode] and [WaitReady], one minute for the others. Values of 0 or less are
// ignored.
func WithTimeout(d time.Duration) Option {
	return func(o *options) {
		if d > 0 {
			o.timeout = d
		}
	}
}

// WithPollInterval sets the polling interval for state that has no watch, and for progress reports.
// Default: 2 seconds. Values of 0 or less are ignored.
func WithPollInterval(d time.Duration) Option {
	return func(o *options) {
		if d > 0 {
			o.poll = d
		}
	}
}

// WithRecreateDelay sets how long [RecreateNode] waits before creating the Node, so that k3s and
// RKE2 can delete the old node's password. Default: 2 seconds. Values of 0 or less are ignored.
func WithRecreateDelay(d time.Duration) Option {
	return func(o *options) {
		if d > 0 {
			o.recreateDelay = d
		}
	}
}

// WithOwner sets the owner of a cordon. Default: the run that ctx belongs to, or "lifecycle"
// outside a run.
func WithOwner(owner string) Option {
	return func(o *options) {
		if owner != "" {
			o.owner = owner
		}
	}
}

// WithProgress calls f with the progress of a [Drain]: at the beginning, after changes, at most
// once per polling interval, and at the end. f is called in the caller's goroutine, and must not
// block for long.
func WithProgress(f func(Progress)) Option { return func(o *options) { o.progress = f } }

// WithPowerOffCheck sets a function that reports whether the machine is confirmed to be off, for
// example by its BMC. Two actions require that off returns true: [Drain] force-deletes terminating
// pods from a node that is not ready, and [RemoveNode] removes a node that still has StatefulSet
// pods. off is called at most once per polling interval, and must return within 30 seconds.
func WithPowerOffCheck(off func(context.Context) (bool, error)) Option {
	return func(o *options) { o.isOff = off }
}

// SkipStrandedPods makes [Drain], [PredictDrain] and [AttachedVolumes] ignore stranded pods, like
// kubectl drain --skip-wait-for-delete-timeout. A pod is stranded when its deletion was accepted,
// its grace period is over, and its kubelet has stopped reporting (Ready is Unknown, or the Node is
// gone). The pod's object is kept, because its containers may still run. Default: wait.
func SkipStrandedPods() Option { return func(o *options) { o.skipStranded = true } }

// HoldWhileBlocked keeps [Drain] from half emptying a node. After the cordon, Drain holds the
// evictions back until each pod's disruption budget has once allowed a disruption. Pods of
// operators' own kinds hold nothing back, nor do the pods of a node that is not ready. Only
// evictions that may free a budget are sent earlier: of its pods that are not ready, and those
// that an operator's budget will refuse.
//
// Drain gives up after 2 minutes on a budget that never allows a disruption and has no operator,
// and on a new pod that the policy refuses. The error is a Precondition with a [*StuckError].
// Default: evict all pods that can go, and wait for the others until the timeout.
func HoldWhileBlocked() Option { return func(o *options) { o.holdWhileBlocked = true } }

// AnyOwner makes [Uncordon] undo, and [Cordon] replace, a cordon that Cordon has recorded for any
// owner. Use AnyOwner when an operator requests the change. A cordon without a recorded owner
// belongs to an administrator, and is kept.
func AnyOwner() Option { return func(o *options) { o.anyOwner = true } }

// validateAPIAndNodeName rejects a nil API and a node name that is not a DNS subdomain.
func validateAPIAndNodeName(api any, node string) error {
	if api == nil {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("the kube.API is nil: set one, such as kubeclient.New(…)"), node)
	}
	if lifecycle.CheckName(node) != nil {
		return lifecycle.Invalid.Errorf("%q is not the name of a node: want a DNS name such as ncn-w001", node)
	}
	return nil
}
