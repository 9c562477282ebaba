package ncn

import (
	"slices"
	"time"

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
	"github.com/ncnkit/lifecycle/ncn/internal/platform"
	"github.com/ncnkit/lifecycle/ncn/services"
	"github.com/ncnkit/lifecycle/power"
)

// Facts are read from a node when a plan is made, and never again during its run, because the
// answers could change. The journal keeps them as JSON.
type Facts struct {
	Node    lifecycle.Node `json:"node"`
	Planned time.Time      `json:"planned"`
	Plan    string         `json:"plan"` // ID of the plan; the run of a rollout has another ID

	UUID string `json:"uuid,omitempty"` // DMI UUID of the machine
	Boot string `json:"boot,omitempty"` // boot ID of the machine

	Installed string `json:"installed,omitempty"` // identifies the installation that the machine runs

	HostKey *HostKeyChange `json:"hostKey,omitempty"` // nil if the node must keep its host key

	// The disks: WipeTargets are erased while the node runs, System disks at its next boot, and
	// Kept disks hold OSDs.
	disk.Selection
	restartState

	recoveryState
	Permits *permit.Facts `json:"permits,omitempty"` // nil if the plan does not use the backup store

	// the node in Kubernetes; zero if it is not there
	Kube          kube.NodeSnapshot `json:"kube,omitzero"`
	CordonedByRun string            `json:"leftBy,omitempty"`  // the ended run that left the node cordoned
	LeftOut       bool              `json:"leftOut,omitempty"` // the node has a cordon of a run, which is neither taken over nor a drain
	NewNode       bool              `json:"newNode,omitempty"` // the Node was registered again, and lacks its labels
	// optional transports of the site that the plan uses
	OptionalTransports []string             `json:"optional,omitempty"`
	Images             []string             `json:"images,omitempty"`     // images that the other workers must have
	Projections        services.Projections `json:"projections,omitzero"` // whether the node projected content (CPS)

	Etcd *Member `json:"etcd,omitempty"` // the etcd member of a master
	OSDs *OSDs   `json:"osds,omitempty"` // the OSDs that the plan destroys

	ownFacts

	Platform Features `json:"platform,omitzero"`

	Docs *DocsFile `json:"docs,omitempty"` // the package to install

	InUpgrade   bool   `json:"inUpgrade,omitempty"` // the rebuild is part of an upgrade
	ReplacesRun string `json:"follows,omitempty"`   // the failed run of the same job that this plan replaces
	UpToDate    bool   `json:"upToDate,omitempty"`  // the job's work is done on the node, so the plan only verifies it
	Idle        bool   `json:"idle,omitempty"`      // a maintenance has nothing to do on the node
	HeldBy      string `json:"heldBy,omitempty"`    // for a disarm: the interrupted run that holds the node's lock

	LastFetch int64       `json:"fetched,omitempty"`  // when the node last fetched its boot script, in Unix seconds
	Previous  *BootParams `json:"previous,omitempty"` // the old boot parameters, for restoring them by hand

	BootOverride power.Boot `json:"bootOverride,omitzero"` // of the BMC; the run restores it. Zero for none
	// LeftOverride is the device of an override that the job's failed run may have left.
	LeftOverride power.Device `json:"leftOverride,omitempty"`
}

type (
	// Disk is a disk of a node: ID ("wwn-…", or "serial-…" without a WWN), which stays when devices
	// are renumbered, Size in bytes, Model, and Name, the kernel's name at the time.
	Disk = disk.Disk
	// Member is a master's member of etcd: its Peer URL and hexadecimal ID, and the number of
	// further members that could fail at planning (Tolerance) and until the node is back (Lowest).
	Member = controlplane.Member
	// OSDs are the OSDs of a node in the Ceph cluster FSID: All, and those that have data (In).
	OSDs = ceph.OSDs
	// Features are the optional parts of CSM that add steps to a plan, such as DVS and ISCSI.
	Features = platform.Facts
	// DocsFile is a documentation package: Name, NEVRA and SHA256.
	DocsFile = docs.File
	// HostKeyChange permits a new host key: its Source (a [HostKeySource]), the fingerprint of the
	// Old key, and the DMI UUID that the machine must report.
	HostKeyChange = boot.HostKeyChange
)

// BootParams are the boot parameters of a node.
type BootParams struct {
	Params string `json:"params"`
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
}

