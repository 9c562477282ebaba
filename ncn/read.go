package ncn

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/docs"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/services"
	"github.com/ncnkit/lifecycle/power"
)

// factReader reads the facts of a plan, or refuses the plan. It changes nothing on the cluster.
type factReader struct {
	site  *Site
	spec  *Spec
	facts *Facts
	inJob bool // the plan is for a job, which leaves the local node to another driver

	member  batchMember
	store   string           // ID of the job's backup store, or ""
	earlier history          // the job's failed runs on the node
	runner  lifecycle.Runner // Site.Exec as the caller has set it

	permit    permit.State     // set by readPermit
	inspected machine.Identity // the node's answer; zero without one
	files     files.State      // set by readBackupState

	hasReadKube, isKubeLost, hasReadCPS bool
	isServingUnreachable                bool // the node does not answer, and may be in service
}

func (r *factReader) newMachine() machine.Machine { return r.facts.newMachine(r.site) }

// checkPoweredOn refuses a node that its BMC reports as off. The check passes if the BMC does not
// answer.
func (r *factReader) checkPoweredOn(ctx context.Context) error {
	if r.site.Power == nil {
		return nil
	}
	if off, _ := (boot.BMC{Power: r.site.Power, Machine: r.newMachine()}).HasPowerState(ctx, power.Off); off {
		return lifecycle.Precondition.Errorf("%s is off: turn it on, and validate it then", r.facts.Node.Name)
	}
	return nil
}

func (r *factReader) readDocsPackage(context.Context) (err error) {
	if r.spec.Docs == "" {
		return nil
	}
	if err = r.site.requireTransports(viaExec); err == nil {
		r.facts.Docs, err = docs.ReadRPMInfo(r.spec.Docs)
	}
	return err
}

func (r *factReader) readIdentity(ctx context.Context) error {
	id, err := r.newMachine().ReadVerifiedIdentity(ctx)
	if err != nil {
		return err
	}
	f := r.facts
	f.UUID, f.Boot, f.Installed, f.RunningImage = id.UUID, id.Boot, id.Installed, boot.ImageFromCmdline(id.CmdLine)
	r.inspected = id
	return nil
}

// readRunningSystem is readIdentity for a plan that may restart the node's present system.
func (r *factReader) readRunningSystem(ctx context.Context) error {
	if err := r.readIdentity(ctx); err != nil {
		return err
	}
	f, id := r.facts, r.inspected
	f.Wiped = id.Wiped != "" && id.Ceph == ""
	f.LiveDir = boot.LiveDirFromCmdline(id.CmdLine)
	f.FromDisk = f.RunningImage == ""
	return nil
}

// readRestartState reads the state and identity of a node before a restart. The node need not
// answer if it has a BMC.
func (r *factReader) readRestartState(ctx context.Context) error {
	f, op := r.facts, r.spec.Op
	if err := r.site.requireTransports(viaExec); err != nil {
		return err
	}
	if op == OpReboot && !f.NoBMC && !f.NoBSS {
		e, err := r.site.BSS.Get(ctx, f.Node.XName)
		if err != nil {
			return err
		}
		f.Armed = bss.IsDiskWipeArmed(e)
	}
	err := r.readRunningSystem(ctx)
	f.Silent = err != nil
	switch {
	case err == nil:
		return nil
	case r.spec.Force != "" || op == OpPowerOn:
		return nil
	case errors.Is(err, lifecycle.Unavailable) && op == OpMaintain:
		return nil // an action may repair the node from outside
	case errors.Is(err, lifecycle.Unavailable) && !f.NoBMC:
		f.Off, err = (boot.BMC{Power: r.site.Power, Machine: r.newMachine()}).HasPowerState(ctx, power.Off)
		return err
	default:
		return err
	}
}

func (r *factReader) selectDisksToWipe(ctx context.Context) error {
	if r.facts.Node.XName == "" {
		return lifecycle.Precondition.Errorf(
			"only a node with an xname and a DMI UUID can be erased; add its xname to the inventory")
	}
	if r.facts.Unreachable {
		return nil
	}
	devices, _, err := disk.ListBlockDevices(ctx, r.newMachine())
	if err != nil {
		return err
	}
	selection, err := disk.SelectForWipe(devices, r.facts.Node.Role)
	if err == nil {
		r.facts.Selection = selection
	}
	return err
}

func (r *factReader) readOSDsToDestroy(ctx context.Context) (err error) {
	isUnrestored := r.facts.Boot != "" && r.facts.Installed == r.permit.Newest.ID && !r.files.OnNode
	if isUnrestored && r.permit.Stage == permit.Spent && len(r.permit.OSDs) > 0 && !r.spec.destroysOSDs() {
		return lifecycle.Precondition.Errorf("%w", &OSDRiskError{Node: r.facts.Node.Name, Destroyed: true})
	}
	if r.spec.destroysOSDs() {
		host := ceph.Host{Client: r.site.newCephClient(), Machine: r.newMachine()}
		r.facts.OSDs, err = host.FindOSDsToDestroy(ctx, r.facts.Kept)
	}
	return err
}

func (r *factReader) readEtcdMember(ctx context.Context) (err error) {
	r.facts.Etcd, err = r.newEtcd().ReadRemovableMember(ctx)
	return err
}

func (r *factReader) newEtcd() controlplane.Etcd {
	return controlplane.Etcd{
		Cluster: r.site.Etcd, BSS: r.site.BSS, Inventory: r.site.Inventory, Machine: r.newMachine(),
	}
}

