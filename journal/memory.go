package journal

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// Memory is a [Journal] in memory, for tests and for runs that need not outlive the
// program. Records are encoded and decoded as in a [Dir]. Do not change the data that a returned
// record points to.
//
// Simulated processes can share a Memory, as real ones share a database: see [Memory.Process].
// Memory's own methods act as one more process.
//
// A Memory is safe for concurrent use. The zero Memory is ready for use.
type Memory struct {
	once sync.Once // initializes self
	self Process

	mu      sync.Mutex
	runs    map[string]*memRun
	targets map[string]memTarget
	hook    func(before bool, lease Lease, rec Record) error

	versions map[string]int64         // by run, and "" for the set of open runs; see Wait
	waiters  map[chan struct{}]string // the run that each call of Wait waits for
}

type memRun struct {
	target   string
	rev      int64
	records  []Record // each decoded from the line that a Dir would write
	requests []byte   // lines
}

// memTarget is a target and its owner. Only the last run of a target can be open.
type memTarget struct {
	owner *Process // nil if the target has no owner
	last  Lease
}

// Process simulates one process that uses a [Memory]: see [Memory.Process]. A Process is
// safe for concurrent use.
type Process struct {
	store *Memory
	owner string
	dead  bool // guarded by store.mu
}

var (
	_ Journal = (*Memory)(nil)
	_ Journal = (*Process)(nil)
)

// NewMemory returns an empty journal.
func NewMemory() *Memory { return &Memory{} }

// Process returns a new simulated process that uses the journal. owner is the default owner of
// its leases.
func (m *Memory) Process(owner string) *Process {
	return &Process{store: m, owner: owner}
}

// OnAppend makes every Append of every process call f twice, before and after the write. If f fails
// before the write, the record is not written. If f fails after the write, the record is stored,
// but Append returns f's error as [lifecycle.Unknown], as when a reply is lost. f may call methods
// of the journal and its processes; killing the process that appends simulates a crash at that
// point. nil removes the hook. f is not called for a [RecordWait]: the number of those records
// depends on timing, and no run reads them.
func (m *Memory) OnAppend(f func(before bool, lease Lease, rec Record) error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hook = f
}

// Kill simulates the death of the process: its locks are released immediately, and every later call
// of p fails with [lifecycle.Unavailable].
func (p *Process) Kill() {
	p.store.mu.Lock()
	defer p.store.mu.Unlock()
	p.dead = true
	p.dropLocks()
}

// ExpireLeases ends p's leases without killing p, as a long pause of the process would. The next
// Append of p fails with [lifecycle.Conflict].
func (p *Process) ExpireLeases() {
	p.store.mu.Lock()
	defer p.store.mu.Unlock()
	p.dropLocks()
}

func (p *Process) dropLocks() {
	for name, t := range p.store.targets {
		if t.owner == p {
			p.store.targets[name] = memTarget{last: t.last}
			p.store.wakeWaiters("")
		}
	}
}

// Acquire implements [Journal].
func (p *Process) Acquire(ctx context.Context, target, run, owner string) (Lease, error) {
	lease, err := p.acquireLease(ctx, target, run, cmp.Or(owner, p.owner))
	return lease, lifecycle.Wrap(err, contract.TargetNameIfValid(target))
}

func (p *Process) acquireLease(ctx context.Context, target, run, owner string) (Lease, error) {
	if err := contract.ValidateAcquireArgs(ctx, target, run, owner); err != nil {
		return Lease{}, err
	}

	m, err := p.lockStore()
	if err != nil {
		return Lease{}, err
	}
	defer m.mu.Unlock()

	t := m.targets[target]
	if t.owner != nil {
		return Lease{}, contract.LockedByOwnerError(target, t.last.Run, t.last.Owner)
	}
	if last := m.runs[t.last.Run]; last != nil && t.last.Run != run && !isFinished(last.records) {
		return Lease{}, contract.UnfinishedRunError(target, t.last.Run, t.last.Owner)
	}

	r := m.runs[run]
	if r == nil {
		r = &memRun{target: target}
		m.runs[run] = r
	}
	if r.target != target {
		return Lease{}, contract.TargetMismatchError(run, r.target, target)
	}

	lease := Lease{Target: target, Run: run, Owner: owner, Epoch: t.last.Epoch + 1}
	m.targets[target] = memTarget{owner: p, last: lease}
	return lease, nil
}

