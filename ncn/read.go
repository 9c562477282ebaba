package ncn

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/docs"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/services"
	"github.com/ncnkit/lifecycle/power"
)

// reader reads the facts of a plan, or refuses the plan, and changes nothing on the cluster. Methods
// named recall read Site.Journal.
type reader struct {
	site  *Site
	spec  *Spec
	facts *Facts
	inJob bool // the plan is for a job, which leaves the local node to another driver

	inspected machine.Identity // the node's answer; zero without one
	files     backupHistory    // set by recallLostFiles
}

func (r *reader) machine() machine.Machine { return r.facts.machine(r.site) }

// checkPoweredOn refuses a node that its BMC calls off. A BMC that does not answer refuses nothing.
func (r *reader) checkPoweredOn(ctx context.Context) error {
	if r.site.Power == nil {
		return nil
	}
	if off, _ := (boot.BMC{Power: r.site.Power, Machine: r.machine()}).Reports(ctx, power.Off); off {
		return lifecycle.Precondition.Errorf("%s is off: turn it on, and validate it then", r.facts.Node.Name)
	}
	return nil
}

func (r *reader) readDocs(context.Context) (err error) {
	if r.spec.Docs == "" {
		return nil
	}
	if err = r.site.need(viaExec); err == nil {
		r.facts.Docs, err = docs.Read(r.spec.Docs)
	}
	return err
}

func (r *reader) readIdentity(ctx context.Context) error {
	id, err := r.machine().Identify(ctx)
	if err != nil {
		return err
	}
	f := r.facts
	f.UUID, f.Boot, f.Installed, f.RunningImage = id.UUID, id.Boot, id.Installed, boot.ImageOf(id.CmdLine)
	r.inspected = id
	return nil
}

// readRestartState asks a node that is to be restarted for its state and identity. The node need not
// answer if it has a BMC.
func (r *reader) readRestartState(ctx context.Context) error {
	f, op := r.facts, r.spec.Op
	if err := r.site.need(viaExec); err != nil {
		return err
	}
	if op == OpReboot && !f.NoBMC && !f.NoBSS {
		e, err := r.site.BSS.Get(ctx, f.Node.XName)
		if err != nil {
			return err
		}
		f.Armed = bss.Armed(e)
	}
	switch err := r.readIdentity(ctx); {
	case err == nil:
		id := r.inspected
		f.Wiped, f.LiveDir = id.Wiped != "" && id.Ceph == "", boot.LiveDirOf(id.CmdLine)
		f.FromDisk = f.RunningImage == ""
		return nil
	case r.spec.Force != "" || op == OpPowerOn:
		return nil
	case errors.Is(err, lifecycle.Unavailable) && op == OpMaintain:
		return nil // an action may repair the node from outside
	case errors.Is(err, lifecycle.Unavailable) && !f.NoBMC:
		f.Off, err = (boot.BMC{Power: r.site.Power, Machine: r.machine()}).Reports(ctx, power.Off)
		return err
	default:
		return err
	}
}

func (r *reader) selectDisks(ctx context.Context) error {
	if r.facts.Node.XName == "" {
		return lifecycle.Precondition.Errorf(
			"only a node with an xname and a DMI UUID can be erased; add its xname to the inventory")
	}
	devices, _, err := disk.List(ctx, r.machine())
	if err != nil {
		return err
	}
	selection, err := disk.Select(devices, r.facts.Node.Role)
	if err == nil {
		r.facts.Selection = selection
	}
	return err
}

func (r *reader) readOSDs(ctx context.Context) (err error) {
	if r.spec.DestroyOSDs {
		host := ceph.Host{Client: r.site.ceph(), Machine: r.machine()}
		r.facts.OSDs, err = host.ReadOSDs(ctx, r.facts.Kept)
	}
	return err
}

func (r *reader) readMember(ctx context.Context) (err error) {
	cluster := controlplane.Etcd{Cluster: r.site.Etcd, BSS: r.site.BSS, Inventory: r.site.Inventory, Machine: r.machine()}
	r.facts.Etcd, err = cluster.ReadMember(ctx)
	return err
}

