package ncn

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
)

// Installer makes a node install a new system at its next network boot. Register it in
// [Site.Installer]. The run checks its permit and its lease, and controls the power. If the node's
// [Layout] has Disks, the run wipes the node first. Otherwise only the installation erases it.
// The installation should write [StampFile]: without it, each upgrade reinstalls the node.
// Implementations are safe for concurrent use. Packages csm, netboot and cmdinstall have one each.
// Test your own with package installertest.
//
// Plans and steps retry Check and Status after a temporary error, such as [lifecycle.Unavailable],
// for at least 12 polling intervals: a minute by default.
//
// Without an installer, a site can be drained, rebooted and maintained, and nothing is erased.
// Without a wipe, the machine is identified by its host key and its DMI UUID. An installer that
// asks before it writes, such as netboot, compares the UUID and the disks again on the node. The
// new system mounts the data of the kept disks again before it joins.
//
// Installer may gain methods before v1: see "Compatibility" in docs/limits.md.
type Installer interface {
	// Check refuses an order that could not be carried out now, and changes nothing. Check is
	// called at planning, and again up to the erasing.
	Check(context.Context, Order) error
	// Arm makes the node's next network boot carry out the order, and verifies that. Arm is
	// idempotent. Without [Platform].Boot, Arm also sets the image, and Status must then show it.
	// The node is out of service by then, so Check must find what could make Arm fail.
	Arm(context.Context, Order) error
	// Status tells what the node's next network boot would do, and whether its installation has
	// failed. Status changes nothing.
	Status(context.Context, lifecycle.Node) (InstallStatus, error)
	// Disarm undoes every Arm, whoever has called it, and verifies that. Disarm is idempotent.
	Disarm(context.Context, lifecycle.Node) error

	// Asks reports whether this is an asking installer, whose boot changes nothing: its program on
	// the node asks before it writes, and gets the disks of the order or a refusal. Only such an
	// installer can guarantee that Order.Keep survives: with others, each kept disk is a [Loss].
	// The result is constant.
	//
	// Status must then report Order, Stage and Fetched. The installation must announce its host
	// key, and write [StampFile]. After a refusal, and after Disarm, a program that waits must
	// restart the node.
	Asks() bool
	// Admit lets the program that has asked write to the disks of Order.Erase. Admit is idempotent,
	// and refuses an order that has not reached the stage InstallAsking. The run repeats Admit
	// until the installation has begun, so the permission may lapse soon. Admit is called only if
	// the installer asks; other installers return [errors.ErrUnsupported].
	Admit(context.Context, Order) error
}

func (s *Site) installerAsks() bool { return !isNil(s.Installer) && s.Installer.Asks() }

// StampFile identifies an installation at a site without [Platform].IdentityFile. Its three lines
// are the ID of the [Order], and the Path and the Version of its image. A node without this file is
// known by its root file system, and its image is unknown.
const StampFile = "/var/lib/lifecycle/installed"

// Disk is a disk of a node.
type Disk struct {
	// ID is "wwn-…", or "serial-…" without a WWN. The ID stays when devices are renumbered.
	ID    string `json:"id"`
	Size  int64  `json:"size"` // in bytes; 0 if unknown
	Model string `json:"model,omitempty"`
	// Serial is set for a disk that an installer must keep, and may know by another WWN.
	Serial string `json:"serial,omitempty"`
	Name   string `json:"name"` // the kernel's name at the time, for people only: it may change
}

// exportDisks returns the disks of the lists in their public type.
func exportDisks(lists ...[]disk.Disk) (all []Disk) {
	for _, d := range slices.Concat(lists...) {
		all = append(all, Disk(d))
	}
	return all
}

// Order is the installation of one node, as its permit allows it.
type Order struct {
	// ID is unique for the run, and safe in a file name. It is empty in [CanReturn].
	ID   string
	Node lifecycle.Node
	Host Host
	// Image is the image to install. nil means the image that the node is set to boot.
	Image *ImageRef
	// GlobalData and Configuration are those of the [Spec], for [BootService].SetParameters.
	GlobalData    map[string]any
	Configuration string

	// UUID is the machine's DMI UUID. Erase are the disks that may be erased, at an
	// asking installer with the disk for the new system first. Keep are those that
	// must survive. An Unreachable node has no Keep, and UUID only if a backup has recorded it. Its
	// Erase are named by an operator or by an earlier permit, and have no Size; only the order of
	// an asking installer has them. In [CanReturn], all three are empty.
	UUID        string
	Erase, Keep []Disk
	// Mirror is the number of disks, from the start of Erase, on which the new root file system
	// must be a RAID1, as the old one was. 0 means no mirror. An asking installer that would not
	// build the mirror must refuse the order in Check with [ErrCannotMirror]. Others always get 0.
	// Check refuses a Mirror above the number of disks in the same way.
	Mirror int
	// KeepsData means that only the system is replaced, and the node's OSDs must survive. An
	// installer that cannot guarantee that must refuse the order in Check.
	KeepsData bool
	// Unreachable reports that the node did not respond at planning.
	Unreachable bool
	// Planning reports that no run has begun. Do not refuse then for a fault that passes by itself,
	// such as a pod that another node's drain is moving.
	Planning bool
}

