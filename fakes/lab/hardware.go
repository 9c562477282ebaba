package lab

import (
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// replacement is a part of a machine that a technician replaces.
type replacement struct {
	Node string `json:"node"`
	Part string `json:"part"` // "board", or "disks" while the machine is off; OSD disks stay
}

// brokenImage is a boot image that installs but never boots.
type brokenImage struct {
	Image string `json:"image"` // path in S3, such as "boot-images/IMAGE_ID"; without CSM, "debian/13"
}

func (l *Lab) replaceBoardOrDisks(r replacement) error {
	m := l.cluster.Machine(r.Node)
	switch {
	case m == nil:
		return lifecycle.Invalid.Errorf("there is no node %q in the lab", r.Node)
	case r.Part == "board":
		m.ReplaceBoard()
		return nil
	case r.Part == "disks":
		return m.ReplaceDisks()
	}
	return lifecycle.Invalid.Errorf(`unknown part %q: must be "board" or "disks"`, r.Part)
}

func (l *Lab) makeImageUnbootable(b brokenImage) error {
	isInS3 := strings.HasPrefix(b.Image, "ncn-images/") || strings.HasPrefix(b.Image, "boot-images/")
	switch {
	case l.cfg.Standalone > 0:
		return lifecycle.Invalid.Errorf("a lab of standalone hosts has no images")
	case l.cfg.Kubeadm && !slices.Contains(kubeadmImages, b.Image):
		return lifecycle.Invalid.Errorf("unknown image %q: must be one of %q", b.Image, kubeadmImages)
	case !l.cfg.Kubeadm && !isInS3:
		return lifecycle.Invalid.Errorf("the image %q is not a path under ncn-images or boot-images", b.Image)
	}

	l.cluster.BreakBootImage(b.Image)
	return nil
}

// brokenInstaller is a fault to inject into the next installer that a node boots.
type brokenInstaller struct {
	Node  string               `json:"node"`
	Fault fakes.InstallerFault `json:"fault"`
}

func (l *Lab) breakInstaller(b brokenInstaller) error {
	faults := []fakes.InstallerFault{
		fakes.InstallerFails, fakes.InstallerHangsBeforeAsking, fakes.InstallerHangsAfterBegin,
	}
	m := l.cluster.Machine(b.Node)
	switch {
	case !l.cfg.Kubeadm:
		return lifecycle.Invalid.Errorf("only a kubeadm lab has an installer")
	case m == nil:
		return lifecycle.Invalid.Errorf("there is no node %q in the lab", b.Node)
	case !slices.Contains(faults, b.Fault):
		return lifecycle.Invalid.Errorf("unknown fault %q: must be one of %q", b.Fault, faults)
	}

	m.BreakInstaller(b.Fault)
	return nil
}

type nodeList struct {
	Nodes []string `json:"nodes"`
}

func (l *Lab) findMachines(list nodeList) (machines []*fakes.Machine, err error) {
	if len(list.Nodes) == 0 {
		return nil, lifecycle.Invalid.Errorf("name at least one node")
	}

	for _, name := range list.Nodes {
		m := l.cluster.Machine(name)
		if m == nil {
			return nil, lifecycle.Invalid.Errorf("there is no node %q in the lab", name)
		}
		machines = append(machines, m)
	}
	return machines, nil
}

// requireReboot simulates a kernel update: see Debian Policy, section 9.12.
func (l *Lab) requireReboot(list nodeList) error {
	machines, err := l.findMachines(list)
	for _, m := range machines {
		err = errors.Join(err, m.PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
	}
	return err
}

// updatesRequest replaces what the repositories offer to some nodes: see [fakes.Updates].
type updatesRequest struct {
	nodeList
	Pending     []string `json:"pending"`
	Held        []string `json:"held"`
	NeedsReboot bool     `json:"needsReboot"`
	MirrorDown  bool     `json:"mirrorDown"`
}

func (l *Lab) offerUpdates(u updatesRequest) error {
	machines, err := l.findMachines(u.nodeList)
	for _, m := range machines {
		m.SetUpdates(fakes.Updates{
			Pending: u.Pending, Held: u.Held, NeedsReboot: u.NeedsReboot, MirrorDown: u.MirrorDown,
		})
	}
	return err
}

// offerSampleUpdate gives the built-in action patch something to do in a new lab.
func (l *Lab) offerSampleUpdate() {
	for _, m := range l.cluster.Machines() {
		m.SetUpdates(fakes.Updates{Pending: []string{"openssl"}})
	}
}

func (l *Lab) cutPower(list nodeList) error {
	machines, err := l.findMachines(list)
	for _, m := range machines {
		m.Crash()
	}
	return err
}