// readKubeNode reads the node's state in Kubernetes. The node may be missing, if an earlier rebuild
// stopped after removing it. A cordon that the plan takes over from an ended run is not stored.
func (r *reader) readKubeNode(ctx context.Context) (err error) {
	f := r.facts
	if f.Kube, err = kube.Remember(ctx, r.site.Kube, f.Node.Name, kube.WithOwner(f.Plan)); err != nil {
		if errors.Is(err, lifecycle.NotFound) {
			return nil
		}
		return err
	}
	n, err := r.site.Kube.Node(ctx, f.Node.Name)
	if err != nil {
		return err
	}
	// A reboot keeps the cordon of a drain, and that of a half rebuilt node.
	by := kube.CordonedBy(n)
	if ended := r.site.endedKind(ctx, by); ended != "" && (!r.spec.Op.restartsInPlace() || opOfKind(ended).restartsInPlace()) {
		f.Kube.Cordoned, f.Kube.CordonedBy, f.LeftBy = false, "", by
	}
	return nil
}

// recallKubeNode adds the node's earlier state, if a rebuild removed the node and did not bring it back.
func (r *reader) recallKubeNode(ctx context.Context) error {
	runs, err := r.site.runsOf(ctx, r.facts.Node.Name)
	before := kubeHistory(runs)
	if before.nodeDeleted {
		r.facts.Kube = withBefore(r.facts.Kube, before.kube)
	}
	r.facts.Projections.Had = before.had
	return err
}

// recallBeforeRebuild finds the node's state before its last rebuild.
func (r *reader) recallBeforeRebuild(ctx context.Context) error {
	runs, err := r.site.runsOf(ctx, r.facts.Node.Name)
	if err != nil {
		return err
	}
	before := kubeHistory(runs)
	r.facts.Kube, r.facts.Projections = before.kube, services.Projections{Node: r.facts.Node.Name, Had: before.had}
	n, err := r.site.Kube.Node(ctx, r.facts.Node.Name)
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	if err == nil && n.UID == r.facts.Kube.UID {
		r.facts.Kube.UID = "" // the Node was not removed, and need not register again
	}
	return err
}

// readServices reads which images and projections the other workers must take over.
func (r *reader) readServices(ctx context.Context) (err error) {
	f := r.facts
	if f.Images, err = services.NexusImages(ctx, r.site.Kube); err != nil || !r.facts.uses(viaCPS) {
		return err
	}
	had := f.Projections.Had
	f.Projections, err = services.RememberProjections(ctx, r.site.CPS, f.Node.Name)
	f.Projections.Had = f.Projections.Had || had
	return err
}

func (r *reader) readBootParams(ctx context.Context) error {
	f := r.facts
	entry, err := r.site.BSS.Get(ctx, f.Node.XName)
	if err != nil {
		return err
	}
	f.Previous = &BootParams{Params: entry.Params, Kernel: entry.Kernel, Initrd: entry.Initrd}
	if r.spec.Image != nil { // only a check: the step that sets the image comes after the wipe
		if err := bss.SetImage(&entry, f.Node.Role, *r.spec.Image); err != nil {
			return err
		}
	}
	f.Fetched, err = r.site.BSS.LastFetch(ctx, f.Node.XName, bss.BootScript)
	return err
}

// checkMayBootArmed refuses the reboot of an armed node that nobody has meant to erase (I7).
func (r *reader) checkMayBootArmed(ctx context.Context) error {
	if r.facts.Node.Role == lifecycle.Storage {
		if err := (ceph.FirstBoot{BSS: r.site.BSS, Node: r.facts.Node}).CheckNotArmed(ctx); err != nil {
			return err
		}
	}
	if bss.Armed(bss.Entry{Params: r.facts.Previous.Params}) && r.inspected.Wiped == "" && !r.spec.AllowErase {
		return lifecycle.Precondition.Errorf("metal.no-wipe is not 1, so that this boot would erase the node's disks, " +
			"and the node shows no wipe; to keep them, disarm it (operation disarm); " +
			"if it was wiped and does not answer since, allow the erasing (allowErase)")
	}
	return nil
}

