package ncn

import (
	"cmp"
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
)

// This file has all exported methods of Site. Each starts by binding the site.

// Host returns the named node without doing I/O. Operations reject an unknown name.
func (s *Site) Host(name string) Host { return Host{Name: name, site: s} }

// Hosts looks up nodes by name or alias, in the given order. An empty list or a duplicate is
// Invalid, and an unknown name is NotFound.
func (s *Site) Hosts(ctx context.Context, names ...string) ([]Host, error) {
	nodes, err := s.bind().findNodes(ctx, names)
	var hosts []Host
	for _, node := range nodes {
		hosts = append(hosts, s.Host(node.Name))
	}
	return hosts, wrapRefusal(err, "")
}

// FilterHosts returns the names of the nodes that match, in the order of f.Hosts or the inventory.
//
// Errors: Invalid (empty selection, malformed list, unknown group), NotFound (unknown node, no
// match), and those of the inventory.
func (s *Site) FilterHosts(ctx context.Context, f HostFilter) (hosts []string, err error) {
	return s.bind().filterHosts(ctx, f)
}

// SelectHosts returns the names of the nodes that match a Kubernetes label selector, such as
// "pool=gpu,tier!=test", in inventory order.
//
// Errors: Invalid (empty or malformed selector), NotFound (no match), and those of Kubernetes and
// the inventory.
func (s *Site) SelectHosts(ctx context.Context, selector string) ([]string, error) {
	hosts, err := s.bind().selectHosts(ctx, selector)
	return hosts, lifecycle.Wrap(err, "")
}

// Check returns Invalid if the site's actions, checks, conditions, groups, paths, services or
// HostKeys are malformed, or if it has both Kube and LockFile. It does no I/O. Operations validate
// the settings that they use, so calling it is optional.
func (s *Site) Check() error {
	bound := s.bind()
	for _, role := range allRoles() {
		if err := checkBackupPaths(bound.BackupPaths[role]); err != nil {
			return err
		}
	}
	return cmp.Or(bound.checkEntries(), bound.HostKeys.validate(), unsaved.CheckPatterns(bound.DisposablePaths),
		hostservice.CheckDeclared(bound.BackupServices), bound.checkHasOneLockTable(), bound.checkGroups())
}

// CheckDistinctHosts returns nil unless two standalone hosts report the same boot ID and hostname,
// and so are one machine. It ignores hosts that allow no login, and changes nothing.
//
// Errors: Precondition, Invalid, and the inventory's errors.
func (s *Site) CheckDistinctHosts(ctx context.Context) error {
	bound := s.bind()
	if err := bound.requireTransports(viaInventory, viaExec); err != nil {
		return lifecycle.Wrap(err, "")
	}
	nodes, err := bound.Inventory.Nodes(ctx)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}

	ctx = jobscope.New(ctx)
	return cmp.Or(mapParallel(nodes, func(node lifecycle.Node) error {
		if node.Role != lifecycle.Standalone {
			return nil
		}
		return lifecycle.Wrap(callWithTimeout(ctx, func(ctx context.Context) error {
			m := bound.newMachine(node)
			id, _ := m.Inspect(ctx) // CheckLogin reports the error.
			return m.CheckHasNoOtherName(ctx, id)
		}), node.Name)
	})...)
}

// CheckNotLocal returns a Precondition error with a [SelfTargetError] if the operation would turn
// off or erase [Site.LocalNode]. It contacts no other machine. A job processes its other nodes
// first, then stops with this error and stays open.
func (s *Site) CheckNotLocal(op Op, node string) error {
	return s.bind().checkNotLocal(op, node)
}

// NodeStates returns the states of the named nodes, or of all nodes if none is named. It changes
// nothing and waits at most 30 s for each source.
//
// Errors: Invalid, NotFound, and the inventory's errors. Other errors are in [NodeState.Errors].
func (s *Site) NodeStates(ctx context.Context, hosts ...string) ([]NodeState, error) {
	return s.bind().readStatesWithProblems(ctx, hosts)
}

// UnavailableNodes returns the masters and workers that are cordoned, not ready or missing from
// Kubernetes, whatever the cause. It does not probe standalone hosts.
func (s *Site) UnavailableNodes(ctx context.Context) ([]lifecycle.Disruption, error) {
	return s.bind().listUnavailable(ctx)
}

// FailedSoaks returns, by node, the ID of the job in which the node has failed its soak: see
// [Problem].Soak. Unlike [Site.NodeStates], it contacts only the nodes that are soaking. If one of
// them cannot be checked, FailedSoaks returns the error as well as the result for the others.
func (s *Site) FailedSoaks(ctx context.Context) (map[string]string, error) {
	return s.bind().findFailedSoaks(ctx)
}

// LentPods returns the lent pods on all nodes, except those that a running job is moving. It lists
// the cluster's pods once.
//
// Errors: Invalid, and those of Kubernetes and [Site.MaintenanceLocks].
func (s *Site) LentPods(ctx context.Context) ([]LentPod, error) {
	bound := s.bind()
	if err := bound.requireTransports(viaKube); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	pods, err := bound.listLentPods(ctx, "")
	return pods, lifecycle.Wrap(err, "")
}

// AdviseRepairs returns the steps that would fix the problems of a node from [Site.NodeStates], in
// order. Prefer the advice of a job that includes the node, which keeps that job's image, actions
// and checks.
func (s *Site) AdviseRepairs(ctx context.Context, n NodeState) (all []job.Advice) {
	return s.bind().adviseNodeRepairs(ctx, n)
}

