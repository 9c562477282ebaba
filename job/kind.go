package job

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Spec describes a requested job. The journal stores a Spec as JSON, so a Spec must contain no
// secrets.
type Spec interface {
	// JobKind returns the name of the spec's [Kind], such as "ncn". JobKind must work on the zero
	// value.
	JobKind() string
}

// Definition describes a kind of job with specs of the type S. F is the type of the facts that are
// read from the cluster once, when a job is submitted; use struct{} for none. S and F must survive
// a round trip through JSON. Numbers in fields of the type any are decoded as [json.Number].
//
// Definition supports custom job kinds, which are unstable: see docs/limits.md#compatibility.
type Definition[S Spec, F any] struct {
	// Resolve checks a spec against the cluster and returns the facts. Resolve may normalize the
	// spec, for example replace aliases of hosts, and must change nothing else. Optional.
	Resolve func(ctx context.Context, spec *S) (F, error)
	// Preview replaces Resolve in [Service.Preview], and also returns the kind's prediction. If
	// Preview plans a host, it must pass the plan to report; the service plans only the other
	// hosts. Optional.
	Preview func(ctx context.Context, spec *S, report ReportPlan) (F, Prediction, error)
	// Rollout builds the job's rollout, including Plan and Planner, without I/O. The journal stores
	// the Hosts, Policy and groups of the first call. Each process that runs the job calls
	// Rollout again to get the functions. Return [lifecycle.NotFound] if only another process can
	// run the job. Required.
	Rollout func(id string, spec S, facts F) (*rollout.Rollout, error)
	// Claims returns the names that the job needs exclusively. A name that is not a host of the
	// rollout stays claimed until the job ends. Default: the hosts.
	Claims func(spec S, facts F) []string
	// Update is Resolve for [Service.Update]: it rejects the new spec or returns the job's new
	// facts. Runs that have started continue with their old steps and arguments. Default: reject
	// the spec once a host has started, and otherwise call Resolve.
	Update func(ctx context.Context, old Status, spec *S, facts F) (F, error)
	// PreviewUpdate replaces Update in [Service.PreviewUpdate]. Only the Spec and the Details of
	// its prediction are used. Optional.
	PreviewUpdate func(ctx context.Context, old Status, spec *S, facts F) (Prediction, error)
	// CleanUp removes files and other resources of jobs that no longer exist. The service calls
	// CleanUp after [Service.Delete], and once an hour in [Service.Serve]. Optional.
	CleanUp func(context.Context, *Service) error
	// NewID returns the ID of a new job. Default: the time and a random part.
	NewID func() string
	// Operation names the work of a spec in its [Status] and events, such as "reboot". Default: the
	// name of the kind.
	Operation func(spec S) string
	// Image names what a spec installs or boots, for the heading of its [Status]. Optional.
	Image func(spec S) string
	// CheckCanExecute returns a [lifecycle.NotFound] error that names what this program is missing
	// to run the job, and does no I/O. The service then neither runs nor reopens the job, but still
	// ends it after [Service.Cancel]. Optional.
	CheckCanExecute func(spec S, facts F) error
	// DescribeHosts returns s.Hosts with the fields that only the kind knows, such as OutOfService.
	// [Service.Get] calls it before it asks for advice. It has one minute, must change nothing, and
	// must be cheap enough for polling. Optional.
	DescribeHosts func(ctx context.Context, s Status, detail Detail, spec S, facts F) []HostStatus
	// Advise returns the [Status].Advice for [WithSteps]: the generic advice in s, plus the kind's
	// own. Advise may contact a few hosts, has one minute to do so, and must change nothing.
	// Programs poll WithSteps while a job is open. Optional.
	Advise func(ctx context.Context, s Status, spec S, facts F) []Advice
	// AdviseOverview is Advise for [WithOverview], and must not contact any host. Optional.
	AdviseOverview func(ctx context.Context, s Status, spec S, facts F) []Advice
	// Options returns the observer and the default actor for all jobs of the service, even for
	// those of other kinds. If several kinds have Options, the first wins. Optional.
	Options func() []lifecycle.Option
	// Journal is the journal that the kind's plans read. A service with a different journal rejects
	// to submit and to run the kind's jobs, as [lifecycle.Invalid]. Optional.
	Journal journal.Journal
	// NeedsJournal makes a service that was created without a journal reject the kind's jobs, as
	// [lifecycle.Invalid]. It can still preview them.
	NeedsJournal bool
	// IgnoresOpenRuns reports whether to admit the job even if one of its unclaimed hosts has an
	// open run. The job's plans then need a [lifecycle.Plan].Lock. Default: false.
	IgnoresOpenRuns func(spec S) bool
	// DefersClaimedHosts reports whether the job gives way to other jobs, as a backup of many nodes
	// does. Such a job claims nothing: see "Admission" in [Service.Submit]. Default: false.
	DefersClaimedHosts func(spec S) bool
	// JobsToPause returns the open jobs that the service must pause before it admits or reopens
	// this one, such as the upgrade that a rollback undoes: see [Status].Pauses. It maps each ID to
	// a reason that completes the sentence "The job is paused, because ...". Previews and
	// [Service.Get] call it too, so it must change nothing. Optional.
	JobsToPause func(ctx context.Context, jobs *Service, spec S, facts F) (map[string]string, error)

	// RestartsFailedHosts declares that a failed host stays out of service, and that its next
	// attempt starts over. Its error is then temporary only if the request has an ID, and the host
	// was not disrupted. Default: false.
	RestartsFailedHosts bool

	// The remaining fields are for requests without an ID: see "Retries" in [Service.Submit].
	// [Service.Locate] also uses HarmlessPlans.

	// Erases reports whether a second job of the spec would destroy the work of the first. Default:
	// false.
	Erases func(spec S) bool
	// HarmlessPlans are the kinds of plans, such as a backup's, that do not count as a later change
	// of a host, and are safe to repeat. Default: none.
	HarmlessPlans []string
	// IsTooLateToJoin reports whether a run has started an effect that must follow the request,
	// such as a reboot. If it is set, Submit also rejects a request that would take credit for
	// the work of an abandoned job. Default: false.
	IsTooLateToJoin func(run journal.Status) bool
}

