package ncn

import (
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/power"
)

// Images is the Image Management Service (IMS), which has a record of each image in boot-images.
type Images interface {
	// ImageName returns the name of an image. An unknown image, or one without files, is NotFound.
	ImageName(ctx context.Context, id string) (string, error)
}

// CanReturn returns nil if the node could boot a new system now, and changes nothing. [Image] names
// the image, and is the only option. Default: the image that the node is set to boot.
//
//   - The image exists, and fits the node's role.
//   - The BMC is not locked, accepts the login, and has a boot override.
//   - BSS, DHCP, TFTP and the S3 address are up, and the S3 address stays up without the node.
//   - For a master or worker, the nodes from which its first boot copies files are up: the first
//     master, ncn-s001, and for an image in boot-images also ncn-m002.
//
// Every verb that erases a node makes these checks at planning, and again before the erasing. The
// verb also tries a boot override, because only a write reveals a read-only BMC account.
//
// Errors: Precondition, Unavailable, Invalid (also for a missing transport), NotFound (unknown
// node), and the BMC's refusals.
func CanReturn(ctx context.Context, h Host, opts ...Option) error {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	o := newOptions(opts)
	err := o.onlyField("Image", func(s *Spec) { s.Image = nil })
	if err == nil {
		err = canRebuild(ctx, h, o.spec.Image)
	}
	return lifecycle.Wrap(err, "ncn.CanReturn", h.Name)
}

func canRebuild(ctx context.Context, h Host, image *bss.Image) error {
	if h.site == nil {
		return lifecycle.Errorf(lifecycle.Invalid, "ncn.Site", "", "the host belongs to no site; take it from Site.Host")
	}
	w := &work{site: fenced(h.site), needs: disks | byBSS | byPower | byKube, args: Spec{Image: image}}
	err := need("ncn.Site", "", append((w.needs&^byKube).transports(w.site), transport{"Inventory", w.site.Inventory})...)
	if err != nil {
		return err
	}
	if w.facts.Node, err = w.site.node(ctx, h.Name); err != nil {
		return err
	}
	if id, err := w.site.inspect(ctx, w.facts.Node, nil); err == nil {
		w.facts.Boot = id.Boot
	}
	return w.canReturn(ctx)
}

// canReturn applies the gate "can return" (I16), as far as the plan uses the BMC and the network.
// The boot is the only way back for a node that is erased or off. So such a node is refused only
// for a locked BMC or a wrong image, unless the caller asks to erase it.
func (w *work) canReturn(ctx context.Context) error {
	if succeeded(ctx, "wipe") {
		return nil
	}
	if w.needs.has(byPower) {
		if err := power.Permitted(ctx, w.site.Power, w.bmc()); err != nil {
			return err
		}
	}
	// A node of a site with BSS tries the network first, also when an action restarts it.
	boots := w.needs.has(disks) || w.needs.has(nextBoot) || w.needs.has(goesDown) && w.verb != "ncn.power-off"
	if !boots || !w.needs.has(byBSS) {
		return nil
	}
	boot, err := w.networkBoot(ctx)
	if err != nil {
		return err
	}
	erases := w.needs.has(disks)
	if !erases {
		id, unreachable := w.site.inspect(ctx, w.facts.Node, nil)
		boot.Down = unreachable != nil
		erases = w.args.AllowErase && bss.Armed(boot.Entry) && id.Wiped == ""
		if !erases && (boot.Down || id.Wiped != "") {
			if err := boot.CheckImage(ctx); errors.Is(err, lifecycle.Precondition) {
				return err
			}
			return nil
		}
	}
	if erases {
		running := w.facts.Boot != "" && lifecycle.LastRecord(ctx, "power-off").Type == ""
		if err := gate.CheckBMC(ctx, w.site.Power, w.bmc(), running); err != nil {
			return err
		}
	}
	return gate.CanReturn(ctx, boot)
}

