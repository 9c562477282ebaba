package csm

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// These kernel parameters make an image in boot-images replace the system of a node that is not
// armed (docs-csm, storage.upgrade.yaml).
const (
	resetOverlay = "rd.live.overlay.reset"
	liveDir      = "rd.live.dir"
)

// installer implements [ncn.Installer] and [ncn.BootService] with BSS. It cannot restrict an
// installation to certain disks: an armed boot erases all disks except USB ones, so the run checks
// and wipes them first.
type installer struct{ *plugin }

func (i installer) Status(ctx context.Context, node lifecycle.Node) (ncn.InstallStatus, error) {
	entry, err := i.BSS.Get(ctx, node.XName)
	if err != nil {
		return ncn.InstallStatus{}, err
	}

	status := ncn.InstallStatus{Next: parseBootSettings(entry.Params)}
	announced := entry.CloudInit.PhoneHome
	for _, key := range []string{announced.ED25519, announced.ECDSA, announced.RSA} {
		if key = strings.TrimSpace(key); key != "" {
			status.HostKeys = append(status.HostKeys, key)
		}
	}

	fetched, err := i.BSS.LastFetchTime(ctx, node.XName, bss.BootScript)
	status.Fetched = max(fetched, 1) // BSS reports 0 if the script was never fetched
	return status, err
}

func (i installer) Check(ctx context.Context, order ncn.InstallOrder) error {
	boot, err := i.readNetworkBoot(ctx, machine{order.Host.Site(), order.Node})
	if err != nil {
		return err
	}
	if order.Image != nil {
		if err := bss.SetImage(&boot.entry, order.Node.Role, bss.Image(*order.Image)); err != nil {
			return err
		}
	}
	if order.Node.Role == lifecycle.Storage {
		if err := checkOrderKeepsOSDs(order, parseBootSettings(boot.entry.Params).Image); err != nil {
			return err
		}
	}

	boot.installs = true
	boot.isDown = order.Unreachable
	boot.isPlanning = order.Planning
	return boot.check(ctx)
}

func (i installer) Arm(ctx context.Context, order ncn.InstallOrder) error {
	if !order.KeepsData {
		return bss.ArmDiskWipe(ctx, i.BSS, order.Node.XName)
	}
	return i.updateParams(ctx, order.Node, func(params *bss.Params) error {
		return errors.Join(params.Set(liveDir, order.ID), params.Set(resetOverlay, "1"))
	})
}

func (i installer) Disarm(ctx context.Context, node lifecycle.Node) error {
	if err := bss.DisarmDiskWipe(ctx, i.BSS, node.XName); err != nil {
		return err
	}
	return i.updateParams(ctx, node, func(params *bss.Params) error {
		params.Remove(resetOverlay)
		return nil
	})
}

func (installer) RequiresAdmission() bool { return false }

func (installer) Admit(context.Context, ncn.InstallOrder) error { return errors.ErrUnsupported }

func (i installer) updateParams(ctx context.Context, node lifecycle.Node, edit func(*bss.Params) error) error {
	return bss.Update(ctx, i.BSS, node.XName, func(e *bss.Entry) error {
		params := bss.ParseParams(e.Params)
		before := params.String()
		err := edit(&params)
		if params.String() != before {
			e.Params = params.String()
		}
		return err
	})
}

// SetParameters follows set-bss-images-cfs-config.yaml in docs-csm. The node stays disabled in CFS
// until it boots, so that the new configuration is not applied to the old OS installation.
func (i installer) SetParameters(ctx context.Context, order ncn.InstallOrder) error {
	if err := i.checkConfiguration(ctx, order.Node, order.Configuration); err != nil {
		return err
	}
	if len(order.GlobalData) > 0 { // fail before the first write if Global cannot be read
		if _, err := i.BSS.Get(ctx, bss.Global); err != nil {
			return err
		}
	}

	if order.Image != nil {
		set := func(e *bss.Entry) error { return bss.SetImage(e, order.Node.Role, bss.Image(*order.Image)) }
		if err := bss.Update(ctx, i.BSS, order.Node.XName, set); err != nil {
			return err
		}
	}
	if err := i.setGlobalData(ctx, order.GlobalData); err != nil {
		return err
	}
	if order.Configuration == "" {
		return nil
	}
	return i.setDesired(ctx, order.Node, order.Configuration, cfsDisabled)
}

func (p *plugin) setGlobalData(ctx context.Context, values map[string]any) error {
	if len(values) == 0 {
		return nil
	}
	return bss.Update(ctx, p.BSS, bss.Global, func(e *bss.Entry) error {
		for _, key := range slices.Sorted(maps.Keys(values)) {
			if err := bss.SetMetaData(e, key, values[key]); err != nil {
				return err
			}
		}
		return nil
	})
}

// readGlobalData returns nil for a missing key.
func (p *plugin) readGlobalData(ctx context.Context, key string) (any, error) {
	global, err := p.BSS.Get(ctx, bss.Global)
	value, _ := bss.GetMetaData(global, key)
	return value, err
}