// recoveryState records where the node's files are, and selects the procedure of a rebuild.
type recoveryState struct {
	Backup string       `json:"backup,omitempty"` // prefix of the new backup
	Record files.Record `json:"record,omitzero"`  // metadata in the new backup's manifest
	Newest string       `json:"newest,omitempty"` // prefix of the previous backup

	// Source is what the plan restores: the prefix of a backup, [NoFiles] or [CurrentFiles].
	Source         string `json:"source,omitempty"`
	SourceIsChosen bool   `json:"sourceIsChosen,omitempty"` // the caller named Source
	LacksFiles     bool   `json:"lacksFiles,omitempty"`     // the node was erased and not restored, or does not answer

	Unreachable bool `json:"unreachable,omitempty"` // the node is rebuilt by its BMC alone
	Alive       bool `json:"alive,omitempty"`       // see [UnreachableError]
	// an earlier run of the job installed the node, so the plan only finishes the rebuild
	Finishes  bool `json:"finishes,omitempty"`
	HalfBuilt bool `json:"halfBuilt,omitempty"` // an earlier rebuild has wiped the node, and is not complete

	RisksOSDs bool `json:"risksOSDs,omitempty"` // the next image of a storage node: see [OSDRiskError]

	RollsBack     bool       `json:"rollsBack,omitempty"`
	RollbackImage *bss.Image `json:"rollbackImage,omitempty"`
}

// restartState selects the procedure of a reboot or a power operation.
type restartState struct {
	Off    bool `json:"off,omitempty"`
	Armed  bool `json:"armed,omitempty"`
	NoBMC  bool `json:"noBMC,omitempty"`  // the node restarts by a command
	NoBSS  bool `json:"noBSS,omitempty"`  // the node boots by its own boot order
	Silent bool `json:"silent,omitempty"` // the node did not answer

	// AwaitsInstall means that the boot installs a wiped storage node, which is never armed.
	AwaitsInstall bool `json:"awaitsInstall,omitempty"`

	FromDisk     bool   `json:"fromDisk,omitempty"` // the running system names no image
	Wiped        bool   `json:"wiped,omitempty"`    // the running system has lost its disks
	LiveDir      string `json:"liveDir,omitempty"`  // rd.live.dir of the running system
	RunningImage string `json:"runningImage,omitempty"`
}

func (r restartState) isInService() bool { return !r.Off && !r.Wiped && !r.Armed }

// isBroken reports whether the node did not answer at planning, or is half built.
func (f Facts) isBroken() bool { return f.Silent || f.Unreachable || f.HalfBuilt || f.Wiped }

// disksErasedAtBoot returns the disks on which the next boot installs the system, or destroys OSDs.
func (f Facts) disksErasedAtBoot() []Disk {
	if f.OSDs != nil {
		return slices.Concat(f.System, f.Kept)
	}
	return f.System
}

// nextImage returns the expected metal.server on the command line of the rebooted node, without
// scheme, host and signature, which the boot script service adds. Empty means unknown. wanted is
// the image of the spec, or nil.
func (f Facts) nextImage(wanted *bss.Image) string {
	switch {
	case wanted != nil:
		return boot.ImagePathFromURL(wanted.MetalServerURL(""))
	case f.Previous != nil:
		return boot.ImageFromCmdline(f.Previous.Params)
	}
	return ""
}

// installsSystem reports whether the node's next boot installs a new system. Any other boot that
// would install a system is refused.
func (f Facts) installsSystem(op Op) bool {
	return op.Erases() || f.Armed || f.AwaitsInstall
}

// bootsFromDisk reports whether a reboot avoids the network: the node did so last time, or a
// network boot could partition an OSD (see [OSDRiskError]).
func (f Facts) bootsFromDisk(op Op) bool {
	risksOSDs := f.RisksOSDs && f.Silent && !f.installsSystem(op)
	return op == OpReboot && (risksOSDs || f.FromDisk && f.isInService())
}

// usesOptionalTransport reports whether the plan uses an optional transport, which the site had at
// planning.
func (f Facts) usesOptionalTransport(field string) bool {
	return slices.Contains(f.OptionalTransports, field)
}

// newMachine returns the node, with the identity that it had at planning.
func (f Facts) newMachine(s *Site) machine.Machine {
	m := s.newMachine(f.Node)
	m.UUID, m.BootID = f.UUID, f.Boot
	return m
}
