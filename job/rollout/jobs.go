package rollout

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// Jobs manages rollouts that outlive the program that created them. [Jobs.Create] makes a job durable. Any process that calls
// [Jobs.Serve] on the same journal drives the job: the process that created the job at once, others within Poll. Methods of Jobs
// are safe for concurrent use.
type Jobs struct {
	// Journal keeps the jobs.
	Journal lifecycle.Journal
	// Make makes the rollout of a job. The rollout's Hosts, Policy and Target are stored when the job is created. Its functions
	// are used by each process that drives the job. Make returns [lifecycle.NotFound] for an unknown kind, which another process
	// may know. A job of an unknown kind can be canceled and deleted, unless one of its runs is unfinished.
	Make func(ctx context.Context, job Job) (*Rollout, error)
	// Options apply to every run: observers, the actor, a way to stop.
	Options []lifecycle.Option
	// Poll is the polling interval of Serve and Watch. Default: [DefaultPoll].
	Poll time.Duration
	// Keep is the time for which Serve keeps the records of ended runs. Default: for ever.
	Keep time.Duration

	once sync.Once
	wake chan struct{}
}

// woken returns the channel that wakes Serve when this process has created or reopened a job.
func (j *Jobs) woken() chan struct{} {
	j.once.Do(func() { j.wake = make(chan struct{}, 1) })
	return j.wake
}

func (j *Jobs) wakeServe() {
	select {
	case j.woken() <- struct{}{}:
	default:
	}
}

// Create makes a job durable, and returns its ID. While another unfinished job has the same Target, the error is a
// [lifecycle.Conflict] with a [lifecycle.LockedError] that names that job. When both an ID and an error are returned, the job may exist:
// check with [Jobs.Get]. The options apply to the record of the creation, such as [lifecycle.WithActor].
func (j *Jobs) Create(ctx context.Context, job Job, opts ...lifecycle.Option) (string, error) {
	const op = "rollout.Jobs.Create"
	r, err := j.make(ctx, job)
	if err != nil {
		return "", lifecycle.Wrap(err, op, "")
	}
	d := r.driver(append(j.options(), opts...))
	if err := d.begin(ctx); err != nil {
		if lifecycle.StateOf(err) == lifecycle.Open {
			return r.ID, lifecycle.Wrap(err, op, "")
		}
		return "", lifecycle.Wrap(err, op, "")
	}
	defer j.wakeServe()
	return r.ID, lifecycle.Wrap(d.release(ctx), op, "")
}

// Lock makes other callers of Lock with the same name wait until release is called, also in other processes that use the journal.
// While a program holds the lock, it can check that no job has a host, and create a job with that host. The name must not be the
// name of a host or the Target of a job. A lock that cannot be released ends with this process.
func (j *Jobs) Lock(ctx context.Context, name string) (release func(), err error) {
	var lease lifecycle.Lease
	var refused error
	err = lifecycle.Wait(ctx, "the lock "+name, 50*time.Millisecond, 2*time.Minute, func(ctx context.Context) (bool, string, error) {
		var held *lifecycle.LockedError
		lease, refused = j.Journal.Acquire(ctx, name, name, lifecycle.NewConfig(j.Options...).Owner)
		if errors.As(refused, &held) {
			return false, held.Error(), nil
		}
		return true, "", nil
	})
	if err = cmp.Or(err, refused); err != nil {
		return nil, lifecycle.Wrap(err, "rollout.Jobs.Lock", "")
	}
	// An error of Release must not make a job look as if it had not been created.
	return sync.OnceFunc(func() { _ = j.Journal.Release(context.WithoutCancel(ctx), lease) }), nil
}

func (j *Jobs) make(ctx context.Context, job Job) (*Rollout, error) {
	if j.Make == nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "Jobs.Make is nil: set the function that makes a rollout of a job")
	}
	var r *Rollout
	err := guard.Call("Make", func() (err error) {
		r, err = j.Make(ctx, job)
		return err
	})
	if err == nil && (r == nil || r.Plan == nil) {
		err = lifecycle.Errorf(lifecycle.Invalid, "", "", "Jobs.Make returned no rollout, or one without Plan, for the kind %q", job.Kind)
	}
	if err == nil {
		r.Job = job
	}
	return r, err
}

func (j *Jobs) options() []lifecycle.Option {
	return append([]lifecycle.Option{lifecycle.WithJournal(j.Journal)}, j.Options...)
}

// Get returns the state of a job. The steps are the hosts; [lifecycle.StatusOf] with [RunID] shows the steps of one host. A job
// that was deleted is [lifecycle.NotFound].
func (j *Jobs) Get(ctx context.Context, id string) (Status, error) {
	s, err := j.get(ctx, id)
	return s, lifecycle.Wrap(err, "rollout.Jobs.Get", "")
}