// HasLocks reports whether the site has a lock table, in Kubernetes or in LockFile.
func (s *Site) HasLocks() bool { return s.bind().hasLocks() }

// MaintenanceLocks returns the held locks, followed by the waiting requests in order. All programs
// share them through the ConfigMap kube-system/lifecycle-maintenance-locks, or [Site].LockFile.
//
// A run locks its node before the first change. The lock never expires: it is released when nothing
// is pending for the node, when the run ends without changing the node, or by [Unlock]. See
// docs/concepts.md.
//
// Errors: Invalid, Precondition (the lock table is damaged), and those of Kubernetes or the file.
func (s *Site) MaintenanceLocks(ctx context.Context) ([]MaintenanceLock, error) {
	return s.bind().listLocks(ctx)
}

// CheckLockPermissions verifies that the site can read and write its lock table and, with Kube and
// an Installer, create Nodes. It changes nothing.
//
// Errors: Denied, and those of [Site.MaintenanceLocks].
func (s *Site) CheckLockPermissions(ctx context.Context) error {
	bound := s.bind()
	if err := bound.requireLocks(); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if bound.LockFile != "" {
		return lifecycle.Wrap(disruption.File(bound.LockFile).CheckPermissions(), "")
	}

	if err := disruption.CheckPermissions(ctx, bound.Kube); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if bound.Installer == nil {
		return nil
	}
	return lifecycle.Wrap(disruption.CheckMayCreateNodes(ctx, bound.Kube), "")
}

// AwaitPreview is [job.Service.Preview] for a request that an operator is about to confirm. If the
// request erases disks, it retries while a running job keeps a node from being planned, and returns
// the last preview after [Limits].DisruptionDeadline. onWait, if not nil, is called whenever the
// reason for waiting changes.
func (s *Site) AwaitPreview(
	ctx context.Context, jobs *job.Service, spec Spec, onWait func(NodePreview), opts ...job.PreviewOption,
) (job.Preview, error) {
	return s.bind().awaitPreview(ctx, jobs, spec, onWait, opts...)
}

// MatchJob decides whether spec repeats the request of an earlier job, for a script that may be run
// again with the same job ID. It changes nothing. To resume the job or get its result, submit
// original with [job.WithID].
//
// Unlike a plain retry, spec may select other nodes, because the inventory may have changed. added
// lists those that the job does not include: unless it is empty, do not report the request as done.
// The job also keeps its consent, its waivers, its times, and the limits that spec does not set.
// Everything else must be equal, except for the policy of a job that is done.
//
// Errors: Conflict if the job does other work, or has yet to start a node that spec leaves out.
// Also Conflict if the job has failed, is paused or was canceled, because a script must not
// overrule an operator: use [job.Service.Continue]. Those of the inventory.
func (s *Site) MatchJob(
	ctx context.Context, earlier job.Status, spec Spec,
) (original Spec, added []string, err error) {
	return s.bind().matchJob(ctx, earlier, spec)
}

// NodesToErase returns the nodes that a job may still erase if it is continued: all that it has not
// finished, skipped or installed, and that no later job has rebuilt. consent comes from the job's
// updated spec, and is nil without an update.
func (s *Site) NodesToErase(ctx context.Context, status job.Status, consent map[string]Consent) (nodes []string) {
	return s.bind().listNodesToErase(ctx, status, consent)
}

// InitBackupStore assigns an ID to an empty store and returns the store's ID. Call it once, when
// setting up the site. It rejects an empty store if the site is known to have another, which may
// merely be unmounted.
//
// It generates no key. Wrap the store with agecrypt.New, or for a site file, call the method of the
// same name in package sitefile.
//
// Errors: see [Site.CheckBackupStore].
func (s *Site) InitBackupStore(ctx context.Context) (string, error) {
	bound := s.bind()
	id, err := bound.checkBackupStore(ctx, "")
	if errors.Is(err, ErrNewBackupStore) {
		id, err = backup.InitStore(ctx, bound.Backups)
	}
	return id, lifecycle.Wrap(err, "")
}

// CheckBackupStore returns the ID of Site.Backups, if plans would accept that store. The ID must
// match [Site.BackupStoreID] or, if that is empty, the store last used by a run in Site.Journal.
//
// Errors: Precondition (the store is empty or foreign; see [ErrNewBackupStore]), Invalid (the site
// has no store), and the store's and the journal's errors.
func (s *Site) CheckBackupStore(ctx context.Context) (string, error) {
	id, err := s.bind().checkBackupStore(ctx, "")
	return id, lifecycle.Wrap(err, "")
}

// FindBackup returns the prefix of the newest backup that has a node's files. It skips backups
// taken while the node was unreachable or not yet restored. It needs only Site.Backups, so it also
// works for a node that no longer exists. For a name with [RescueSuffix], it returns the node's
// newest rescue copy.
//
// Errors: NotFound, Invalid, and the store's errors.
func (s *Site) FindBackup(ctx context.Context, host string) (string, error) {
	return s.bind().findBackup(ctx, host)
}

// BackupOptionsOf returns the options that this package uses for a node's backups. Pass them to
// [backup.Verify], [backup.Extract] and [backup.ApplyRetentionPolicy].
func (s *Site) BackupOptionsOf(node lifecycle.Node) []backup.Option {
	return s.bind().backupOptionsOf(node)
}
