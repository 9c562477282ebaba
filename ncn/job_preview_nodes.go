package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
)

// NodePreview predicts the effect of a [Spec] on a node if its run started now. Unknown values are
// empty. A node that is refused has the values that were read before the refusal.
type NodePreview struct {
	Node         string         `json:"node"`
	Role         lifecycle.Role `json:"role"`
	XName        string         `json:"xname,omitempty"`
	Kubelet      string         `json:"kubelet,omitempty"`      // kubelet version
	APIServer    string         `json:"apiServer,omitempty"`    // API server version of a master
	RunningImage string         `json:"runningImage,omitempty"` // running image
	NextImage    string         `json:"nextImage,omitempty"`    // image of the next boot

	Erases       []Disk `json:"erases,omitempty"`       // disks that are erased while the node runs
	ErasesAtBoot []Disk `json:"erasesAtBoot,omitempty"` // the system's disks, and those of destroyed OSDs
	KeptDisks    []Disk `json:"keptDisks,omitempty"`    // the disks of OSDs and other data
	OSDs         []int  `json:"osds,omitempty"`         // IDs of the OSDs that are destroyed
	// Losses are all that the node would lose. Each needs consent: see
	// [PreviewDetails.AcceptLosses].
	Losses []Loss `json:"losses,omitempty"`
	// UnsavedPaths are the locations of the unsaved files among Losses, escaped as entries for
	// [Site].DisposablePaths.
	UnsavedPaths []string `json:"unsavedPaths,omitempty"`
	// DisksNotEnforced reports that the site's installer chooses the disks itself, so that
	// ErasesAtBoot and KeptDisks are only expectations. See [Installer].Asks.
	DisksNotEnforced bool `json:"disksNotEnforced,omitempty"`
	// PowerNotVerified reports that the plan turns the node off by a BMC or an outlet that does not
	// report the node's UUID. A wrong Node.BMC then turns another machine off.
	PowerNotVerified bool `json:"powerNotVerified,omitempty"`
	// ReducesRedundancy reports that Ceph cannot move the data of OSDs first, so that the data lack
	// a copy until the backfill of the new OSDs ends.
	ReducesRedundancy bool `json:"reducesRedundancy,omitempty"`
	// Armed reports that the node is armed already, so that its reboot erases all its disks.
	Armed bool `json:"armed,omitempty"`
	// UpToDate reports that the node of an upgrade runs its image already, and is only validated.
	UpToDate bool `json:"upToDate,omitempty"`
	// Idle reports that a maintenance, a rollback or a conditional reboot has nothing to do here.
	Idle bool `json:"idle,omitempty"`
	// Actions are the names of the site's own that would run for the node, and Checks those of all
	// its checks.
	Actions []string `json:"actions,omitempty"`
	Checks  []string `json:"checks,omitempty"`
	// Drains reports that the plan evicts pods. [PredictDrain] lists them.
	Drains bool `json:"drains,omitempty"`
	// UnevictablePods have disruption budgets that need all their pods. The drain would wait.
	UnevictablePods []kube.PodPrediction `json:"unevictablePods,omitempty"`
	// DrainBlocked reports that no known operator would lift such a budget, so the job is expected
	// to defer the node.
	DrainBlocked bool `json:"drainBlocked,omitempty"`
	// PodsCannotMove reports that the drain finds no other node that takes ordinary
	// pods. Evicted pods then wait for this node. See [NoDrain].
	PodsCannotMove bool `json:"podsCannotMove,omitempty"`
	// Unreachable reports that the node is unreachable, so its disks cannot be listed. Unless
	// ErasesAtBoot names some, all of them may be erased.
	Unreachable bool `json:"unreachable,omitempty"`
	// Alive reports that an unreachable node seems to work: see [UnreachableNode].
	Alive bool `json:"alive,omitempty"`
	// Backup is the existing backup that the plan restores. It is empty if the plan restores a new
	// backup. See [FromBackup].
	Backup string `json:"backup,omitempty"`
	// MissingBackupPaths are the [Site.BackupPaths] and [Spec.Paths] that do not exist on the node,
	// as absolute paths. A missing path is not an error, because nodes of one role may differ, but
	// check it for typos. For a dead or erased node, the list comes from its backup.
	MissingBackupPaths []string `json:"missingBackupPaths,omitempty"`

	// Err is the reason why the node would be refused. Refused is its cause, as text.
	Err     error  `json:"-"`
	Refused string `json:"refused,omitempty"`
	// Deferred reports that Err refuses only this node, and that the job would continue without it.
	Deferred bool `json:"deferred,omitempty"`

	// WaitsFor names the disruptions that come before the node's turn, and need no operator. A job
	// plans the node only then, so Err may no longer apply.
	WaitsFor string `json:"waitsFor,omitempty"`
	// Blocked is set instead if no job works on such a disruption, and its lock would not heal.
	Blocked *DisruptionLimitError `json:"blocked,omitempty"`

	// Drops is the lock in the lock table that a forced unlock ends unchecked, or nil.
	Drops *MaintenanceLock `json:"drops,omitempty"`

	extents    lossExtents
	obstacle   error // in a dry run: concerns only this node, and stops its run before the disruption
	stuckDrain error // why the drain would wait until its timeout
}