// WaitsFor says why an unfinished job starts no further host: a later time, a pause, hosts that are out. WaitsFor returns "" when
// only running hosts are the reason. WaitsFor waits at most 5 seconds for the answer of [Rollout.Out].
func (j *Jobs) WaitsFor(ctx context.Context, s Status) string {
	if s.State != lifecycle.Open {
		return ""
	}
	if s.Hosts.Canceled != "" {
		return "canceled " + s.Hosts.Canceled + ": ends at the next safe point"
	}
	var why []string
	r, err := j.make(ctx, s.Job)
	if err != nil {
		r, why = &Rollout{}, []string{"only another program can drive the job: " + err.Error()}
	}
	r.ID = s.Run
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, b := range r.Blocks(ctx, s, lifecycle.NewConfig(j.Options...).Now()) {
		if b.Rule != "width" && b.Rule != "serial" {
			why = append(why, b.String())
		}
	}
	return strings.Join(why, "; ")
}

func (j *Jobs) get(ctx context.Context, id string) (Status, error) {
	s, asked, err := load(ctx, j.Journal, id)
	if err != nil || s.State == lifecycle.Open {
		return s, err
	}
	return s, notDeleted(id, asked)
}

// List returns the jobs for which match returns true, oldest first; nil matches all. Jobs that cannot be read are left out, and
// named in the error.
func (j *Jobs) List(ctx context.Context, match func(Status) bool) ([]Status, error) {
	all, damaged, err := j.list(ctx, false, match)
	return all, lifecycle.Wrap(cmp.Or(err, damaged), "rollout.Jobs.List", "")
}

func (j *Jobs) list(ctx context.Context, onlyOpen bool, match func(Status) bool) (all []Status, damaged, err error) {
	heads, err := j.Journal.Find(ctx, lifecycle.Query{Kind: lifecycle.JobKindPrefix, Open: onlyOpen})
	if err != nil {
		return nil, nil, err
	}
	for _, h := range slices.Backward(heads) {
		s, err := j.get(ctx, h.Run)
		switch {
		case errors.Is(err, lifecycle.NotFound): // deleted or pruned
		case err != nil:
			damaged = errors.Join(damaged, err)
		case match == nil || match(s):
			all = append(all, s)
		}
	}
	return all, damaged, nil
}

// Watch calls f with the job's status now and after each new record, until the job has ended or f returns an error. Requests,
// such as a pause, do not call f.
func (j *Jobs) Watch(ctx context.Context, id string, f func(Status) error) error {
	var last Status
	return lifecycle.Wrap(j.every(ctx, nil, func() (done bool, err error) {
		s, err := j.get(ctx, id)
		if err != nil {
			if lifecycle.KindOf(err).Temporary() {
				err = nil
			}
			return false, err
		}
		if !s.Last.Equal(last.Last) || s.State != last.State {
			err = f(s)
		}
		last = s
		return s.State != lifecycle.Open, err
	}), "rollout.Jobs.Watch", "")
}