// recallWipe finds out whether a storage node waits for its first boot after a wipe, and refuses an
// image that does not fit that wipe.
func (r *reader) recallWipe(ctx context.Context) error {
	if r.facts.Node.Role != lifecycle.Storage {
		return nil
	}
	runs, err := r.site.runsOf(ctx, r.facts.Node.Name)
	wipedFor := wipeHistory(runs)
	if err != nil || wipedFor == "" {
		return err
	}
	if r.site.Exec != nil {
		if id, err := r.machine().Inspect(ctx); err == nil && id.Wiped == "" {
			return nil // somebody has booted the node by hand
		}
	}
	r.facts.WipedFor = wipedFor
	next := r.facts.nextImage(r.spec.Image)
	switch old := strings.HasPrefix(next, boot.OldImages); {
	case !old && strings.HasPrefix(wipedFor, boot.OldImages):
		return lifecycle.Precondition.Errorf(
			"the wipe has erased the partition tables for %s, and %s may not boot without "+
				"them; finish with an image in ncn-images, then upgrade with a rebuild", wipedFor, next)
	case old && r.spec.Op == OpReboot && strings.HasPrefix(wipedFor, boot.NewImages):
		return lifecycle.Precondition.Errorf("the node was wiped for an image in boot-images, and %s would not be "+
			"installed; set %s (operation boot-parameters)", next, wipedFor)
	}
	return nil
}

// planBackup names the new backup.
func (r *reader) planBackup(ctx context.Context) error {
	r.facts.Backup = backup.Prefix(r.facts.Node.Name, r.facts.Planned, r.facts.Plan)
	return r.recallLostFiles(ctx)
}

// recallLostFiles finds out whether an earlier run erased the node and did not restore its files.
func (r *reader) recallLostFiles(ctx context.Context) error {
	runs, err := r.site.runsOf(ctx, r.facts.Node.Name)
	if r.files = filesHistory(runs); r.files.areLost(r.inspected) {
		r.facts.LostBy = r.files.lostBy
	}
	return err
}

// keepOlderPaths is for a backup that becomes the latest, and so must not have less than the one before.
func (r *reader) keepOlderPaths(context.Context) error {
	r.spec.Paths = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.spec.Paths, r.files.paths))))
	return nil
}

// keepOlderBackup makes no new backup of a node that has lost its files: it would lack them.
func (r *reader) keepOlderBackup(ctx context.Context) error {
	if r.facts.LostBy == "" {
		return nil
	}
	r.facts.Backup = r.files.backup
	if _, err := backup.Verify(ctx, r.site.Backups, r.facts.Backup, r.site.BackupOptionsOf(r.facts.Node)...); err != nil {
		return lifecycle.KindOf(err).Errorf("run %s erased the node and did not restore its files, and their backup "+
			"cannot be read: restore another backup first (operation restore): %w", r.facts.LostBy, err)
	}
	return nil
}

// selectBackup selects the backup to restore: the named one, which must belong to the node, or the latest that has its files.
func (r *reader) selectBackup(ctx context.Context) error {
	name := r.facts.Node.Name
	all, err := backup.List(ctx, r.site.Backups, name)
	if err != nil {
		return err
	}
	if r.spec.Backup == "" {
		latest, err := backup.Latest(ctx, r.site.Backups, name)
		if err != nil {
			return err
		}
		runs, err := r.site.runsOf(ctx, name)
		had := filesHistory(runs)
		tomorrow := r.facts.Planned.AddDate(0, 0, 1) // a later time is that of a wrong clock
		if i := slices.IndexFunc(all, func(b backup.Summary) bool { return !had.blank[b.Prefix] && b.Time.Before(tomorrow) }); i >= 0 {
			latest = all[i]
		}
		r.facts.Backup = latest.Prefix
		return err
	}
	r.facts.Backup = r.spec.Backup
	if !slices.ContainsFunc(all, func(b backup.Summary) bool { return b.Prefix == r.facts.Backup }) {
		err = lifecycle.NotFound.Errorf("%.200s is not a complete backup of %s: name another one", r.facts.Backup, name)
	}
	return err
}