// Kind is a type of job that a [Service] can run. Create a Kind with [Define], and pass it to
// [New].
type Kind struct {
	name            string
	resolve         func(ctx context.Context, req submitRequest) (scheduler.Job, error)
	build           func(id string, j scheduler.Job) (*scheduler.Rollout, error)
	cleanUp         func(context.Context, *Service) error
	newID           func() string
	checkCanExecute func(j scheduler.Job) error
	describeHosts   func(ctx context.Context, s Status, detail Detail) []HostStatus
	advise          func(ctx context.Context, s Status, detail Detail) []Advice
	jobsToPause     func(ctx context.Context, jobs *Service, j scheduler.Job) (map[string]string, error)
	image           func(spec json.RawMessage) string
	options         func() []lifecycle.Option
	journal         journal.Journal
	needsJournal    bool

	restartsFailedHosts bool

	erases          func(spec json.RawMessage) bool
	harmlessPlans   []string
	isTooLateToJoin func(run journal.Status) bool
}

// Define returns the Kind for a definition. A panic in one of the definition's functions becomes an
// error.
//
// Define supports custom job kinds, which are unstable: see docs/limits.md#compatibility.
func Define[S Spec, F any](d Definition[S, F]) Kind {
	var zero S
	k := Kind{
		name:            zero.JobKind(),
		cleanUp:         d.CleanUp,
		newID:           d.NewID,
		options:         d.Options,
		journal:         d.Journal,
		needsJournal:    d.NeedsJournal,
		erases:          d.callErases,
		harmlessPlans:   d.HarmlessPlans,
		jobsToPause:     d.callJobsToPause,
		resolve:         d.callResolve,
		build:           d.callRollout,
		checkCanExecute: d.callCheckCanExecute,
		describeHosts:   d.callDescribeHosts,
		advise:          d.callAdvise,
		image:           d.callImage,

		restartsFailedHosts: d.RestartsFailedHosts,
	}
	if d.IsTooLateToJoin != nil {
		k.isTooLateToJoin = func(run journal.Status) bool { return isTrueOrPanics(d.IsTooLateToJoin, run) }
	}
	return k
}