// readKubeNode reads the node's state in Kubernetes. The node may be missing, if an earlier rebuild
// stopped after removing it. A cordon that the plan takes over from an ended run is not stored.
func (r *factReader) readKubeNode(ctx context.Context) (err error) {
	f := r.facts
	if f.Kube, err = kube.SnapshotNode(ctx, r.site.Kube, f.Node.Name, kube.WithOwner(f.Plan)); err != nil {
		if errors.Is(err, lifecycle.NotFound) {
			r.mergeLostLabelsAndTaints()
			return nil
		}
		return err
	}
	n, err := r.site.Kube.Node(ctx, f.Node.Name)
	if err != nil {
		return err
	}
	// A reboot keeps the cordon that a drain or an unfinished rebuild has left.
	by := kube.CordonedBy(n)
	ended := r.site.kindOfEndedRun(ctx, by)
	isLeft := ended != "" || by != "" && slices.Contains(r.files.Last.Runs, by) // this journal may lack the run
	// A new installation does not inherit the cordon of a run, not even from the record of a
	// backup.
	installs := f.installsSystem(r.spec.Op) && !f.UpToDate
	isVoid := kube.CordonedInRun(n) && (installs || r.spec.Op == OpBackup)
	isKept := r.spec.Op.isRebootOrMaintain() && !opOfKind(ended).isRebootOrMaintain()
	if f.UpToDate && opOfKind(ended) == OpDrain {
		isKept = true
	}
	if isVoid || isLeft && !isKept {
		f.Kube.Cordoned, f.Kube.CordonedBy, f.CordonedByRun = false, "", by
	}
	f.LeftOut = f.Kube.Cordoned && kube.CordonedInRun(n) && opOfKind(ended) != OpDrain
	r.mergeLostLabelsAndTaints()
	return nil
}

// tryReadKubeNode is readKubeNode for the boot of a node that Kubernetes may need in order to
// answer.
func (r *factReader) tryReadKubeNode(ctx context.Context) error {
	_ = callWithTimeout(ctx, r.readKubeNode) // the return to service then keeps any cordon that it finds
	return ctx.Err()
}

// readNexusImagesAndProjections reads which images and projections the other workers must take
// over.
func (r *factReader) readNexusImagesAndProjections(ctx context.Context) (err error) {
	if r.facts.Images, err = services.NexusImages(ctx, r.site.Kube); err != nil {
		return err
	}
	return r.readCPSProjections(ctx)
}

func (r *factReader) readCPSProjections(ctx context.Context) (err error) {
	f := r.facts
	if r.site.CPS == nil || f.Node.Role != lifecycle.Worker {
		return nil
	}
	f.Projections, err = services.ReadProjections(ctx, r.site.CPS, f.Node.Name)
	isLost := r.isKubeLost || r.files.IsRebuildUnfinished() || r.inspected.Wiped != ""
	f.Projections.WasProjector, r.hasReadCPS = f.Projections.WasProjector ||
		isLost && r.files.Last.WasProjector, err == nil
	return err
}

func (r *factReader) readBootParams(ctx context.Context) error {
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
	f.LastFetch, err = r.site.BSS.LastFetchTime(ctx, f.Node.XName, bss.BootScript)
	return err
}

// checkStorageNotArmed refuses the reboot of an armed storage node, which would destroy its OSDs.
func (r *factReader) checkStorageNotArmed(ctx context.Context) error {
	if r.facts.Node.Role != lifecycle.Storage {
		return nil
	}
	return ceph.FirstBoot{BSS: r.site.BSS, Node: r.facts.Node}.CheckDiskWipeNotArmed(ctx)
}

// checkImageFitsWipedStorage refuses an image that a wiped storage node could not install.
func (r *factReader) checkImageFitsWipedStorage(ctx context.Context) error {
	f := r.facts
	if f.Node.Role != lifecycle.Storage || r.site.Exec == nil {
		return nil
	}
	id, silent := r.inspected, error(nil)
	if r.spec.Op == OpSetBootParameters {
		id, silent = r.newMachine().Inspect(ctx)
	}
	if r.spec.Op == OpReboot {
		f.AwaitsInstall = f.Wiped || f.Off && r.permit.HasNothingToLose()
	}
	if silent != nil || id.Wiped == "" {
		return ctx.Err()
	}
	if r.spec.Op == OpReboot && id.Ceph != "" {
		return lifecycle.Precondition.Errorf(
			"Ceph runs on a system that was wiped, and may not survive a boot; rebuild the node")
	}
	devices, _, err := disk.ListBlockDevices(ctx, r.newMachine())
	next := f.nextImage(r.spec.Image)
	switch old := strings.HasPrefix(next, boot.OldImages); {
	case err != nil:
		return err
	case !old && disk.SystemDiskLacksPartitionTable(devices):
		return lifecycle.Precondition.Errorf("the wipe has erased the partition tables, and %s may not boot without "+
			"them; finish with an image in ncn-images, then upgrade with a rebuild", next)
	case old && r.spec.Op == OpReboot && !disk.SystemDiskLacksPartitionTable(devices):
		return lifecycle.Precondition.Errorf("the node was wiped for an image in boot-images, and %s would not be "+
			"installed; set such an image (operation boot-parameters), or rebuild the node", next)
	}
	return nil
}