// lockStore locks the store for a call of p.
func (p *Process) lockStore() (*Memory, error) {
	m := p.store
	if m == nil {
		return nil, lifecycle.Invalid.Errorf("the process has no journal: get one from Memory.Process")
	}

	m.mu.Lock()
	if p.dead {
		m.mu.Unlock()
		return nil, lifecycle.Unavailable.Errorf("this process was killed: use another process")
	}

	if m.runs == nil {
		m.runs = make(map[string]*memRun)
		m.targets = make(map[string]memTarget)
		m.versions = make(map[string]int64)
		m.waiters = make(map[chan struct{}]string)
	}
	return m, nil
}

// Append implements [Journal].
func (p *Process) Append(ctx context.Context, lease Lease, rec Record) error {
	return lifecycle.Wrap(p.appendRecord(ctx, lease, rec), contract.TargetNameIfValid(lease.Target))
}

func (p *Process) appendRecord(ctx context.Context, lease Lease, rec Record) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	if err := p.callAppendHook(beforeWrite, lease, rec); err != nil {
		return err
	}

	rec, err := p.storeRecord(lease, rec)
	if err != nil {
		return err
	}

	if err := p.callAppendHook(afterWrite, lease, rec); err != nil {
		return lifecycle.Unknown.Errorf("the %s record was written, and the reply was lost: %w", rec.Type, err)
	}
	return nil
}

// The points at which Append calls the hook.
const (
	beforeWrite = true
	afterWrite  = false
)

// callAppendHook calls the hook without the store's lock, so that the hook can use the journal.
// Before the write, callAppendHook checks the lease, and completes the record for the hook.
func (p *Process) callAppendHook(before bool, lease Lease, rec Record) error {
	m, err := p.lockStore()
	if err != nil {
		return err
	}

	hook := m.hook
	if rec.Type == RecordWait {
		hook = nil
	}
	if before && hook != nil {
		rec, _, err = p.encodeNextRecord(lease, rec)
	}
	m.mu.Unlock()
	if err != nil {
		return err
	}
	if hook == nil {
		return nil
	}

	if err := hook(before, lease, rec); err != nil {
		return err
	}

	if _, err := p.lockStore(); err != nil { // the hook may have killed p
		return err
	}
	m.mu.Unlock()
	return nil
}

func (p *Process) storeRecord(lease Lease, rec Record) (Record, error) {
	m, err := p.lockStore()
	if err != nil {
		return rec, err
	}
	defer m.mu.Unlock()

	rec, line, err := p.encodeNextRecord(lease, rec)
	if err != nil {
		return rec, err
	}
	var stored Record
	if err := decodeVersionedJSON(line[checksumLen:len(line)-1], &stored); err != nil {
		return rec, err
	}
	stored.Run = lease.Run // one string for all records

	r := m.runs[lease.Run]
	r.rev = rec.Rev
	wasOpen := !isFinished(r.records)
	r.records = append(r.records, stored)
	if isFinished(r.records) {
		r.records = slices.Clone(r.records) // frees the spare capacity, which may be half of the memory
	}

	m.wakeWaiters(lease.Run)
	if !wasOpen {
		m.wakeWaiters("")
	}
	return rec, nil
}

// encodeNextRecord checks the lease and returns rec with its line. The caller holds the store's
// lock.
func (p *Process) encodeNextRecord(lease Lease, rec Record) (Record, []byte, error) {
	if p.store.targets[lease.Target] != (memTarget{owner: p, last: lease}) {
		return rec, nil, contract.LeaseLostError(lease.Run, lease.Epoch)
	}
	return encodeRecord(lease, p.store.runs[lease.Run].rev+1, rec)
}

// Release releases the target, even when ctx is canceled.
func (p *Process) Release(_ context.Context, lease Lease) error {
	m, err := p.lockStore()
	if err != nil {
		return lifecycle.Wrap(err, contract.TargetNameIfValid(lease.Target))
	}
	defer m.mu.Unlock()

	if m.targets[lease.Target] == (memTarget{owner: p, last: lease}) {
		m.targets[lease.Target] = memTarget{last: lease}
		if !isFinished(m.runs[lease.Run].records) {
			m.wakeWaiters("")
		}
	}
	return nil
}