func (b batch) previewNodes(ctx context.Context) []NodePreview {
	return mapParallel(b.nodes(), func(m batchMember) NodePreview { return b.previewNode(ctx, m) })
}

func (b batch) previewNode(ctx context.Context, m batchMember, earlierRuns ...string) NodePreview {
	var facts planFacts
	var drains bool
	var unevictable []kube.PodPrediction
	var plan *lifecycle.Plan
	err := guard.Call("the planning", func() (err error) {
		var p *planner
		plan, p, err = b.planMember(ctx, m, earlierRuns)
		facts, drains, unevictable = p.facts, p.drains, p.unevictable
		return err
	})
	var dryRunErr error
	if b.reportPlan != nil {
		dryRunErr = b.reportPlan(m.Host, plan, wrapRefusal(err, m.Host)).Err()
	}

	f := NodePreview{
		Node:           m.Host,
		Role:           m.Role,
		XName:          facts.Node.XName,
		RunningImage:   facts.RunningImage.String(),
		Armed:          facts.State.Armed,
		NextImage:      facts.nextImage(cmp.Or(facts.ChosenImage, b.spec.narrowToNode(facts.Node).Image)).String(),
		Erases:         exportDisks(facts.WipeTargets),
		ErasesAtBoot:   exportDisks(facts.disksErasedAtBoot()),
		KeptDisks:      exportDisks(facts.disksKept()),
		Losses:         exportLosses(facts.Losses),
		UpToDate:       facts.UpToDate,
		Drains:         drains,
		Idle:           facts.Idle || facts.NotNeeded,
		PodsCannotMove: facts.PodsCannotMove,
	}
	bootsFromDisks := b.site.keepsRunningImage() && !facts.installsSystem(b.spec.Op)
	if bootsFromDisks && b.spec.Op.has(restarts) { // the installer's default image does not matter
		f.NextImage = f.RunningImage
	}
	f.DisksNotEnforced = facts.InstallerErases && !facts.InstallerAsks && !facts.UpToDate && !facts.NotNeeded
	f.extents = extentsOf(facts.Losses)
	if facts.Unsaved != nil {
		for _, l := range facts.Unsaved.Locations {
			f.UnsavedPaths = append(f.UnsavedPaths, unsaved.Escape(l.Path))
		}
	}

	f.UnevictablePods = unevictable
	needsAttention := func(p kube.PodPrediction) bool { return p.NeedsAttention }
	if at := slices.IndexFunc(unevictable, needsAttention); at >= 0 {
		f.DrainBlocked = facts.MayDefer
		f.stuckDrain = fmt.Errorf("%w: %s: %s", kubenode.ErrDrainBlocked, unevictable[at].Pod, unevictable[at].Reason)
	}
	if isPreview := b.reportPlan != nil; isPreview && f.DrainBlocked && dryRunErr == nil {
		dryRunErr = lifecycle.Precondition.Errorf("%w", f.stuckDrain) // the job itself waits for the budget first
	}

	f.PowerNotVerified = facts.Switch.Unverified
	f.MissingBackupPaths = facts.MissingPaths
	for _, a := range facts.Actions {
		if a.isPending() {
			f.Actions = append(f.Actions, a.Name)
		}
	}
	for _, c := range facts.allChecks() {
		if !b.spec.waiversOf(m.Host).hasWaiver(c.Name) && !slices.Contains(f.Checks, c.Name) {
			f.Checks = append(f.Checks, c.Name)
		}
	}
	if facts.OSDs != nil {
		f.OSDs, f.ReducesRedundancy = facts.OSDs.All, facts.OSDs.ReducesRedundancy
	}
	f.Unreachable = facts.rebuildsUnreachable()
	f.Alive = f.Unreachable && facts.State.seemsAlive()
	if facts.Source != facts.Backup {
		f.Backup = facts.Source
	}

	isObstacle := errors.As(dryRunErr, new(*CheckError)) || errors.Is(dryRunErr, kubenode.ErrDrainBlocked)
	if isObstacle && !b.site.isClusterWide(dryRunErr) {
		f.obstacle = dryRunErr
	}
	if err != nil {
		f.Err, f.Refused = wrapRefusal(err, m.Host), strings.TrimPrefix(err.Error(), m.Host+": ")
	}
	return f
}