// The call methods adapt the definition's functions to the stored JSON, and recover from panics.

func (d Definition[S, F]) callResolve(ctx context.Context, req submitRequest) (j scheduler.Job, err error) {
	err = guard.Call("Resolve", func() error {
		j, err = d.resolveSpec(ctx, req)
		return err
	})
	return j, err
}

func (d Definition[S, F]) callRollout(id string, j scheduler.Job) (r *scheduler.Rollout, err error) {
	err = guard.Call("Rollout", func() error {
		r, err = d.buildRollout(id, j)
		return err
	})
	return r, err
}

func (d Definition[S, F]) callCheckCanExecute(j scheduler.Job) error {
	spec, facts, err := decodeJob[S, F](j)
	if err != nil {
		return fmt.Errorf("%w; upgrade this program, or cancel the job", err)
	}
	if d.CheckCanExecute == nil {
		return nil
	}
	return guard.Call("CheckCanExecute", func() error { return d.CheckCanExecute(spec, facts) })
}

// callDescribeHosts returns s.Hosts if the job cannot be decoded or the kind panics.
func (d Definition[S, F]) callDescribeHosts(ctx context.Context, s Status, detail Detail) []HostStatus {
	if spec, facts, err := decodeJob[S, F](s.recordedJob()); err == nil && d.DescribeHosts != nil {
		_ = guard.Call("DescribeHosts", func() error {
			s.Hosts = d.DescribeHosts(ctx, s, detail, spec, facts)
			return nil
		})
	}
	return s.Hosts
}

// callAdvise returns the service's own advice if the job cannot be decoded or the kind panics.
func (d Definition[S, F]) callAdvise(ctx context.Context, s Status, detail Detail) []Advice {
	spec, facts, err := decodeJob[S, F](s.recordedJob())
	if err != nil {
		return s.Advice
	}

	advise := d.Advise
	if detail == WithOverview {
		advise = d.AdviseOverview
	}
	if advise != nil {
		_ = guard.Call("Advise", func() error {
			s.Advice = advise(ctx, s, spec, facts)
			return nil
		})
	}
	return s.Advice
}

// callImage returns "" if the spec cannot be decoded or the kind panics.
func (d Definition[S, F]) callImage(text json.RawMessage) (image string) {
	spec, err := decodeStrictJSON[S](text)
	if err != nil {
		return ""
	}

	if d.Image != nil {
		_ = guard.Call("Image", func() error {
			image = d.Image(spec)
			return nil
		})
	}
	return image
}

func (d Definition[S, F]) callErases(text json.RawMessage) bool {
	spec, err := decodeStrictJSON[S](text)
	return err == nil && d.Erases != nil && isTrueOrPanics(d.Erases, spec)
}

func (d Definition[S, F]) callJobsToPause(
	ctx context.Context, jobs *Service, j scheduler.Job,
) (reasons map[string]string, err error) {
	if d.JobsToPause == nil {
		return nil, nil
	}
	spec, facts, err := decodeJob[S, F](j)
	if err != nil {
		return nil, err
	}

	err = guard.Call("JobsToPause", func() (err error) {
		reasons, err = d.JobsToPause(ctx, jobs, spec, facts)
		return err
	})
	return reasons, err
}

// isTrueOrPanics calls a predicate for which true is the safe result, and treats a panic as true.
func isTrueOrPanics[T any](predicate func(T) bool, subject T) (result bool) {
	panicked := guard.Call("the kind", func() error { result = predicate(subject); return nil })
	return result || panicked != nil
}

// readFacts returns the facts of a new job, or of the job that the request replaces.
func (d Definition[S, F]) readFacts(ctx context.Context, spec *S, req submitRequest) (facts F, err error) {
	old := req.replaces
	hasBegun := func(h HostStatus) bool { return h.Attempts > 0 }
	switch {
	case old != nil && d.Update != nil:
		if facts, err = decodeStrictJSON[F](old.Facts); err != nil {
			return facts, err
		}
		if req.previewer != nil && d.PreviewUpdate != nil {
			req.previewer.prediction, err = d.PreviewUpdate(ctx, *old, spec, facts)
			return facts, err
		}
		return d.Update(ctx, *old, spec, facts)
	case old != nil && slices.ContainsFunc(old.Hosts, hasBegun):
		return facts, lifecycle.Precondition.Errorf("cannot change job %s: it has started; submit a new one", old.ID)
	case req.previewer != nil && d.Preview != nil:
		facts, req.previewer.prediction, err = d.Preview(ctx, spec, req.previewer.newPlanReporter(ctx))
		return facts, err
	case d.Resolve != nil:
		return d.Resolve(ctx, spec)
	}
	return facts, nil
}

