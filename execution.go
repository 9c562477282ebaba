package lifecycle

import "context"

// Execution identifies the run and step that change a target. Targets that can keep a marker store Run and Epoch with the change,
// and refuse an older epoch.
type Execution struct {
	Run     string
	Target  string
	Step    string
	Epoch   int64
	Begun   bool // the step's intent is durable: its effect may have happened
	Resumed bool // the run was interrupted or has failed, and this driver continues it
	Actor   string
	Request string
}

type (
	executionKey struct{}
	driverKey    struct{}
	dryRunKey    struct{}
)

// ExecutionFrom returns the execution that ctx belongs to. Outside a run there is none.
func ExecutionFrom(ctx context.Context) (Execution, bool) {
	e, ok := ctx.Value(executionKey{}).(Execution)
	return e, ok
}

// InDryRun reports whether ctx belongs to a [DryRun].
func InDryRun(ctx context.Context) bool {
	on, _ := ctx.Value(dryRunKey{}).(bool)
	return on
}

// CheckLease returns a [Conflict] when this driver has lost the run's lease. Steps call CheckLease
// right before an effect on a target that cannot keep a marker, such as a BMC. Temporary failures
// of the journal are retried for 10 seconds; a step that fails for one then stops its run, which
// can be resumed. Outside a run CheckLease returns nil.
func CheckLease(ctx context.Context) error {
	d, ok := ctx.Value(driverKey{}).(*driver)
	if !ok {
		return nil
	}
	return d.checkLease(ctx)
}

// SafePoint returns an error when the run was canceled or asked to stop. A step that may wait for hours before its effect, such
// as for jobs to end, calls SafePoint now and then, and returns the error. Outside a run SafePoint returns nil.
// In a Finally step, only a request to cancel counts that was made after the run began to end.
func SafePoint(ctx context.Context) error {
	d, ok := ctx.Value(driverKey{}).(*driver)
	if !ok {
		return nil
	}
	return d.checkSafePoint(ctx)
}

// LastRecord returns the last record, an intent or a result, of another step of the run that ctx belongs to. Finally steps use
// LastRecord to see how far the run came. A step without records, and any step outside a run, has the zero Record.
func LastRecord(ctx context.Context, step string) Record {
	d, ok := ctx.Value(driverKey{}).(*driver)
	if ok && d.intents[step] {
		return Record{Type: RecordIntent, Run: d.plan.ID, Step: step}
	}
	if !ok {
		return Record{}
	}
	return d.results[step]
}

// Notify tells the run's observers what a step waits for, and why it still waits. Outside a run Notify does nothing.
func Notify(ctx context.Context, waitingFor, why string) {
	d, ok := ctx.Value(driverKey{}).(*driver)
	if !ok {
		return
	}
	e, _ := ExecutionFrom(ctx)
	detail := waitingFor
	if why != "" {
		detail += ": " + why
	}
	d.emitEvent(Event{Type: EventWait, Step: e.Step, Detail: detail})
}

// Remark adds a text to the result of the current step, in the journal and for the observers, if the step succeeds: something that a
// person must know, such as a check that was impossible. The last Remark of a step counts. Outside a run Remark does nothing.
func Remark(ctx context.Context, text string) {
	if d, ok := ctx.Value(driverKey{}).(*driver); ok {
		d.stepMessage.Store(text)
	}
}
