// Package permit manages reinstall permits. A reinstall permit allows one run to erase one OS
// installation of one node. A run may wipe a node, or arm it (configure it to erase and reinstall
// itself at its next boot), only under the newest permit (I21).
//
// The permits of a node form a log in the backup store, where every controller sees them. Each
// entry repeats what later runs need, so they read only the newest one. The store never replaces an
// object, so two runs cannot append the same entry. On an S3 server without conditional writes, two
// simultaneous runs can, and the loser notices at its next step.
package permit

import (
	"cmp"
	"time"

	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Stage describes how far a permit has been used.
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

// Unknown identifies the installation of an unreachable node when no record names it.
const Unknown = "unknown"

// Permit allows one run to replace one installation. The zero value means that the node has no
// permit.
type Permit struct {
	Serial int       `json:"serial,omitempty"` // position in the node's log, from 1
	Grant  int       `json:"grant,omitempty"`  // serial of the permit's first entry
	Stage  Stage     `json:"stage"`
	Time   time.Time `json:"time,omitzero"` // when the permit was granted
	Run    string    `json:"run"`
	Job    string    `json:"job,omitempty"`
	// ArmedBy is the earlier Run that armed the node, if this Run only boots it.
	ArmedBy string `json:"armedBy,omitempty"`
	// FollowsWipe is true if [Permit.HasWiped] was true for the previous permit.
	FollowsWipe bool `json:"followsWipe,omitempty"`

	Installation string   `json:"installation"`
	Disks        []string `json:"disks,omitempty"` // IDs; empty if the node could not list its disks
	OSDs         []int    `json:"osds,omitempty"`  // OSDs whose loss was accepted
	Backup       string   `json:"backup"`          // the files for the new installation
	// Record describes what the new installation is missing, even if its backups are lost.
	Record files.Extract `json:"record,omitzero"`

	// Unreachable is true if the node did not respond. Unless the installation was already erased,
	// AcceptedBy is who accepted the loss of the changes made since Backup.
	Unreachable bool   `json:"unreachable,omitempty"`
	AcceptedBy  string `json:"acceptedBy,omitempty"`

	Before    *machine.Image `json:"before,omitempty"` // the image that the node last ran in service
	After     *machine.Image `json:"after,omitempty"`
	RollsBack bool           `json:"rollsBack,omitempty"`

	HostKey *boot.HostKeyChange `json:"hostKey,omitempty"` // authenticates the new installation

	// LastFetch identifies the node's last network boot before this entry was written. An
	// installation cannot begin without another one.
	LastFetch int64 `json:"lastFetch,omitempty"`
	// LastSeen is when the installation last responded, which shows that it still had its disks.
	LastSeen time.Time `json:"lastSeen,omitzero"`

	// Newest is the installation that has spent this permit, or else an earlier one.
	Newest Installation `json:"newest,omitzero"`
	// EarlierChange is the last image change before this permit.
	EarlierChange *ImageChange `json:"earlierChange,omitempty"`
}

// Installation is an installation that was made under a permit.
type Installation struct {
	ID    string `json:"id"`
	Grant int    `json:"grant"` // Permit.Grant of that permit
	Job   string `json:"job,omitempty"`
	// Serial identifies the entry in which the job SeenBy recorded the installation.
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

// AwaitsInstallation reports whether the node's next system will be the one that the permit allows.
func (p Permit) AwaitsInstallation() bool { return p.Stage == Erased || p.Stage == Armed }

// HasWiped reports whether the node was wiped under this permit or an earlier one, and no new
// installation was seen since.
func (p Permit) HasWiped() bool {
	if p.Stage == Erased {
		return true
	}
	return p.FollowsWipe && p.Stage != Spent
}

// ObservationLifetime is how long a powered-off node is assumed to be as it was last seen. The
// limit is needed because nothing records a boot from disk or the removal of a disk.
const ObservationLifetime = 4 * time.Hour

// WasSeenRecently reports whether the installation has responded within ObservationLifetime.
func (p Permit) WasSeenRecently() bool { return time.Since(p.LastSeen) < ObservationLifetime }

// IsReplacedBy reports whether id is a complete installation other than the permit's. The record of
// an unreachable node may be outdated, so in that case id must also be newer than the permit.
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

// ConfirmsImage reports whether id is the installation that has spent the permit, and the permit
// was for image. A nil image matches any image.
func (p Permit) ConfirmsImage(id machine.Identity, image *machine.Image) bool {
	if p.Stage != Spent || p.Newest.ID != id.Installed {
		return false
	}
	if image == nil {
		return true
	}
	return p.After != nil && *p.After == *image
}

// State is a node's newest permit, together with evidence of whether it was used.
type State struct {
	Permit
	// HasBooted is true if the node has, or may have, booted from the network since the entry was
	// written. It may then have an installation that nobody has seen. Booting an installer that was
	// refused does not count.
	HasBooted bool
}

// HasNothingToLose reports whether the node's installation was wiped recently, and no new one has
// followed.
func (s State) HasNothingToLose() bool {
	return s.Stage == Erased && !s.HasBooted && s.WasSeenRecently()
}

// MayHaveErased reports whether the node's installation has, or may have, been erased under the
// permit. id is the node's response, or the zero value if it did not respond.
func (s State) MayHaveErased(id machine.Identity) bool {
	switch {
	case s.Stage == Spent || s.Stage == Erased:
		return true
	case id.Boot != "" && id.Installed == s.Installation:
		return id.Wiped != ""
	}
	return s.Stage == Armed && s.HasBooted
}

// LastImageChange returns the change that a rollback would undo, or nil. Rollbacks do not count as
// changes, and neither do attempts that erased nothing.
func (s State) LastImageChange(id machine.Identity) *ImageChange {
	changesImage := s.Before != nil && s.After != nil && *s.Before != *s.After
	if !changesImage || s.RollsBack || !s.MayHaveErased(id) {
		return s.EarlierChange
	}
	return &ImageChange{Job: s.Job, Time: s.Time, From: *s.Before, To: *s.After}
}