// Records implements [Journal].
func (p *Process) Records(ctx context.Context, run string) ([]Record, error) {
	recs, err := p.readRecords(ctx, run)
	return recs, lifecycle.Wrap(err, "")
}

func (p *Process) readRecords(ctx context.Context, run string) ([]Record, error) {
	r, err := p.copyRun(ctx, run)
	if err != nil {
		return nil, err
	}
	return slices.Clone(r.records), nil
}

// copyRun returns a copy of a run that has records.
func (p *Process) copyRun(ctx context.Context, run string) (memRun, error) {
	if err := cmp.Or(lifecycle.CheckRunID(run), ctx.Err()); err != nil {
		return memRun{}, err
	}

	m, err := p.lockStore()
	if err != nil {
		return memRun{}, err
	}
	defer m.mu.Unlock()

	r := m.runs[run]
	if r == nil || r.rev == 0 {
		return memRun{}, contract.RunNotFoundError(run)
	}
	return *r, nil
}

// CheckLease implements [Journal].
func (p *Process) CheckLease(ctx context.Context, lease Lease) error {
	err := p.withLockedStore(ctx.Err(), func(m *Memory) error {
		if m.targets[lease.Target] != (memTarget{owner: p, last: lease}) {
			return contract.LeaseLostError(lease.Run, lease.Epoch)
		}
		return nil
	})
	return lifecycle.Wrap(err, contract.TargetNameIfValid(lease.Target))
}

// Owner implements [Journal].
func (p *Process) Owner(ctx context.Context, run string) (owner string, err error) {
	err = p.withLockedStore(cmp.Or(lifecycle.CheckRunID(run), ctx.Err()), func(m *Memory) error {
		if r := m.runs[run]; r != nil && !isFinished(r.records) && m.targets[r.target].owner != nil {
			owner = m.targets[r.target].last.Owner
		}
		return nil
	})
	return owner, lifecycle.Wrap(err, "")
}

// withLockedStore calls f with the store locked. If argsErr is not nil, it is returned instead.
func (p *Process) withLockedStore(argsErr error, f func(*Memory) error) error {
	if argsErr != nil {
		return argsErr
	}
	m, err := p.lockStore()
	if err != nil {
		return err
	}
	defer m.mu.Unlock()
	return f(m)
}

// Find implements [Journal].
func (p *Process) Find(ctx context.Context, q Query) (summaries []RunSummary, err error) {
	err = p.withLockedStore(cmp.Or(q.Check(), ctx.Err()), func(m *Memory) error {
		var matches []RunSummary
		var after RunSummary
		for run, r := range m.runs {
			if r.rev == 0 {
				continue
			}

			summary := SummaryOf(r.records)
			if run == q.After {
				after = summary
			}
			if !q.Matches(summary) {
				continue
			}

			if last := m.targets[r.target].last; summary.State == lifecycle.StateOpen && last.Run == run {
				summary.Owner = last.Owner
			}
			matches = append(matches, summary)
		}

		if after.Run != q.After {
			return contract.RunNotFoundError(q.After)
		}
		summaries = q.Page(matches, after)
		return nil
	})
	return summaries, lifecycle.Wrap(err, "")
}

// Remove implements [Journal].
func (p *Process) Remove(ctx context.Context, h RunSummary) error {
	err := p.withLockedStore(cmp.Or(lifecycle.CheckRunID(h.Run), ctx.Err()), func(m *Memory) error {
		r := m.runs[h.Run]
		if r == nil {
			return contract.RunNotFoundError(h.Run)
		}
		if t := m.targets[r.target]; t.owner != nil && t.last.Run == h.Run {
			return contract.LockedByOwnerError("run "+h.Run, h.Run, t.last.Owner)
		}
		if err := checkRemovable(h, r.records); err != nil {
			return err
		}

		delete(m.runs, h.Run)
		m.wakeWaiters(h.Run)
		delete(m.versions, h.Run)
		return nil
	})
	return lifecycle.Wrap(err, "")
}

// Wait implements [Journal] without polling.
func (p *Process) Wait(ctx context.Context, run string, seen int64) (int64, error) {
	latest := seen
	changed := make(chan struct{})
	err := p.withLockedStore(contract.ValidateWaitArgs(ctx, run), func(m *Memory) error {
		if m.versions[run] == seen {
			m.waiters[changed] = run
			m.mu.Unlock()
			select {
			case <-changed:
			case <-ctx.Done():
			}
			m.mu.Lock()
			delete(m.waiters, changed)
		}
		latest = m.versions[run]
		return ctx.Err()
	})
	return latest, lifecycle.Wrap(err, "")
}

