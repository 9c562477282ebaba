package ncn

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
)

// Consent is an operator's decision about one node, as the node is at that time: see
// [Spec.Consent]. A [ConsentError] tells which decisions a node needs. A plain node that answers
// needs none.
//
// Consent covers one installation. A retry never renews consent, and the advice for a new job never
// includes consent that was used. To answer the refusal of a job, see [Spec.WithConsent].
type Consent struct {
	// Unreachable lets the node be rebuilt from its last backup if it is unreachable: see
	// [Unreachable]. This consent ends once the node answers a run of the job, serves Kubernetes or
	// Ceph again, or boots from the network.
	Unreachable bool `json:"unreachable,omitempty"`
	// Backup names the files that the node gets: the prefix of a backup, [CurrentFiles] or
	// [NoFiles]. If another job erases the node first, this job refuses the node with Precondition.
	// Default: the node's newest files.
	Backup string `json:"backup,omitempty"`
	// Disks are the IDs of the disks that an asking installer erases: see [EraseDisks]. Default:
	// the disks of the running system.
	Disks []string `json:"disks,omitzero"`
	// Accept has, by the ID of a [Loss], the reason for accepting that loss. An ID that the node's
	// list lacks is Invalid. An acceptance ends when the node is installed, when the loss grows, or
	// when an unreachable node answers or serves again. Only another reason then renews the
	// acceptance.
	Accept map[string]string `json:"accept,omitempty"`
	// Waive adds to [Spec.Waive] for this node.
	Waive Waivers `json:"waive,omitempty"`
}

// reasonPlaceholder stands for an operator's reason in advice.
const reasonPlaceholder = "REASON"

func (c Consent) accepts(loss string) bool { return c.Accept[loss] != "" }

func (c Consent) isEmpty() bool { return len(listSetFields(c)) == 0 }

// merge returns the consent with the decisions of a newer one.
func (c Consent) merge(newer Consent) Consent {
	c.Unreachable = c.Unreachable || newer.Unreachable
	c.Backup = cmp.Or(newer.Backup, c.Backup)
	if newer.Disks != nil {
		c.Disks = newer.Disks
	}
	if len(newer.Accept) > 0 {
		c.Accept = mergeMaps(c.Accept, newer.Accept)
	}
	if len(newer.Waive) > 0 {
		c.Waive = mergeMaps(c.Waive, newer.Waive)
	}
	return c
}

// withoutRenewable drops the decisions that an update renews by merely repeating them.
func (c Consent) withoutRenewable() Consent {
	c.Unreachable = false
	if c.Backup == CurrentFiles || c.Backup == NoFiles {
		c.Backup = ""
	}
	return c
}

func (c Consent) validate(op Op) error {
	if err := op.checkUsesFields(c); err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(c.Accept)) {
		if reason := c.Accept[id]; !isReason(reason) || reason == reasonPlaceholder {
			return lifecycle.Invalid.Errorf("accepting %.100q needs a reason of at most 500 bytes; give one", id)
		}
	}
	return cmp.Or(checkDiskIDs(c.Disks), c.Waive.validate())
}

func checkDiskIDs(ids []string) error {
	if ids != nil && len(ids) == 0 {
		return lifecycle.Invalid.Errorf("disks has an empty list; name a disk, or leave disks out")
	}
	for i, id := range ids {
		kind, value, _ := strings.Cut(id, "-")
		isKnownKind := kind == "wwn" || kind == "serial"
		switch {
		case !isKnownKind, value == "", strings.ContainsFunc(id, unicode.IsControl):
			return lifecycle.Invalid.Errorf("%.100q is not the ID of a disk; write wwn-WWN or serial-SERIAL, "+
				"with the value that lsblk -d -o WWN,SERIAL shows", id)
		case slices.Contains(ids[:i], id):
			return lifecycle.Invalid.Errorf("the disk %.100s is named twice; name it once", id)
		}
	}
	return nil
}

func (s Spec) checkConsent() error {
	for _, host := range slices.Sorted(maps.Keys(s.Consent)) {
		if err := s.Consent[host].validate(s.Op); err != nil {
			return err
		}
		switch {
		case host == onlyHost:
			return lifecycle.Invalid.Errorf("consent is for single nodes; name each node in Spec.Consent")
		case s.Force != "":
			return lifecycle.Invalid.Errorf("force asks for no consent; leave consent out")
		}
	}
	return nil
}

// onlyHost stands for the host of a call that has one.
const onlyHost = ""

// WithConsent returns the spec of a job with an operator's answers, for [job.Service.Update]. The
// answers add to the earlier consent of their nodes.
//
// An update renews Unreachable, [CurrentFiles] and [NoFiles] for each failed node that has them,
// unless the update also adds to Spec.Waive. So the result has these three only from the answers.
func (s Spec) WithConsent(answers map[string]Consent) Spec {
	earlier := s.Consent
	s.Consent = nil
	for host, c := range earlier {
		s.addConsent(host, c.withoutRenewable())
	}
	for host, c := range answers {
		s.addConsent(host, c)
	}
	return s
}

