package ncn

import (
	"cmp"
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
)

// HostKeySource selects what vouches for the SSH host key of a reinstalled node. With each source,
// the run must have turned the node off and on, the node must have fetched its boot script, and the
// machine must report the expected xname and DMI UUID on a new boot. See SECURITY.md.
//
// A plan that erases a node is refused as Precondition if the source does not vouch for the node's
// current key, except for HostKeyAnnounced with an [AskingInstaller].
type HostKeySource string

// The sources.
const (
	// HostKeyFirstBoot accepts the key of the machine that answers at the node's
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
	if _, asks := s.Installer.(AskingInstaller); asks {
		return cmp.Or(s.HostKeys, HostKeyAnnounced)
	}
	return cmp.Or(s.HostKeys, HostKeyFirstBoot)
}

// planHostKeyChange permits a new host key if the plan leads to a new installation. It refuses a
// plan whose new host key could not be accepted.
func (r *factReader) planHostKeyChange(ctx context.Context) error {
	if !r.facts.installsSystem(r.spec.Op) || r.facts.Finishes {
		return nil
	}
	if err := r.site.HostKeys.validate(); err != nil {
		return err
	}
	id, boots := r.inspected, r.spec.Op != OpWipe
	if _, keeps := r.site.Exec.(lifecycle.HostKeyKeeper); boots && !keeps && id.HostKey != "" && !id.Certified {
		return lifecycle.Invalid.Errorf(
			"Site.Exec could not store the node's new host key; implement lifecycle.HostKeyKeeper")
	}
	change := boot.HostKeyChange{Old: boot.SSHKeyFingerprint(id.HostKey), UUID: id.UUID}
	if id.Boot == "" {
		last := r.files.Last
		isSameBoard, err := r.hasRecordedBoard(ctx)
		if err != nil {
			return err
		}
		if change.Old, id.Certified = last.HostKey, last.Certified; isSameBoard {
			change.UUID = last.UUID
		}
	}
	change.Source = string(r.site.hostKeySource())
	r.facts.HostKey = &change
	if r.facts.InstallerAsks && change.Source == boot.HostKeyAnnounced { // every such installation announces its key
		return nil
	}
	return boot.CheckHostKeySource(ctx, change.Source, r.newInstaller(), r.newMachine(), id)
}

// hasRecordedBoard reports whether a silent node must have the DMI UUID of its last backup (I2).
// Without a BMC, nothing else tells that the machine at the node's address is the node.
func (r *factReader) hasRecordedBoard(ctx context.Context) (bool, error) {
	known := r.files.Last.UUID
	switch {
	case !r.facts.NoBMC:
		return boot.BMC{Power: r.site.Power, Machine: r.newMachine()}.VerifyBelongsToNode(ctx, r.site.Inventory, known)
	case r.spec.Waive.hasWaiver(waiveBoard):
		return false, nil
	case known == "":
		return false, lifecycle.Precondition.Errorf("the node has no BMC, and no backup names its board; check "+
			"which machine has its address and the named disks (waiver: %s)", waiveBoard)
	}
	return true, nil
}
