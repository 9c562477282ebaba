// Package permit keeps the permission to erase one installation of one node (I21).
//
// The permits of a node form a log in the backup store, where every controller sees them. Each
// entry repeats what later runs need, so they read only the newest one. The store refuses to
// replace an object, so two runs cannot append the same entry. On an S3 server without conditional
// writes, two simultaneous runs can, and the loser notices at its next step.
package permit

import (
	"cmp"
	"time"

	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Stage tells how far a permit has been used.
type Stage string

// The stages. A permit passes through Erased or Armed, and a later permit supersedes it at any
// stage. An armed node that could not be turned on returns to Granted.
const (
	Granted Stage = "granted" // the installation may still be intact
	Erased  Stage = "erased"  // the installation is wiped; its system may still boot
	Armed   Stage = "armed"   // the installation is intact and off, and the next boot may replace it
	Spent   Stage = "spent"   // a new installation was seen
	Damaged Stage = "damaged" // the entry cannot be read, and permits nothing
)

// Unknown is the installation of an unreachable node, and that no record names.
const Unknown = "unknown"

// Permit lets one run replace one installation. The zero Permit is that of a node without any.
type Permit struct {
	Serial int       `json:"serial,omitempty"` // position in the node's log, from 1
	Grant  int       `json:"grant,omitempty"`  // serial of the permit's first entry
	Stage  Stage     `json:"stage"`
	Time   time.Time `json:"time,omitzero"` // of the grant
	Run    string    `json:"run"`
	Job    string    `json:"job,omitempty"`
	// ArmedBy is the earlier Run that has armed the node, if this Run only boots the node.
	ArmedBy string `json:"armedBy,omitempty"`
	// FollowsWipe means that the earlier permit [Permit.HasWiped] the node.
	FollowsWipe bool `json:"followsWipe,omitempty"`

	Installation string   `json:"installation"`
	Disks        []string `json:"disks,omitempty"` // IDs; empty if the node could not list its disks
	OSDs         []int    `json:"osds,omitempty"`  // that were given up
	Backup       string   `json:"backup"`          // the files for the new installation
	// Record tells what the new installation lacks, even if its backups vanish.
	Record files.Extract `json:"record,omitzero"`

	// Unreachable means that the node did not respond. Unless the installation was erased already,
	// AcceptedBy has accepted the loss of its changes since Backup.
	Unreachable bool   `json:"unreachable,omitempty"`
	AcceptedBy  string `json:"acceptedBy,omitempty"`

	Before    *machine.Image `json:"before,omitempty"` // the image that the node last ran in service
	After     *machine.Image `json:"after,omitempty"`
	RollsBack bool           `json:"rollsBack,omitempty"`

	HostKey *boot.HostKeyChange `json:"hostKey,omitempty"` // vouches for the new installation

	// LastFetch identifies the node's last network boot before this entry was written. No
	// installation begins without a further one.
	LastFetch int64 `json:"lastFetch,omitempty"`
	// LastSeen is the last time at which the installation responded, and so had its disks.
	LastSeen time.Time `json:"lastSeen,omitzero"`

	// Newest is the installation that has spent this permit, or else an earlier one.
	Newest Installation `json:"newest,omitzero"`
	// EarlierChange is the last change of image before this permit.
	EarlierChange *ImageChange `json:"earlierChange,omitempty"`
}

// Installation is an installation that was made under a permit.
type Installation struct {
	ID    string `json:"id"`
	Grant int    `json:"grant"` // of that permit
	Job   string `json:"job,omitempty"`
	// Serial is that of the entry with which the job SeenBy has recorded the installation.
	Serial int    `json:"serial"`
	SeenBy string `json:"seenBy,omitempty"`
}

// ImageChange is a rebuild that a rollback can undo.
type ImageChange struct {
	Job  string        `json:"job,omitempty"`
	Time time.Time     `json:"time"`
	From machine.Image `json:"from"`
	To   machine.Image `json:"to"`
}

// Order returns the ID under which the installer knows the installation.
func (p Permit) Order() string { return cmp.Or(p.ArmedBy, p.Run) }

// AwaitsInstallation reports whether the next system of the node is the one that the permit allows.
func (p Permit) AwaitsInstallation() bool { return p.Stage == Erased || p.Stage == Armed }

// HasWiped reports whether the node was wiped under this permit or an earlier one, and no new
// installation was seen since.
func (p Permit) HasWiped() bool {
	if p.Stage == Erased {
		return true
	}
	return p.FollowsWipe && p.Stage != Spent
}

// SightLifetime is how long a node that is off is taken to be as it was last seen. Nothing records
// a boot from disk, or a disk that is pulled.
const SightLifetime = 4 * time.Hour

// WasSeenRecently reports whether the installation has responded within the last hours.
func (p Permit) WasSeenRecently() bool { return time.Since(p.LastSeen) < SightLifetime }

// IsReplacedBy reports whether id is a complete installation other than the permit's. The record of
// an unreachable node may be outdated, so its successor must also be younger than the permit.
func (p Permit) IsReplacedBy(id machine.Identity) bool {
	isOther := id.Installed != "" && id.Installed != p.Installation && id.Wiped == ""
	if p.Unreachable && id.InstalledAt().Before(p.Time.Truncate(time.Second)) {
		return false
	}
	return isOther && id.CloudInit == "finished"
}

// SpentBy returns the next entry, which records that the job seenBy has seen the installation id.
func (p Permit) SpentBy(id machine.Identity, seenBy string) Permit {
	p.Serial++
	p.Stage = Spent
	p.Newest = Installation{ID: id.Installed, Grant: p.Grant, Job: p.Job, Serial: p.Serial, SeenBy: seenBy}
	if image := id.Booted.Image.OrNil(); image != nil {
		p.After = image
	}
	return p
}

// ConfirmsImage reports whether id is the installation that has spent the permit, and so has the
// permit's image. nil stands for any image.
func (p Permit) ConfirmsImage(id machine.Identity, image *machine.Image) bool {
	if p.Stage != Spent || p.Newest.ID != id.Installed {
		return false
	}
	if image == nil {
		return true
	}
	return p.After != nil && *p.After == *image
}

// State is a node's newest permit, with the evidence of its use.
type State struct {
	Permit
	// HasBooted means that the node has booted from the network since the entry, or may have. The
	// node may then have an installation that nobody has seen. The boot of an installer that was
	// refused does not count.
	HasBooted bool
}

// HasNothingToLose reports whether the node's installation was just wiped, and none has followed.
func (s State) HasNothingToLose() bool {
	return s.Stage == Erased && !s.HasBooted && s.WasSeenRecently()
}

// MayHaveErased reports whether the permit has cost the node its installation, or may have. id is
// the node's response, or zero.
func (s State) MayHaveErased(id machine.Identity) bool {
	switch {
	case s.Stage == Spent, s.Stage == Erased:
		return true
	case id.Boot != "" && id.Installed == s.Installation:
		return id.Wiped != ""
	}
	return s.Stage == Armed && s.HasBooted
}

// LastImageChange returns the change that a rollback undoes, or nil. A rollback is no such change,
// and neither is an attempt that has erased nothing.
func (s State) LastImageChange(id machine.Identity) *ImageChange {
	changesImage := s.Before != nil && s.After != nil && *s.Before != *s.After
	if !changesImage || s.RollsBack || !s.MayHaveErased(id) {
		return s.EarlierChange
	}
	return &ImageChange{Job: s.Job, Time: s.Time, From: *s.Before, To: *s.After}
}