// addConsent writes to s.Consent, which must not be shared.
func (s *Spec) addConsent(host string, c Consent) {
	if c.isEmpty() && c.Disks == nil {
		return
	}
	if s.Consent == nil {
		s.Consent = map[string]Consent{}
	}
	s.Consent[host] = s.Consent[host].merge(c)
}

// consent, setConsent and destroysOSDs are for the spec of one node.
func (s Spec) consent() Consent {
	if len(s.Hosts) != 1 {
		return Consent{}
	}
	return s.Consent[s.Hosts[0]]
}

func (s *Spec) setConsent(c Consent) {
	s.Consent = nil
	s.addConsent(s.Hosts[0], c)
}

func (s Spec) destroysOSDs() bool { return s.consent().accepts(LossOSDs) }

// waiversOf returns the waivers of the request, and those for one host.
func (s Spec) waiversOf(host string) Waivers {
	return Consent{Waive: s.Waive}.merge(s.Consent[host]).Waive
}

// allWaivers returns the waivers that hold for any host.
func (s Spec) allWaivers() Waivers {
	all := mergeMaps(s.Waive, nil)
	for _, c := range s.Consent {
		maps.Copy(all, c.Waive)
	}
	return all
}

// Loss is one entry in the list of all that a node would lose, or risk (I24). [NodePreview] and
// [ConsentError] have the list, and [Consent].Accept answers it. The IDs are:
//
//	volume:NAME      the data of a PersistentVolume, or its writes since a dead node's backup
//	volume:PATH      the data in a pod's hostPath, or in a directory of Longhorn or Rook
//	data:NAME        a file system, logical volume or raw partition on a disk that is erased
//	data:PATH        files that are neither backed up nor in [Site].DisposablePaths
//	data:unknown     the files that an incomplete or missing disk scan may have missed
//	file:PATH        a file that a static pod or the control plane needs, and the backup lacks
//	action:NAME/ID   what an [Action] does not bring back, such as a flag that was edited by hand
//	mirror           the redundancy of the root file system
//	disk:ID          a further disk, which an installer that does not ask may erase
//	mount:PATH       the mount of a kept disk, if the new system cannot make it
//	writes:PATH      the changes beneath a path after its backup, as to a log
//	attributes:PATH  the ACLs, file capabilities and extended attributes beneath a backup path
//	osds             the OSDs of a storage node: see [LossOSDs]
//	board            the proof that the machine at an unreachable node's address is that node
//	outlet           the proof that the power switch feeds the node, and no other machine
//	restart          the proof that a master without a BMC runs its installer: see SECURITY.md
//	in-use           the consistency of volumes that [Restore] overwrites while pods use them
//
// A plan avoids mirror, mount, writes, attributes, osds, board and in-use where it can, and then
// lists them only once they are accepted. A run that fails for one of them names it.
type Loss struct {
	ID          string `json:"id"`
	Description string `json:"description"`      // what happens
	Remedy      string `json:"remedy,omitempty"` // how to avoid the loss
	// Accepted is the reason in the node's consent. It is empty if the loss still needs consent.
	Accepted string `json:"accepted,omitempty"`
}

// LossOSDs is the [Loss] whose acceptance lets a rebuild destroy the OSDs of a storage node. Ceph
// moves their data to other nodes first, which takes hours, and is refused when the other nodes
// cannot hold the data with all copies. Only then is the node armed, right before it is turned on.
// Until then the OSDs return to service when the run fails. At the end Ceph must have made new OSDs
// on the node: a service of its orchestrator has to cover the node (ceph orch apply osd
// --all-available-devices).
//
// An [Unreachable] node whose data cannot move, as in a cluster of three, loses its OSDs if they
// are down, and Ceph shows that every placement group is active and complete on at least two other
// nodes. Redundancy is then reduced until Ceph has filled the new OSDs; the run waits 24 hours for
// that.
const LossOSDs = "osds"

// The other losses that change a plan when they are accepted.
const (
	lossData       = "data"
	lossMirror     = "mirror"
	lossMount      = disk.MountLoss
	lossWrites     = files.WritesLoss
	lossAttributes = files.AttributesLoss
	lossBoard      = "board"
	lossOutlet     = "outlet"
	lossInUse      = "in-use"
)

// acceptedSubjects returns the subjects of the accepted losses of a kind, such as their paths.
func (c Consent) acceptedSubjects(kind string) (subjects []string) {
	for _, id := range slices.Sorted(maps.Keys(c.Accept)) {
		if subject, ok := strings.CutPrefix(id, kind+":"); ok {
			subjects = append(subjects, subject)
		}
	}
	return subjects
}

// acceptAll returns the consent to the losses that still need it.
func acceptAll(losses []Loss, reason string) (c Consent) {
	for _, loss := range losses {
		if loss.Accepted == "" {
			c.Accept = mergeMaps(c.Accept, map[string]string{loss.ID: reason})
		}
	}
	return c
}

// String returns "ID: description (remedy)", or the reason in place of the remedy.
func (l Loss) String() string {
	text := l.ID + ": " + l.Description
	switch {
	case l.Accepted != "":
		text += " (accepted: " + l.Accepted + ")"
	case l.Remedy != "":
		text += " (" + l.Remedy + ")"
	}
	return printable.SanitizeLine(text, 2000)
}