func (i installer) CheckBoot(ctx context.Context, next ncn.NextBoot) error {
	boot, err := i.readNetworkBoot(ctx, machine{next.Host.Site(), next.Node})
	if err != nil {
		return err
	}

	boot.installs = next.Installs
	boot.isDown = next.IsDown
	boot.isPlanning = next.Planning
	if !next.IsDown {
		return boot.check(ctx)
	}
	// A node that is already down is blocked only by an image that is known to be unusable.
	if err := boot.checkImage(ctx); errors.Is(err, lifecycle.Precondition) {
		return err
	}
	return nil
}

func (installer) ReadCmdline(node lifecycle.Node, cmdline string) (ncn.BootSettings, bool) {
	return readCmdline(node, cmdline)
}

// Traits reports how an image treats the disks. CSM 1.2 images create the system's arrays if they
// find no partition table, and images before 1.5 partition the two smallest disks if they find no
// system (dracut-metal-mdsquash). An image of unknown release is assumed to do the latter too.
func (i installer) Traits(ctx context.Context, image ncn.ImageRef) (ncn.ImageTraits, error) {
	release, err := i.releaseOf(ctx, image)
	return ncn.ImageTraits{NeedsBlankDisks: isOldImage(image), RisksOSDs: release < 5}, err
}

// checkFirstBoot implements [ncn.Platform].CheckFirstBoot.
func (p *plugin) checkFirstBoot(ctx context.Context, order ncn.InstallOrder) error {
	if err := p.checkKernelUnchanged(ctx, order); err != nil {
		return err
	}

	switch order.Node.Role {
	case lifecycle.Master:
		return p.checkNotFirstMaster(ctx, order.Node)
	case lifecycle.Storage:
		return p.checkJoinsExistingCeph(ctx, order.Node)
	}
	return nil
}

// checkKernelUnchanged returns an error if another program has replaced the kernel or initrd that
// the run has set. BSS stores them apart from metal.server, from which Status takes the image.
func (p *plugin) checkKernelUnchanged(ctx context.Context, order ncn.InstallOrder) error {
	if order.Image == nil || journal.LastRecord(ctx, stepid.BootParameters).Outcome != lifecycle.OutcomeDone {
		return nil
	}
	entry, err := p.BSS.Get(ctx, order.Node.XName)
	if err != nil {
		return err
	}
	if image := bss.Image(*order.Image); entry.Kernel != image.KernelURL() || entry.Initrd != image.InitrdURL() {
		return lifecycle.Precondition.Errorf("another program has replaced the kernel or initrd of the planned "+
			"image %s in BSS; stop that program, then continue the job", order.Image)
	}
	return nil
}

func readCmdline(node lifecycle.Node, cmdline string) (_ ncn.BootSettings, fromNetwork bool) {
	settings := parseBootSettings(cmdline)
	fromNetwork = settings.Image.Path != ""
	// Until its first reboot, a node's command line points to the installer rather than to an image
	// (docs-csm, ncn_kernel.md).
	if settings.Image.Path == node.Name {
		settings.Image = ncn.ImageRef{}
	}
	return settings, fromNetwork
}

func parseBootSettings(cmdline string) ncn.BootSettings {
	params := bss.ParseParams(cmdline)
	server, _ := params.Get("metal.server")
	dir, _ := params.Get(liveDir)
	reset, hasReset := params.Get(resetOverlay)
	return ncn.BootSettings{
		Image:        parseImageURL(server),
		Armed:        bss.IsDiskWipeArmed(bss.Entry{Params: cmdline}),
		ResetsSystem: hasReset && !slices.Contains([]string{"0", "no", "off"}, reset), // dracut's getargbool
		System:       cmp.Or(dir, "LiveOS"),                                           // dracut's default
	}
}

// parseImageURL parses the value of metal.server, to which BSS may have added a host and a
// signature. An unrecognized address yields a Path without a Version.
func parseImageURL(server string) ncn.ImageRef {
	root, _, _ := strings.Cut(server, "?")
	if scheme, rest, isURL := strings.Cut(root, "://"); isURL {
		root = rest
		if scheme != "s3" {
			_, root, _ = strings.Cut(rest, "/")
		}
	}
	root = strings.TrimSuffix(strings.Trim(root, "/"), "/rootfs")
	if image := (bss.Image{Path: path.Dir(root), Version: path.Base(root)}); image.Check() == nil {
		return ncn.ImageRef(image)
	}
	return ncn.ImageRef{Path: root}
}

// fencedBSS checks the run's lease before each write, so that an owner that has lost the lease
// cannot change the boot parameters (I6).
type fencedBSS struct{ bss.API }

func (f fencedBSS) Patch(ctx context.Context, p bss.Patch) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.Patch(ctx, p)
}

func (f fencedBSS) Put(ctx context.Context, e bss.Entry) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return f.API.Put(ctx, e)
}
