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

// Consent holds an operator's decisions about one node, usually in response to a [ConsentError]. It
// covers one installation of the node in its current state, and a retry never renews it.
type Consent struct {
	// Unreachable allows a rebuild from the last backup: see [Unreachable]. It expires when the
	// node responds, returns to service or boots from the network.
	Unreachable bool `json:"unreachable,omitempty"`
	// Backup selects the files to restore: see [FromBackup].
	Backup string `json:"backup,omitempty"`
	// Disks lists the disks to erase: see [EraseDisks].
	Disks []string `json:"disks,omitzero"`
	// Accept maps [Loss] IDs to the reason for accepting each. An acceptance expires when the node
	// is installed or recovers, or when the loss grows. Give a different reason to renew it.
	Accept map[string]string `json:"accept,omitempty"`
	// Waive adds to [Spec.Waive] for this node.
	Waive Waivers `json:"waive,omitempty"`
}

// reasonPlaceholder stands in for the operator's reason in suggested commands.
const reasonPlaceholder = "REASON"

func (c Consent) accepts(loss string) bool { return c.Accept[loss] != "" }

func (c Consent) isEmpty() bool { return len(listSetFields(c)) == 0 }

// merge returns c updated with the decisions in newer.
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
			return lifecycle.Invalid.Errorf("accepting %.100q needs a reason of at most 500 bytes; specify one", id)
		}
	}
	return cmp.Or(checkDiskIDs(c.Disks), c.Waive.validate())
}

func checkDiskIDs(ids []string) error {
	if ids != nil && len(ids) == 0 {
		return lifecycle.Invalid.Errorf("disks has an empty list; name a disk, or remove the field")
	}
	for i, id := range ids {
		kind, value, _ := strings.Cut(id, "-")
		isKnownKind := kind == "wwn" || kind == "serial"
		switch {
		case !isKnownKind, value == "", strings.ContainsFunc(id, unicode.IsControl):
			return lifecycle.Invalid.Errorf("%.100q is not the ID of a disk; write wwn-WWN or serial-SERIAL, "+
				"with the value that lsblk -d -o WWN,SERIAL shows", id)
		case slices.Contains(ids[:i], id):
			return lifecycle.Invalid.Errorf("the disk %.100s is named twice; remove the duplicate", id)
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
			return lifecycle.Invalid.Errorf("consent cannot be combined with force; remove consent")
		}
	}
	return nil
}

// onlyHost is the Spec.Consent key that options use before the call's single node is known.
const onlyHost = ""

// WithConsent returns the spec with an operator's decisions added, for [job.Service.Update].
// Earlier Unreachable, [CurrentFiles] and [NoFiles] decisions are dropped, so that the update does
// not renew them by accident.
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

// consent returns the consent in a single-node spec. setConsent and destroysOSDs also expect such a
// spec.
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

// waiversOf returns the request's waivers merged with those for one host.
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

// Loss is data or a safeguard that an operation would destroy or put at risk. The node is
// refused until you [Accept] the loss. For example, "volume:NAME" is the data in a
// PersistentVolume, and "data:PATH" is a set of files that are not backed up.
// docs/reference/data-preservation.md lists all IDs.
type Loss struct {
	ID          string `json:"id"`
	Description string `json:"description"`      // what happens
	Remedy      string `json:"remedy,omitempty"` // how to avoid the loss
	// Accepted is the operator's reason, or empty if the loss still needs consent.
	Accepted string `json:"accepted,omitempty"`
}

// LossOSDs is the [Loss] that allows a rebuild to destroy a storage node's OSDs. Ceph first moves
// their data to other nodes, which takes hours. An orchestrator service must cover the node, so
// that Ceph creates new OSDs afterwards.
//
// If the node is [Unreachable] and its data cannot move, redundancy is reduced until Ceph has
// filled the new OSDs.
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

	lossInconsistent = "inconsistent"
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

// acceptAll returns consent for the losses that are not yet accepted.
func acceptAll(losses []Loss, reason string) (c Consent) {
	for _, loss := range losses {
		if loss.Accepted == "" {
			c.Accept = mergeMaps(c.Accept, map[string]string{loss.ID: reason})
		}
	}
	return c
}

// String returns "ID: description (remedy)", with the reason instead of the remedy once accepted.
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
