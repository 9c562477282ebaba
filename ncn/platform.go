package ncn

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
)

// Platform is what the nodes' distribution adds to the procedure. Package csm has that of HPE's
// Cray System Management, and uses nothing but these fields and [Site.Installer]. The zero Platform
// is plain Kubernetes. All functions are called concurrently.
type Platform struct {
	// Actions and Checks are like those of the site, and come before them in each phase. They must
	// apply [Always]. Unlike the site's, they are parts of the procedure itself:
	//
	//   - Every run that passes through the phase plans an action again, and runs all its steps,
	//     also in a continued job. So each step must be a read, or idempotent.
	//   - They are never the reason to take a node out, and [Uncordon] does not ask for them.
	//   - They must not restart the node.
	//   - A step keeps its own ID. Default: the action's name.
	//   - The phases BeforeJob and AfterJob are not allowed.
	//   - They can be waived only if they say so.
	//   - Checks of one name may stand at Planning, at NextNode, and at one further moment.
	//
	// An [Upgrade] also plans the phase [Upgraded] when it is submitted, and leaves a post-upgrade
	// out if all actions say [NotNeeded] without a reason.
	//
	// [PostRebuild] of a master or worker runs only the actions whose Ops name OpPostRebuild.
	Actions []Action
	Checks  []Check
	// Tests must pass before the disruption of a healthy node, before its uncordon, and again
	// afterwards: see [TestScope]. Default: none.
	Tests Tester

	// Layout returns the files and disks of a node, without I/O. The role is empty for a node that
	// the inventory no longer has. Default: root/.ssh of masters and workers, Ceph's files of
	// storage nodes, and no disks.
	Layout func(lifecycle.Node) Layout
	// SuppliesStaticPods means that each new system makes its static pods and their files, apart
	// from those in Layout. Default: each [Backup] finds and saves the site's own.
	SuppliesStaticPods bool
	// DisposableRoot means that nodes keep no data on their root file system, so a rebuild scans
	// for unsaved files only if [Site].DisposablePaths is not nil.
	DisposableRoot bool
	// IdentityFile is the absolute path of a file that has the node's XName, and that each
	// installation creates again. A wipe needs it. Without it, XNames are not compared, and an
	// installation is known by [StampFile] and its root file system.
	IdentityFile string

	// Boot is set if nodes boot from the network at every boot. Default: they boot by their own
	// boot order, except for an installation. Only [StampFile] then tells a node's image, and an
	// [Upgrade] reinstalls every node without that file.
	Boot BootService
	// CheckFirstBoot refuses an installation whose first boot would harm the cluster, such as by
	// creating a new one. It is called after the actions of [BeforeDisruption]: before the erasing,
	// and again before the boot.
	CheckFirstBoot func(context.Context, Order) error
	// EtcdPeers is set if etcd runs on the masters outside Kubernetes, with members named as the
	// nodes. It returns the peer URL of each master by name. Default: a rebuild removes the member
	// that has the master's name, and the phase [Join] must add the new one, as kubeadm does.
	EtcdPeers func(ctx context.Context, masters []lifecycle.Node) (map[string]string, error)

	// CheckSpec refuses, without I/O, a spec whose images, Configuration, StorageConfiguration,
	// GlobalData or Docs the platform cannot apply. Default: all of these but images are refused.
	CheckSpec func(Spec) error
	// Note returns what a new installation of a master or worker must get back besides its files
	// and labels. Each backup keeps the note, so it must contain no secrets. See [Outline.Note].
	Note func(context.Context, Task) (json.RawMessage, error)
	// Ping returns a temporary error while a service that the platform's steps need is down. A run
	// that has erased its node then waits instead of failing: see [Timeouts.Outage].
	Ping func(context.Context, lifecycle.Node) error
}

// Layout describes the files and disks of one node.
type Layout struct {
	// Paths are the files and directories of each backup, relative to /. A node in service has
	// RequiredPaths, which are some of Paths.
	Paths, RequiredPaths []string
	// BackupOptions accept what the archives may contain, such as links out of Paths.
	BackupOptions []backup.Option
	// Disks tell the node's own installation from foreign data, for the wipe of the running node.
	// Default: the run wipes nothing, and only the [Installer] erases.
	Disks DiskLayout
	Ceph  CephLayout // of a storage node
	// GoesLast puts the node behind all others in a job that rebuilds several roles.
	GoesLast bool
}

// CephLayout is what a storage node has besides the daemons of cephadm.
type CephLayout struct {
	// Services are the systemd units that use Ceph's file systems, and so stop and start with Ceph.
	Services []string
	// Registry is the host from which a new system pulls Ceph's images before it rejoins. Default:
	// cephadm pulls each image when it needs it.
	Registry string
}

// DiskLayout lists what belongs to a node's own installation. Any other content of a disk refuses
// the wipe. See [Wipe].
type DiskLayout struct {
	// SystemMounts are the mount points of the running system, whose disks only a boot can erase.
	// Required.
	SystemMounts []string
	// Mounts are the other mount points, in the order in which the wipe unmounts them.
	Mounts []string
	// Services are the systemd units that use Mounts.
	Services []string
	// MediumMounts are the mount points of a USB stick that the wipe ejects, in the order of
	// Mounts.
	MediumMounts []string
	// VolumeGroups are patterns for the names of LVM's groups, as in [path.Match].
	VolumeGroups []string
	Labels       []string // of file systems
	Arrays       []string // names of MD arrays
	Crypt        string   // label and open device of a LUKS container
}