// wakeWaiters ends the calls of Wait for run. The caller holds the store's lock.
func (m *Memory) wakeWaiters(run string) {
	m.versions[run]++
	for changed, awaited := range m.waiters {
		if awaited == run {
			close(changed)
			delete(m.waiters, changed)
		}
	}
}

// Signal implements [Journal].
func (p *Process) Signal(ctx context.Context, run string, req Request) error {
	return lifecycle.Wrap(p.appendRequest(ctx, run, req), "")
}

func (p *Process) appendRequest(ctx context.Context, run string, req Request) error {
	line, err := encodeRequest(run, req)
	if err != nil {
		return err
	}
	if _, err := p.copyRun(ctx, run); err != nil {
		return err
	}

	m, err := p.lockStore()
	if err != nil {
		return err
	}
	defer m.mu.Unlock()

	r := m.runs[run]
	if r == nil { // removed meanwhile
		return contract.RunNotFoundError(run)
	}
	r.requests = append(r.requests, line...)
	m.wakeWaiters(run)
	return nil
}

// Signals implements [Journal].
func (p *Process) Signals(ctx context.Context, run string) ([]Request, error) {
	reqs, err := p.readRequests(ctx, run)
	return reqs, lifecycle.Wrap(err, "")
}

// Members returns no members.
func (*Process) Members(context.Context) ([]Member, error) { return nil, nil }

func (p *Process) readRequests(ctx context.Context, run string) ([]Request, error) {
	r, err := p.copyRun(ctx, run)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	reqs, _, err := parseRequests("memory", run, r.requests)
	return reqs, err
}

// defaultProcess returns the journal's own process.
func (m *Memory) defaultProcess() *Process {
	m.once.Do(func() {
		m.self.store = m
		m.self.owner = "this program"
	})
	return &m.self
}

// Acquire is [Process.Acquire] of the journal's own process.
func (m *Memory) Acquire(ctx context.Context, target, run, owner string) (Lease, error) {
	return m.defaultProcess().Acquire(ctx, target, run, owner)
}

// Append is [Process.Append] of the journal's own process.
func (m *Memory) Append(ctx context.Context, lease Lease, rec Record) error {
	return m.defaultProcess().Append(ctx, lease, rec)
}

// Release is [Process.Release] of the journal's own process.
func (m *Memory) Release(ctx context.Context, lease Lease) error {
	return m.defaultProcess().Release(ctx, lease)
}

// Records is [Process.Records] of the journal's own process.
func (m *Memory) Records(ctx context.Context, run string) ([]Record, error) {
	return m.defaultProcess().Records(ctx, run)
}

// CheckLease is [Process.CheckLease] of the journal's own process.
func (m *Memory) CheckLease(ctx context.Context, lease Lease) error {
	return m.defaultProcess().CheckLease(ctx, lease)
}

// Owner is [Process.Owner] of the journal's own process.
func (m *Memory) Owner(ctx context.Context, run string) (owner string, err error) {
	return m.defaultProcess().Owner(ctx, run)
}

// Find is [Process.Find] of the journal's own process.
func (m *Memory) Find(ctx context.Context, q Query) ([]RunSummary, error) {
	return m.defaultProcess().Find(ctx, q)
}

// Remove is [Process.Remove] of the journal's own process.
func (m *Memory) Remove(ctx context.Context, h RunSummary) error {
	return m.defaultProcess().Remove(ctx, h)
}

// Wait is [Process.Wait] of the journal's own process.
func (m *Memory) Wait(ctx context.Context, run string, seen int64) (int64, error) {
	return m.defaultProcess().Wait(ctx, run, seen)
}

// Signal is [Process.Signal] of the journal's own process.
func (m *Memory) Signal(ctx context.Context, run string, req Request) error {
	return m.defaultProcess().Signal(ctx, run, req)
}

// Signals is [Process.Signals] of the journal's own process.
func (m *Memory) Signals(ctx context.Context, run string) ([]Request, error) {
	return m.defaultProcess().Signals(ctx, run)
}

// Members returns no members.
func (*Memory) Members(context.Context) ([]Member, error) { return nil, nil }