func (d Definition[S, F]) resolveSpec(ctx context.Context, req submitRequest) (j scheduler.Job, err error) {
	spec, err := decodeStrictJSON[S](req.spec)
	if err != nil {
		return j, err
	}
	facts, err := d.readFacts(ctx, &spec, req)
	if err != nil {
		return j, err
	}

	j.Kind = spec.JobKind()
	if d.Operation != nil {
		j.Operation = d.Operation(spec)
	}
	j.Args, err = encodeJSON(spec)
	if err != nil {
		return j, err
	}
	j.Facts, err = encodeJSON(facts)
	return j, err
}

func (d Definition[S, F]) buildRollout(id string, j scheduler.Job) (*scheduler.Rollout, error) {
	if d.Rollout == nil {
		return nil, lifecycle.Invalid.Errorf("the kind %q has no Rollout function; set it", j.Kind)
	}

	// Decode leniently, so that a job with unknown fields can still be canceled. checkCanExecute
	// keeps such a job from running.
	spec, specErr := decodeJSON[S](json.NewDecoder(bytes.NewReader(j.Args)))
	facts, factsErr := decodeJSON[F](json.NewDecoder(bytes.NewReader(j.Facts)))
	if err := cmp.Or(specErr, factsErr); err != nil {
		return nil, err
	}

	j.DefersClaimedHosts = d.DefersClaimedHosts != nil && d.DefersClaimedHosts(spec)
	r, err := d.Rollout(id, spec, facts)
	switch {
	case err != nil:
		return nil, err
	case r == nil || r.Plan == nil || r.Planner == nil:
		return nil, lifecycle.Invalid.Errorf("the kind %q made no rollout, or one without Plan or Planner", j.Kind)
	case (r.Reserve == nil) != (r.Unreserve == nil):
		return nil, lifecycle.Invalid.Errorf("the kind %q must set both Reserve and Unreserve, or neither", j.Kind)
	case r.ReadOnly, j.DefersClaimedHosts:
		j.Claims = nil
	case d.Claims != nil:
		j.Claims = d.Claims(spec, facts)
	default:
		j.Claims = withoutJobPhases(r.Hosts)
	}
	j.IgnoresOpenRuns = d.IgnoresOpenRuns != nil && d.IgnoresOpenRuns(spec)
	return &scheduler.Rollout{Rollout: *r, ID: id, Job: j}, nil
}

func decodeJob[S Spec, F any](j scheduler.Job) (spec S, facts F, err error) {
	spec, err = decodeStrictJSON[S](j.Args)
	if err != nil {
		return spec, facts, err
	}
	facts, err = decodeStrictJSON[F](j.Facts)
	return spec, facts, err
}

// SpecOf returns the spec of a job. A job of another kind is [lifecycle.NotFound].
func SpecOf[S Spec](s Status) (S, error) {
	var zero S
	if s.Kind != zero.JobKind() || s.Spec == nil {
		return zero, lifecycle.NotFound.Errorf("there is no %s job %s", zero.JobKind(), s.ID)
	}
	return decodeStrictJSON[S](s.Spec)
}

func encodeJSON(v any) (json.RawMessage, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the request cannot be stored as JSON: %w", err)
	}
	return text, nil
}

// decodeStrictJSON rejects unknown fields: a program must not run a job whose options it would
// ignore.
func decodeStrictJSON[T any](text json.RawMessage) (v T, err error) {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	return decodeJSON[T](d)
}

func decodeJSON[T any](d *json.Decoder) (v T, err error) {
	d.UseNumber() // the version 1.10 must not become 1.1
	if err := d.Decode(&v); err != nil {
		return v, lifecycle.Invalid.Errorf("this program cannot read the request: %w", err)
	}
	return v, nil
}