// every calls f now, at each wake and every Poll, until f is done or fails, or ctx ends.
func (j *Jobs) every(ctx context.Context, wake <-chan struct{}, f func() (done bool, err error)) error {
	ticker := time.NewTicker(orDefault(j.Poll, DefaultPoll))
	defer ticker.Stop()
	for {
		if done, err := f(); done || err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-wake:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Control returns a [Control] that pauses, resumes and cancels a job, and holds and skips its hosts.
func (j *Jobs) Control(id, actor string) Control {
	return Control{Rollout: id, Journal: j.Journal, Actor: actor, Now: lifecycle.NewConfig(j.Options...).Now}
}

// Update changes the arguments and labels of a job that no process drives, and calls [Jobs.Make] again. Hosts that have begun
// must stay in the job. A job that a process drives, even while paused, is a [lifecycle.Conflict]: stop that process first. A job
// that has ended without being done is changed and then reopened, as by [Jobs.Retry].
func (j *Jobs) Update(ctx context.Context, id string, change func(*Job) error) error {
	return lifecycle.Wrap(j.update(ctx, id, change), "rollout.Jobs.Update", "")
}

func (j *Jobs) update(ctx context.Context, id string, change func(*Job) error) error {
	may := func(was Status) error {
		if was.State == lifecycle.Done {
			return lifecycle.Errorf(lifecycle.Precondition, "", "", "job %s is done: make a new one", id)
		}
		return nil
	}
	return j.hold(ctx, id, may, func(d *driver, was Status) error {
		job := was.Job
		if err := change(&job); err != nil {
			return err
		}
		r, err := j.make(ctx, job)
		if err != nil {
			return err
		}
		a, err := r.args()
		if err != nil {
			return err
		}
		for _, h := range a.Hosts {
			if err := lifecycle.CheckRunID(RunID(id, h)); err != nil {
				return err
			}
		}
		now := a.state()
		index := now.index()
		for _, h := range was.Hosts.Hosts {
			if _, stays := index[h.Host]; !stays && h.Attempts > 0 {
				return lifecycle.Errorf(lifecycle.Precondition, "", "", "%s has begun, and must stay in job %s", h.Host, id)
			}
		}
		plan, err := a.plan(id, was.Target)
		if err != nil {
			return err
		}
		if err := d.write(ctx, lifecycle.Record{Type: lifecycle.RecordPlan, Plan: plan}); err != nil || was.State == lifecycle.Open {
			return err
		}
		return d.reopen(ctx)
	})
}

// Retry reopens a job that has ended without being done. The failed hosts continue at the step that failed, and the remaining
// hosts follow. Steps that are done are not repeated, unless they are Temporary: see [lifecycle.Retry].
func (j *Jobs) Retry(ctx context.Context, id string) error {
	may := func(was Status) error {
		if was.State == lifecycle.Open || was.State == lifecycle.Done {
			return lifecycle.Errorf(lifecycle.Precondition, "", "", "job %s is %s: there is nothing to retry", id, was.State)
		}
		return nil
	}
	return lifecycle.Wrap(j.hold(ctx, id, may, func(d *driver, _ Status) error { return d.reopen(ctx) }), "rollout.Jobs.Retry", "")
}

// reopen reopens a rollout that has ended. Older requests to cancel are then ignored.
func (d *driver) reopen(ctx context.Context) error {
	asked, err := lifecycle.Signals(ctx, d.Journal, d.rollout.ID)
	if err == nil {
		err = notDeleted(d.rollout.ID, asked)
	}
	if err != nil {
		return err
	}
	return d.write(ctx, lifecycle.Record{Type: lifecycle.RecordRetry, Asked: len(asked)})
}

// hold takes the job's lease, and calls f if may returns no error.
func (j *Jobs) hold(ctx context.Context, id string, may func(Status) error, f func(d *driver, was Status) error) error {
	was, err := j.get(ctx, id)
	if err == nil {
		err = may(was)
	}
	if err != nil {
		return err
	}
	defer j.wakeServe()
	d := (&Rollout{ID: id}).driver(j.options())
	// The process that ended the job may not have released it yet.
	err = lifecycle.Wait(ctx, "the process that drove job "+id, time.Second, 10*time.Second, func(ctx context.Context) (bool, string, error) {
		var held *lifecycle.LockedError
		d.lease, err = d.Journal.Acquire(ctx, was.Target, id, d.Owner)
		if was.State != lifecycle.Open && errors.As(err, &held) && held.Run == id {
			return false, held.Error(), nil
		}
		return err == nil, "", err
	})
	if err != nil {
		return err
	}
	if was, err = j.get(ctx, id); err == nil { // another process may have driven the job in the meantime
		err = may(was)
	}
	if err == nil {
		err = guard.Call("the change", func() error { return f(d, was) })
	}
	return errors.Join(err, d.release(ctx))
}

// Rerun makes a new job of the same kind, with the same arguments and labels, and returns its ID.
func (j *Jobs) Rerun(ctx context.Context, id string) (string, error) {
	was, err := j.get(ctx, id)
	if err != nil {
		return "", lifecycle.Wrap(err, "rollout.Jobs.Rerun", "")
	}
	return j.Create(ctx, was.Job)
}

// Delete cancels a job at its next safe point, and hides it once it has ended. The job's records stay.
func (j *Jobs) Delete(ctx context.Context, id, actor, because string) error {
	const op = "rollout.Jobs.Delete"
	if _, err := j.get(ctx, id); err != nil {
		return lifecycle.Wrap(err, op, "")
	}
	now := lifecycle.NewConfig(j.Options...).Now().UTC()
	return lifecycle.Wrap(j.Journal.Signal(ctx, id,
		lifecycle.Request{Action: ActionForget, Actor: actor, Because: because, Time: now}), op, "")
}

// Run drives a job in this process until the job has ended, and returns what [Rollout.Run] returns. While another process
// drives the job, the error is a [lifecycle.Conflict] with a [lifecycle.LockedError].
func (j *Jobs) Run(ctx context.Context, id string) error {
	job, err := j.get(ctx, id)
	if err == nil {
		err = j.run(ctx, job)
	}
	return lifecycle.Wrap(err, "rollout.Jobs.Run", "")
}

func (j *Jobs) run(ctx context.Context, job Status) error {
	r, err := j.make(ctx, job.Job)
	if err != nil && job.Hosts.Canceled != "" {
		r, err = j.unmade(ctx, job, err)
	}
	if err != nil {
		return err
	}
	r.ID = job.Run
	return r.Run(ctx, j.options()...)
}

// unmade returns the rollout of a canceled job that Make cannot make, for the reason why: its end needs none of its functions. While
// runs of the job are unfinished, the error names them, and has the kind of why.
func (j *Jobs) unmade(ctx context.Context, job Status, why error) (*Rollout, error) {
	var begun list
	for _, h := range job.Hosts.Hosts {
		if !h.runs() {
			continue
		}
		run, err := lifecycle.StatusOf(ctx, j.Journal, RunID(job.Run, h.Host))
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return nil, err
		}
		if err == nil && run.State == lifecycle.Open {
			begun.add(h.Host)
		}
	}
	if begun.n > 0 {
		return nil, lifecycle.Errorf(lifecycle.KindOf(why), "", "", "job %s is canceled, but runs of it are unfinished: %s; to end them, start a program that "+
			"drives jobs of the kind %q: %w", job.Run, begun.String(), job.Job.Kind, why)
	}
	never := func(context.Context) (*lifecycle.Plan, error) { return nil, why }
	return &Rollout{Plan: func(ctx context.Context, _ string) (*lifecycle.Plan, error) { return never(ctx) }, Poll: j.Poll}, nil
}

// Serve drives every unfinished job that no other process drives, until ctx ends or the [lifecycle.WithStop] of Options is
// closed. Several processes can serve one journal: when one dies, another takes its jobs over. A job that cannot be driven is
// reported to the observers, and the other jobs go on.
func (j *Jobs) Serve(ctx context.Context) error {
	s := server{Jobs: j, config: lifecycle.NewConfig(j.options()...), mine: map[string]bool{}, told: map[string]string{}}
	s.observers = guard.NewObservers[lifecycle.Event](s.config.Observers)
	defer s.running.Wait()
	err := j.every(ctx, j.woken(), func() (stopped bool, err error) {
		select {
		case <-s.config.Stop:
			return true, nil
		default:
			return false, s.look(ctx)
		}
	})
	if ctx.Err() != nil {
		return nil
	}
	return lifecycle.Wrap(err, "rollout.Jobs.Serve", "")
}

// server is one call of [Jobs.Serve].
type server struct {
	*Jobs
	config    lifecycle.Config
	observers *guard.Observers[lifecycle.Event]
	running   sync.WaitGroup
	damage    string    // the last reported error
	pruned    time.Time // when the journal was pruned last

	mu   sync.Mutex
	mine map[string]bool   // jobs that this server drives
	told map[string]string // by job: why it cannot be driven here
}

// look starts driving open jobs.
func (s *server) look(ctx context.Context) error {
	open, damaged, err := s.list(ctx, true, func(j Status) bool { return j.State == lifecycle.Open })
	if ctx.Err() != nil { // every job would be reported as unreadable
		return ctx.Err()
	}
	if err != nil {
		if lifecycle.KindOf(err).Temporary() {
			return nil
		}
		s.mu.Lock()
		driving := len(s.mine) > 0
		s.mu.Unlock()
		if !driving {
			return err
		}
		damaged = errors.Join(damaged, err) // returning would wait for the running jobs before anybody sees the error
	}
	for _, job := range open {
		s.mu.Lock()
		if !s.mine[job.Run] {
			s.mine[job.Run] = true
			s.running.Go(func() { s.drive(ctx, job) })
		}
		s.mu.Unlock()
	}
	if damaged = errors.Join(damaged, s.prune(ctx)); damaged != nil && damaged.Error() != s.damage {
		s.damage = damaged.Error()
		s.tell(Status{}, damaged)
	}
	return nil
}

func (s *server) drive(ctx context.Context, job Status) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mine, job.Run)
	}()
	err := s.run(ctx, job)
	switch {
	case err == nil, ctx.Err() != nil, lifecycle.StateOf(err) != "", errors.As(err, new(*lifecycle.LockedError)):
	case s.isNews(job.Run, err):
		s.tell(job, err)
	}
}

// isNews reports whether the job could be driven before, or could not for another reason.
func (s *server) isNews(job string, err error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.told[job]
	s.told[job] = err.Error()
	return was != err.Error()
}

// tell reports a job that cannot be driven to the observers.
func (s *server) tell(job Status, err error) {
	s.observers.Tell(lifecycle.Event{Time: s.config.Now(), Type: lifecycle.EventWait, Run: job.Run, Target: job.Target,
		Detail: "this process cannot drive the job: " + err.Error()})
}

// pruneEvery is how often a journal is pruned, which reads all of it.
const pruneEvery = time.Hour

// prune removes old jobs and runs.
func (s *server) prune(ctx context.Context) error {
	now := s.config.Now()
	if s.Keep <= 0 || now.Sub(s.pruned) < pruneEvery && !s.pruned.After(now) {
		return nil
	}
	s.pruned = now
	_, err := lifecycle.Prune(ctx, s.Journal, now.Add(-s.Keep))
	return err
}
