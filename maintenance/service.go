package maintenance

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// JobKind is the kind of this package's jobs.
const JobKind = "maintenance"

// Service keeps maintenance sessions. Set the fields before the first call; the methods are safe for concurrent use.
type Service struct {
	Site *ncn.Site
	// Jobs drives the sessions. Its Make must return [Service.Make] for jobs of the kind [JobKind].
	Jobs *rollout.Jobs
	// Plugins are the actions that a session can name.
	Plugins map[string]Plugin
	// Workflows are those that a session can name besides "default".
	Workflows map[string]Workflow
	// Width is the number of hosts that are maintained at once. Hosts that others took out of service count too. Default: 1.
	Width int
	// Source fetches downloads into a folder of the session, in Folder. The folder is removed at the first Create or Delete after the
	// session is deleted and has ended. Processes that serve the same journal must share Folder. Default: downloads are refused.
	Source Source
	Folder string
	// ArchivePlugins lets a session bring plug-ins that are not in Plugins: executable files of that name in a download that ends in
	// .tar.gz and is pinned by its SHA-256. Everyone who may create sessions can then run programs on the controller, as [Program] does.
	ArchivePlugins bool
}

// Workflow is how hosts are maintained: by the plan of a verb. The host's actions follow the verb's step "may-go-down", or come first
// where there is no such step. For [ncn.OpDrain], which returns no host to service, [ncn.Maintain] runs.
type Workflow struct {
	Spec    ncn.Spec
	Options []ncn.Option
}

const defaultWorkflow = "default"

// job is what the journal keeps of a session.
type job struct {
	ID      string  `json:"id"`
	Session Session `json:"session"`
}

func read(j rollout.Job) (m job, err error) {
	if j.Kind != JobKind {
		return m, lifecycle.Errorf(lifecycle.NotFound, "", "", "the job is a %q, not a maintenance session", j.Kind)
	}
	if err := decoder(j.Args).Decode(&m); err != nil {
		return m, lifecycle.Errorf(lifecycle.Internal, "", "", "the record of the session is damaged: %w", err)
	}
	return m, nil
}

// Create makes a session durable, and returns its ID. A session that makes no sense is [lifecycle.Invalid], an unknown host
// [lifecycle.NotFound]. While another session has one of the hosts at the same time, the error is a [lifecycle.Conflict] with a
// [lifecycle.LockedError] that names that session. The options are those of [rollout.Jobs.Create].
func (s *Service) Create(ctx context.Context, m Session, opts ...lifecycle.Option) (string, error) {
	const op = "maintenance.Create"
	if err := s.checkSession(ctx, &m); err != nil {
		return "", lifecycle.Wrap(err, op, "")
	}
	release, err := s.Jobs.Lock(ctx, "maintenance-creation")
	if err != nil {
		return "", lifecycle.Wrap(err, op, "")
	}
	defer release()
	if err := s.exclusive(ctx, m); err != nil {
		return "", lifecycle.Wrap(err, op, "")
	}
	_ = s.tidy(ctx) // Delete reports what cannot be removed
	args, err := json.Marshal(job{newID(), m})
	if err != nil {
		return "", lifecycle.Errorf(lifecycle.Invalid, op, "", "the session cannot be written as JSON: %w", err)
	}
	id, err := s.Jobs.Create(ctx, rollout.Job{Kind: JobKind, Args: args}, opts...)
	return id, lifecycle.Wrap(err, op, "")
}

// Check returns the error with which [Service.Create] would refuse the session, for example before a user is asked to confirm it.
func (s *Service) Check(ctx context.Context, m Session) error {
	err := s.checkSession(ctx, &m)
	if err == nil {
		err = s.exclusive(ctx, m)
	}
	return lifecycle.Wrap(err, "maintenance.Check", "")
}

// exclusive refuses a session that has a host at the same time as another unfinished session. Else a client that repeats a request
// after a lost answer would have the hosts maintained twice.
func (s *Service) exclusive(ctx context.Context, m Session) error {
	now := time.Now()
	begins := func(m Session) time.Time {
		if m.At.Before(now) {
			return now
		}
		return m.At.Time
	}
	var host string
	others, err := s.Jobs.List(ctx, func(j rollout.Status) bool {
		other, err := read(j.Job)
		if err != nil || j.State != lifecycle.Open || j.Hosts.Canceled != "" || !begins(other.Session).Equal(begins(m)) {
			return false
		}
		i := slices.IndexFunc(j.Hosts.Hosts, func(h rollout.HostState) bool { return h.Outcome == "" && slices.Contains(m.Hosts, h.Host) })
		if i >= 0 && host == "" {
			host = j.Hosts.Hosts[i].Host
		}
		return i >= 0
	})
	if len(others) > 0 {
		held := &lifecycle.LockedError{Resource: host, Run: others[0].Run, Owner: others[0].Actor}
		return lifecycle.Errorf(lifecycle.Conflict, "", "", "%w: wait for that session to end, or delete it", held)
	}
	if lifecycle.KindOf(err).Temporary() {
		return err
	}
	return nil // sessions with damaged records are ignored
}