// BootService is the service from which the nodes of a [Platform] boot at every boot.
//
// BootService may gain methods before v1: see "Compatibility" in docs/limits.md.
type BootService interface {
	// SetParameters applies Image, GlobalData and Configuration of the order, verifies that, and
	// arms nothing. SetParameters is idempotent.
	SetParameters(context.Context, Order) error
	// CheckBoot refuses a restart after which the node could not boot, and changes nothing.
	CheckBoot(context.Context, NextBoot) error
	// ReadCmdline returns the settings with which a node has booted, without I/O. The result is
	// false for a boot from disk.
	ReadCmdline(node lifecycle.Node, cmdline string) (BootSettings, bool)
	// Traits tells how an image installs a storage node. With an error, it returns the most
	// cautious traits that it knows to be possible.
	Traits(context.Context, ImageRef) (ImageTraits, error)
}

// NextBoot is a restart that [BootService].CheckBoot judges.
type NextBoot struct {
	Node lifecycle.Node
	Host Host
	// Installs reports that the boot installs a system.
	Installs bool
	// IsDown reports that the node is wiped, or is unreachable. Only a boot can recover the node,
	// so refuse only a wrong image.
	IsDown bool
	// Planning is as in [Order].
	Planning bool
}

// ImageTraits tell how an image installs a storage node that is not armed.
type ImageTraits struct {
	// NeedsBlankDisks means that the image installs itself if the system disks have no partition
	// tables. Other images need the tables, and an order with KeepsData.
	NeedsBlankDisks bool `json:"needsBlankDisks,omitempty"`
	// RisksOSDs means that the image may partition any disk if it finds no system: see
	// [ErrBootRisksOSDs].
	RisksOSDs bool `json:"risksOSDs,omitempty"`
}

// layoutOf returns the layout of the platform, or the default.
func (s *Site) layoutOf(node lifecycle.Node) Layout {
	if s.Platform.Layout != nil {
		return s.Platform.Layout(node)
	}
	cephLinks := []backup.Option{backup.AllowLinksTo("/dev", "/etc/ceph", "/var/lib/ceph")}
	switch node.Role {
	case lifecycle.Master, lifecycle.Worker:
		return Layout{Paths: []string{"root/.ssh"}, BackupOptions: []backup.Option{backup.AllowEmpty()}}
	case lifecycle.Storage:
		paths := []string{"etc/ceph", "var/lib/ceph"}
		return Layout{Paths: paths, RequiredPaths: paths, BackupOptions: cephLinks}
	}
	return Layout{BackupOptions: cephLinks}
}

func (s *Site) diskLayoutOf(node lifecycle.Node) disk.Layout {
	return disk.Layout(s.layoutOf(node).Disks)
}

// readCmdline is the ReadCmdline of the machines of a site with Platform.Boot.
func (s *Site) readCmdline(node lifecycle.Node, cmdline string) machine.Booted {
	b, fromNetwork := s.Platform.Boot.ReadCmdline(node, cmdline)
	return machine.Booted{
		FromNetwork: fromNetwork, Image: machine.Image(b.Image), System: b.System, Installs: b.Armed || b.ResetsSystem,
	}
}

// checkPlatformFitsSpec refuses, without I/O, what the site or its platform would not apply.
func (s *Site) checkPlatformFitsSpec(spec Spec) error {
	if err := unsaved.CheckPatterns(s.DisposablePaths); err != nil && spec.Op.has(usesStore) {
		return err
	}
	hasPlatformField := spec.Configuration+spec.StorageConfiguration+spec.Docs != "" || len(spec.GlobalData) > 0
	switch {
	case spec.Op == OpUpgrade && isNil(s.Installer):
		return lifecycle.Invalid.Errorf("upgrade reinstalls nodes, and the site has no installer; " +
			"to upgrade nodes with a script, use maintain")
	case s.ExternalEtcd && s.Platform.EtcdPeers != nil && spec.Op.has(takesOut):
		return lifecycle.Invalid.Errorf("the masters of this platform run etcd; unset Site.ExternalEtcd")
	case s.Platform.CheckSpec != nil:
		return s.Platform.CheckSpec(spec)
	case hasPlatformField:
		return lifecycle.Invalid.Errorf(
			"the site has no platform that applies a configuration, global data or docs; leave them out")
	}
	return nil
}

// allActions returns the actions of the platform, and then those of the site, each with its
// WaiverRule.
func (s *Site) allActions() []Action {
	all := slices.Concat(s.Platform.Actions, s.Actions)
	for i, a := range all {
		all[i].Waiver = a.Waiver.orDefault(i >= len(all)-len(s.Actions))
	}
	return all
}

// allChecks is like allActions, and begins with the built-in checks.
func (s *Site) allChecks() []Check {
	all := slices.Concat(s.builtInChecks(), s.Platform.Checks, s.Checks)
	for i, c := range all {
		all[i].Waiver = c.Waiver.orDefault(i >= len(all)-len(s.Checks))
	}
	return all
}

func (s *Site) allScopes() []scope {
	return slices.Concat(mapScopes(s.allActions()), mapScopes(s.allChecks()))
}

// mayReinstall reports whether a run could have erased the node, so that the installer and the
// backup store know its state.
func (s *Site) mayReinstall(node lifecycle.Node) bool {
	if node.XName != "" {
		return true
	}
	return !isNil(s.Installer) && s.Platform.IdentityFile == ""
}

// keepsRunningImage reports whether nodes boot their installed image, whatever the installer's
// default is.
func (s *Site) keepsRunningImage() bool {
	return isNil(s.Platform.Boot) && s.Platform.IdentityFile == ""
}