// ErrCannotMirror is in the error of [Installer].Check for an order whose Mirror would be ignored.
// The plan then lists the mirror as a loss.
var ErrCannotMirror error = lifecycle.Sentinel("the installer does not build a mirror")

// InstallStatus is the state of a node at its [Installer].
type InstallStatus struct {
	// Next are the settings of the node's next network boot.
	Next BootSettings
	// Fetched is 0 if the installer does not see boots. Otherwise it is positive, even before the
	// first boot, and changes when the node boots from the network, as the time of that boot does.
	// No installation may begin without such a change, and Arm and Disarm must not cause one.
	Fetched int64
	// HostKeys are the SSH host keys that the node has announced, in authorized_keys form: see
	// [HostKeyAnnounced].
	HostKeys []string

	// Order is the ID of the node's newest order, Stage its progress, and Reason the cause of
	// InstallRefused or InstallFailed. Only an asking installer must set them.
	//
	// Every installer may report InstallFailed, which fails the run with the Reason, even if the
	// node boots. The failure of another Order is ignored. Disarm must keep a failure. A failure
	// without an Order must end with Arm, or when the next installation begins.
	Order  string
	Stage  InstallStage
	Reason string
}

// InstallStage is the progress of an order.
type InstallStage string

// The stages. Next.Armed holds in the first two. From InstallBegun on, disks may have been written.
const (
	InstallArmed  InstallStage = "armed"  // the next network boot starts the installer
	InstallAsking InstallStage = "asking" // the installer has shown the right board and disks, and waits
	InstallBegun  InstallStage = "begun"  // the installer has got its disks
	InstallDone   InstallStage = "done"   // the installer has finished, and announced the host key
	InstallFailed InstallStage = "failed" // the installer has reported a failure
	// InstallRefused means that nothing was written, and nothing will be: the board or the disks
	// differ, the node was disarmed, or the run has ended.
	InstallRefused InstallStage = "refused"
)

// BootSettings tell what a network boot does.
type BootSettings struct {
	Image ImageRef `json:"image,omitzero"` // zero if unknown
	// Armed means that the boot starts the installation of Image, which may erase all disks unless
	// the installer asks.
	Armed bool `json:"armed,omitempty"`
	// ResetsSystem means that the boot replaces the system, and keeps the data disks.
	ResetsSystem bool `json:"resetsSystem,omitempty"`
	// System names the installation on the node's disks that the boot starts, if they can hold
	// several. A reboot is refused if that is not the running one.
	System string `json:"system,omitempty"`
}

// ImageRef names an image. The site's [Installer] gives the fields their meaning: for CSM, see
// package csm.
type ImageRef struct {
	Path    string `json:"path"`
	Version string `json:"version"`
}

// String returns "PATH/VERSION", or "" for the zero ImageRef.
func (i ImageRef) String() string { return strings.TrimSuffix(i.Path+"/"+i.Version, "/") }

// HostKeySource selects what vouches for the SSH host key of a reinstalled node. With each source,
// the run must have turned the node off and on, the node must have fetched its boot script, and the
// machine must report the expected xname and DMI UUID on a new boot. See SECURITY.md.
//
// A plan that erases a node is refused as Precondition if the source does not vouch for the node's
// current key, except for HostKeyAnnounced with an asking installer.
type HostKeySource string

// The sources.
const (
	// HostKeyFirstBoot accepts the key of the machine that responds at the node's
	// address. It needs nothing from the site.
	HostKeyFirstBoot HostKeySource = boot.HostKeyFirstBoot // "first-boot"
	// HostKeyAnnounced accepts only a key that the node has announced to the installer. The
	// images of CSM 1.2 to 1.6 post nothing: the site must add a command to runcmd.
	HostKeyAnnounced HostKeySource = boot.HostKeyAnnounced // "announced"
	// HostKeyCA accepts only a certificate of a host CA that Site.Exec trusts, and stores no key.
	HostKeyCA HostKeySource = boot.HostKeyCA // "ca"
)

// validate refuses an unknown source as Invalid. For the empty source, see [Site.HostKeys].
func (s HostKeySource) validate() error {
	switch s {
	case "", HostKeyFirstBoot, HostKeyAnnounced, HostKeyCA:
		return nil
	}
	return lifecycle.Invalid.Errorf("unknown host key source %q: want %s, %s or %s",
		s, HostKeyFirstBoot, HostKeyAnnounced, HostKeyCA)
}

func (s *Site) hostKeySource() HostKeySource {
	if s.installerAsks() {
		return cmp.Or(s.HostKeys, HostKeyAnnounced)
	}
	return cmp.Or(s.HostKeys, HostKeyFirstBoot)
}