// networkBoot returns the node's next boot, with the image that the plan sets.
func (w *work) networkBoot(ctx context.Context) (b gate.NetworkBoot, err error) {
	s := w.site
	b = gate.NetworkBoot{Node: w.facts.Node, BSS: s.BSS, Head: s.requestURLs, Offers: s.offers, RunningImage: s.runningImage}
	// A plan is not refused for a pod that another node's drain is moving: its steps wait for the pod.
	if _, running := lifecycle.ExecutionFrom(ctx); running || w.verb == "" { // CanReturn has no verb
		b.Kube = s.Kube
	}
	if b.Nodes, err = s.Inventory.Nodes(ctx); err != nil {
		return b, err
	}
	if b.Entry, err = s.BSS.Get(ctx, b.Node.XName); err != nil {
		return b, err
	}
	b.Installs = w.installs()
	b.ImageName = func(ctx context.Context, id string) (string, error) {
		switch {
		case !isNil(s.IMS):
			return s.IMS.ImageName(ctx, id)
		case b.Installs:
			return "", need("ncn.Site", "", transport{"IMS", s.IMS})
		}
		return "", nil
	}
	if w.args.Image != nil && w.needs.has(disks) {
		err = bss.SetImage(&b.Entry, b.Node.Role, *w.args.Image)
	}
	return b, err
}

func (s *Site) requestURLs(ctx context.Context, from lifecycle.Node, urls []string) ([]string, error) {
	out, err := s.Exec.Run(ctx, from, command("ncn.http-status", counted(urls)...))
	return strings.Fields(string(out.Stdout)), err
}

// offers reports whether the node has one of the files and services of offers.sh.
func (s *Site) offers(ctx context.Context, node lifecycle.Node, what string) (bool, error) {
	out, err := s.Exec.Run(ctx, node, command("ncn.offers", what))
	return err == nil && strings.TrimSpace(string(out.Stdout)) == "yes", explainExec(err, node.Name)
}

func checkFirst(check func(context.Context) error, s lifecycle.Step) lifecycle.Step {
	before := s.Before
	s.Before = func(ctx context.Context) error {
		if err := check(ctx); err != nil || before == nil {
			return err
		}
		return before(ctx)
	}
	return s
}

// ifCanReturn makes the steps of the part refuse while the node could not return.
func (p part) ifCanReturn() part {
	return part{p.needs, func(w *work) []lifecycle.Step {
		steps := p.steps(w)
		for i, s := range steps {
			steps[i] = checkFirst(w.canReturn, s)
		}
		return steps
	}}
}

// afterBMCCheck puts a check of the BMC before a part of one step. Both steps have the same
// preconditions, so that a refused plan writes nothing to the BMC.
func (p part) afterBMCCheck(id string) part {
	return part{p.needs | byPower, func(w *work) []lifecycle.Step {
		check, next := w.bmcCheckStep(), p.steps(w)[0]
		check.ID, check.Before = id, next.Before
		return []lifecycle.Step{check, next}
	}}
}

func (w *work) bmcCheckStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "bmc-check", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "check that the BMC of " + w.facts.Node.Name + " accepts a network boot, and undo that",
		Do: w.onBMC(func(ctx context.Context, opts ...power.Option) error {
			return gate.TryBootOverride(ctx, w.site.Power, w.bmc(), opts...)
		}),
	}
}

func (w *work) bmcAtEnd() lifecycle.Step {
	return lifecycle.Step{
		ID: "bmc-at-end", Effect: lifecycle.Idempotent, Timeout: powerTimeout,
		Summary: "if the check of the BMC was interrupted, clear its boot override",
		Done: func(ctx context.Context) (bool, error) {
			undone := func(id string) bool { return lifecycle.LastRecord(ctx, id).Type == "" || succeeded(ctx, id) }
			return undone("bmc-check") && undone("bmc-recheck"), nil
		},
		Do: func(ctx context.Context) error {
			if err := gate.ClearBootOverride(ctx, w.site.Power, w.bmc()); err != nil {
				lifecycle.Remark(ctx, "the node may boot from the network once: "+err.Error())
			}
			return nil
		},
	}
}

// bmc returns the node's BMC.
func (w *work) bmc() power.BMC {
	return power.BMC{Name: bmcName(w.facts.Node), Host: w.facts.Node.BMC}
}