// newID returns a random UUID.
func newID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

var sessionID = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

func isID(s string) bool { return sessionID.MatchString(s) }

// List returns the IDs of all sessions that were not deleted, oldest first.
func (s *Service) List(ctx context.Context) ([]string, error) {
	all, err := s.Jobs.List(ctx, func(j rollout.Status) bool { return j.Job.Kind == JobKind })
	ids := make([]string, len(all))
	for i := range all {
		ids[i] = all[i].Run
	}
	return ids, lifecycle.Wrap(err, "maintenance.List", "")
}

// Get returns the state of a session, in Fenix's words: MAINTENANCE before the first host, START_MAINTENANCE while hosts are
// maintained, MAINTENANCE_COMPLETE during the post actions, and in the end MAINTENANCE_DONE or MAINTENANCE_FAILED.
func (s *Service) Get(ctx context.Context, id string) (state string, err error) {
	status, _, err := s.get(ctx, id)
	if err != nil {
		return "", lifecycle.Wrap(err, "maintenance.Get", "")
	}
	return stateOf(status), nil
}

func (s *Service) get(ctx context.Context, id string) (rollout.Status, job, error) {
	if !isID(id) {
		return rollout.Status{}, job{}, lifecycle.Errorf(lifecycle.NotFound, "", "", "there is no session %.60q", id)
	}
	status, err := s.Jobs.Get(ctx, id)
	if err != nil {
		return status, job{}, err
	}
	m, err := read(status.Job)
	return status, m, err
}

const (
	stateWaiting  = "MAINTENANCE"
	stateStarted  = "START_MAINTENANCE"
	stateComplete = "MAINTENANCE_COMPLETE"
	stateDone     = "MAINTENANCE_DONE"
	stateFailed   = "MAINTENANCE_FAILED"
)

func stateOf(s rollout.Status) string {
	switch s.State {
	case lifecycle.Open:
	case lifecycle.Done:
		return stateDone
	default:
		return stateFailed
	}
	begun := func(kind string) bool {
		return slices.ContainsFunc(s.Hosts.Hosts, func(h rollout.HostState) bool { return h.Group == kind && h.Attempts > 0 })
	}
	switch {
	case begun(Post):
		return stateComplete
	case begun(Host):
		return stateStarted
	}
	return stateWaiting
}

// Continue reopens a session that failed or was canceled: it goes on at the step that failed. A session that runs, or waits for its
// time, is [lifecycle.Conflict], and so is one with a host that another session has. One that is done is [lifecycle.Precondition].
func (s *Service) Continue(ctx context.Context, id string) error {
	const op = "maintenance.Continue"
	status, m, err := s.ended(ctx, id)
	if err == nil {
		err = s.exclusive(ctx, left(m.Session, status))
	}
	if err == nil {
		err = s.Jobs.Retry(ctx, id)
	}
	return lifecycle.Wrap(err, op, "")
}

// ended refuses a session that has not ended.
func (s *Service) ended(ctx context.Context, id string) (rollout.Status, job, error) {
	status, m, err := s.get(ctx, id)
	if err == nil && status.State == lifecycle.Open {
		err = lifecycle.Errorf(lifecycle.Conflict, "", "", "session %s has not ended: wait for its end, or delete it and create another", id)
	}
	return status, m, err
}

// left returns a session without the hosts that are done.
func left(m Session, status rollout.Status) Session {
	m.Hosts = slices.DeleteFunc(slices.Clone(m.Hosts), func(name string) bool {
		return slices.ContainsFunc(status.Hosts.Hosts, func(h rollout.HostState) bool { return h.Host == name && h.Outcome == lifecycle.OutcomeDone })
	})
	return m
}

