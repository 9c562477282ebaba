package power

import (
	"cmp"
	"context"
	"time"

	"github.com/ncnkit/lifecycle/internal/clock"
)

// Defaults of the options. The retry interval must be longer than a BMC needs to show the effect of
// a command.
const (
	defaultTimeout       = 2 * time.Minute
	defaultInitialPoll   = time.Second
	defaultMaxPoll       = 5 * time.Second
	defaultRetryInterval = 20 * time.Second
	bootRetryInterval    = 5 * time.Second // time for a boot override to become visible
	defaultSettleTime    = 5 * time.Second
	callTimeout          = 30 * time.Second // for one query, so that a BMC that hangs does not use up the whole wait
	maxSends             = 3                // attempts for one idempotent command, or for one boot override
)

// Option changes how the functions of this package wait.
// A duration of 0 selects the default, and a negative one is Invalid.
type Option func(*options)

type options struct {
	timeout              time.Duration
	initialPoll, maxPoll time.Duration
	retryInterval        time.Duration
	settleTime           time.Duration
	isSoftFirst          bool
	grace                time.Duration
	forceCheck           func(context.Context) error
	shutdownFallback     func(context.Context) error
	allowsPersistence    bool
	progress             func(waitingFor, why string)
}

func newOptions(opts []Option) options {
	o := options{progress: func(string, string) {}}
	for _, opt := range opts {
		if opt != nil {
			opt(&o)
		}
	}

	o.timeout = cmp.Or(o.timeout, defaultTimeout)
	o.initialPoll = cmp.Or(o.initialPoll, defaultInitialPoll)
	o.maxPoll = cmp.Or(o.maxPoll, defaultMaxPoll)
	o.settleTime = cmp.Or(o.settleTime, defaultSettleTime)
	o.grace = cmp.Or(o.grace, o.timeout/2)
	return o
}

func (o options) checkDurations() error {
	return cmp.Or(
		clock.CheckNotNegative("the timeout", o.timeout),
		clock.CheckNotNegative("the polling interval", min(o.initialPoll, o.maxPoll)),
		clock.CheckNotNegative("the retry interval", o.retryInterval),
		clock.CheckNotNegative("the settle time", o.settleTime),
		clock.CheckNotNegative("the grace period", o.grace),
	)
}

// retryIntervalOr returns the configured retry interval, or def if there is none.
func (o options) retryIntervalOr(def time.Duration) time.Duration {
	if o.retryInterval > 0 {
		return o.retryInterval
	}
	return def
}

// WithTimeout sets how long to wait for each state (a cycle waits twice, for off and for on). The
// default is 2 minutes.
func WithTimeout(d time.Duration) Option { return func(o *options) { o.timeout = d } }

// WithPollInterval sets the polling interval, which starts at first after each command and grows to
// longest. The defaults are 1 and 5 seconds.
func WithPollInterval(first, longest time.Duration) Option {
	return func(o *options) { o.initialPoll, o.maxPoll = first, longest }
}

// WithRetryInterval sets how long to wait for the effect of an accepted command before the command
// is sent again. The default is 20 seconds, and 5 seconds for the boot override. Only on, off and
// the boot override are ever repeated.
func WithRetryInterval(d time.Duration) Option { return func(o *options) { o.retryInterval = d } }

// WithSettleTime sets how long [Cycle] leaves a machine off. [TurnOff] watches the machine for
// twice that time. The default is 5 seconds.
func WithSettleTime(d time.Duration) Option { return func(o *options) { o.settleTime = d } }

// WithSoftShutdownFirst makes [TurnOff] and [Cycle] ask the operating system to shut down, and
// force the power off if the machine is still on after grace. The default is half the timeout.
func WithSoftShutdownFirst(grace time.Duration) Option {
	return func(o *options) {
		o.isSoftFirst = true
		o.grace = grace
	}
}

// WithShutdownFallback gives a soft shutdown another way to reach the operating system, such as a
// command over SSH. shutDown is called if the Controller does not support [ActionSoftOff]. If it
// returns an error, the operation fails with that error, and the power is not cut. A power strip
// reports a halted machine as on, so the operation then waits for the full grace period of
// [WithSoftShutdownFirst].
func WithShutdownFallback(shutDown func(context.Context) error) Option {
	return func(o *options) { o.shutdownFallback = shutDown }
}

// WithPersistenceAllowed makes [SetBoot] accept a BMC that keeps a one-time override for all boots.
// The caller must clear the override after the boot.
func WithPersistenceAllowed() Option { return func(o *options) { o.allowsPersistence = true } }

// WithCheckBeforeForceOff makes [WithSoftShutdownFirst] call check right before it forces the
// machine off. If check returns an error, the operation fails with that error, and the machine
// stays on.
func WithCheckBeforeForceOff(check func(context.Context) error) Option {
	return func(o *options) { o.forceCheck = check }
}

// WithProgress calls f after every poll that did not end the wait, with the condition being waited
// for and the last observation. f runs in the caller's goroutine and must not block.
func WithProgress(f func(waitingFor, why string)) Option {
	return func(o *options) {
		if f != nil {
			o.progress = f
		}
	}
}
