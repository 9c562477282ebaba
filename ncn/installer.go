package ncn

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Installer makes a node install a new system at its next network boot. Register it in
// [Site.Installer]. The run checks its permit and its lease, wipes the node, and controls the
// power. Implementations are safe for concurrent use.
type Installer interface {
	// Check refuses an order that could not be carried out now, and changes nothing. Check is
	// called at planning, and again up to the erasing. A temporary error makes a run wait.
	Check(context.Context, Order) error
	// Arm makes the node's next network boot carry out the order, and verifies that. Arm is
	// idempotent. Without [Platform].Boot, Arm also sets the image, and Status must then show it.
	// The run calls Arm after its own wipe, so Check must find what could make Arm fail.
	Arm(context.Context, Order) error
	// Status tells what the node's next network boot would do.
	Status(context.Context, lifecycle.Node) (InstallStatus, error)
	// Disarm undoes every Arm, whoever has called it, and verifies that. Disarm is idempotent.
	Disarm(context.Context, lifecycle.Node) error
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

	// UUID is the machine's DMI UUID. Erase are the disks that may be erased, and Keep those that
	// must survive. All three are empty for a Silent node.
	UUID        string
	Erase, Keep []Disk
	// KeepsData means that only the system is replaced, and the node's OSDs must survive. An
	// installer that cannot guarantee that must refuse the order in Check.
	KeepsData bool
	// Silent reports that the node did not answer at planning.
	Silent bool
	// Planning reports that no run has begun. Do not refuse then for a fault that passes by itself,
	// such as a pod that another node's drain is moving.
	Planning bool
}

// InstallStatus is the state of a node at its [Installer].
type InstallStatus struct {
	// Next are the settings of the node's next network boot.
	Next BootSettings
	// Fetched changes whenever the node boots from the network, as the time of that boot does. No
	// installation may begin without such a change.
	Fetched int64
	// HostKeys are the SSH host keys that the node has announced, in authorized_keys form: see
	// [HostKeyAnnounced].
	HostKeys []string
}

// BootSettings tell what a network boot does.
type BootSettings struct {
	Image ImageRef `json:"image,omitzero"` // zero if unknown
	// Armed means that the boot erases all disks, and installs Image.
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