// Update changes a session that failed or was canceled, and continues it. Once a host or action has begun, hosts that have
// begun must stay, and the workflow and the names of the actions are fixed; their metadata may change. The errors are those of
// [Service.Continue] and [Service.Create].
func (s *Service) Update(ctx context.Context, id string, change func(*Session) error) error {
	const op = "maintenance.Update"
	if _, _, err := s.ended(ctx, id); err != nil {
		return lifecycle.Wrap(err, op, "")
	}
	return lifecycle.Wrap(s.Jobs.Update(ctx, id, func(j *rollout.Job) error {
		status, was, err := s.get(ctx, id)
		if err != nil {
			return err
		}
		now, err := read(*j)
		if err != nil {
			return err
		}
		if err := change(&now.Session); err != nil {
			return err
		}
		if err := s.checkSession(ctx, &now.Session); err != nil {
			return err
		}
		if err := s.exclusive(ctx, left(now.Session, status)); err != nil {
			return err
		}
		begun := slices.ContainsFunc(status.Hosts.Hosts, func(h rollout.HostState) bool { return h.Attempts > 0 })
		if begun && !sameSteps(was.Session, now.Session) {
			return lifecycle.Errorf(lifecycle.Precondition, "", "", "session %s has begun: its workflow, downloads and actions stay, only their metadata can "+
				"change; delete the session, and create another", id)
		}
		j.Args, err = json.Marshal(now)
		return err
	}), op, "")
}

// sameSteps reports whether two sessions do the same, but for metadata.
func sameSteps(a, b Session) bool {
	same := func(x, y Action) bool { return x.Plugin == y.Plugin }
	for _, kind := range []string{Pre, Host, Post} {
		if !slices.EqualFunc(a.actions(kind), b.actions(kind), same) {
			return false
		}
	}
	return a.Workflow == b.Workflow && slices.Equal(a.Download, b.Download)
}

// Delete cancels a session at its next safe point, uncordons the hosts that are back, and forgets it. Its records stay in the journal.
func (s *Service) Delete(ctx context.Context, id, actor, because string) error {
	const op = "maintenance.Delete"
	if _, _, err := s.get(ctx, id); err != nil {
		return lifecycle.Wrap(err, op, "")
	}
	if err := s.Jobs.Delete(ctx, id, actor, because); err != nil {
		return lifecycle.Wrap(err, op, "")
	}
	return lifecycle.Wrap(s.tidy(ctx), op, "")
}

// Detail is all that is known of a session.
type Detail struct {
	ID      string  `json:"session_id"`
	State   string  `json:"state"`
	Message string  `json:"message,omitempty"` // how it ended, or what it waits for
	Session Session `json:"session"`
	Parts   []Part  `json:"parts"`
}

// Part is what happens on one host, or the pre or post actions.
type Part struct {
	Type    string                 `json:"type"` // [Pre], [Host] or [Post]
	Host    string                 `json:"host,omitempty"`
	Outcome lifecycle.Outcome      `json:"outcome,omitempty"` // empty until it ended
	Message string                 `json:"message,omitempty"`
	Steps   []lifecycle.StepStatus `json:"steps,omitempty"` // none before it begins
}

// Detail returns the steps of a session, those that are done and those that are left.
func (s *Service) Detail(ctx context.Context, id string) (Detail, error) {
	const op = "maintenance.Detail"
	status, m, err := s.get(ctx, id)
	if err != nil {
		return Detail{}, lifecycle.Wrap(err, op, "")
	}
	d := Detail{ID: id, State: stateOf(status), Message: status.Message, Session: m.Session}
	d.Session.Download = slices.Clone(m.Session.Download)
	for i, text := range d.Session.Download {
		if u, err := url.Parse(text); err == nil && u.RawQuery != "" {
			u.RawQuery = "hidden" // it may sign the request
			d.Session.Download[i] = u.String()
		}
	}
	if status.State == lifecycle.Open {
		d.Message = s.Jobs.WaitsFor(ctx, status)
	}
	for _, h := range status.Hosts.Hosts {
		p := Part{Type: h.Group, Outcome: h.Outcome, Message: h.Message}
		if h.Group == Host {
			p.Host = h.Host
		}
		if h.Attempts > 0 {
			run, err := lifecycle.StatusOf(ctx, s.Jobs.Journal, rollout.RunID(id, h.Host))
			if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound { // it may have been refused before its first record
				return d, lifecycle.Wrap(err, op, h.Host)
			}
			p.Steps = run.Steps
			if run.Steps == nil && h.Outcome == "" {
				p.Message = "is being planned, or waits until another run leaves the host"
			}
		}
		d.Parts = append(d.Parts, p)
	}
	return d, nil
}
