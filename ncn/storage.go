package ncn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
)

// A storage node is armed only to destroy its OSDs (osds.go), because an armed boot erases their disks. How its own installation is replaced
// depends on the next image. Images of CSM 1.2 create the system's arrays again if they find no partition table. Later images
// need the arrays, and reset the system's overlay if a kernel parameter is set.

const (
	oldImages    = "ncn-images/"  // CSM 1.2
	newImages    = "boot-images/" // CSM 1.3 and later
	resetOverlay = "rd.live.overlay.reset"
	liveDir      = "rd.live.dir"
)

// gatherWipe finds out whether a storage node waits for its first boot after a wipe, and refuses an image that does not fit that wipe.
func (w *work) gatherWipe(ctx context.Context) error {
	wipedFor, err := w.wipedFor(ctx)
	if err != nil || wipedFor == "" {
		return err
	}
	if !isNil(w.site.Exec) {
		if id, err := w.site.inspect(ctx, w.facts.Node, nil); err == nil && id.Wiped == "" {
			return nil // somebody has booted the node by hand
		}
	}
	w.facts.WipedFor = wipedFor
	switch old := strings.HasPrefix(w.wantedImage(), oldImages); {
	case !old && strings.HasPrefix(wipedFor, oldImages):
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "",
			"the wipe has erased the partition tables for %s, and %s may not boot without them; finish with an image in ncn-images, "+
				"then upgrade with a rebuild", wipedFor, w.wantedImage())
	case old && w.verb == "ncn.reboot" && strings.HasPrefix(wipedFor, newImages):
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "",
			"the node was wiped for an image in boot-images, and %s would not be installed; set %s (operation boot-parameters)", w.wantedImage(), wipedFor)
	}
	return nil
}

// keepsDisksAtBoot refuses a boot of an armed node, unless this run has armed the node or was planned for an armed one. A storage node
// may be armed only by a run that destroys its OSDs.
func (w *work) keepsDisksAtBoot(ctx context.Context) error {
	storage := w.facts.Node.Role == lifecycle.Storage
	if !storage && w.needs.has(disks) || w.facts.OSDs != nil && succeeded(ctx, "arm") {
		return nil
	}
	e, err := w.site.BSS.Get(ctx, w.facts.Node.XName)
	switch {
	case err != nil || !bss.Armed(e):
		return err
	case storage:
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name,
			"its next boot would destroy its OSDs, because metal.no-wipe is not 1: disarm it (operation disarm)")
	case bss.Armed(bss.Entry{Params: w.facts.Previous.Params}):
		return nil
	}
	return lifecycle.Errorf(lifecycle.Precondition, "ncn.Reboot", w.facts.Node.Name,
		"somebody armed the node after the plan was made, so that this boot would erase its disks: disarm it (operation disarm), or make a new plan")
}

// keepsOSDs refuses to reinstall a storage node whose next boot might destroy its OSDs.
func (w *work) keepsOSDs(ctx context.Context) error {
	refuse := func(format string, args ...any) error {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name, format, args...)
	}
	if err := w.keepsDisksAtBoot(ctx); err != nil {
		return err
	}
	e, err := w.site.BSS.Get(ctx, w.facts.Node.XName)
	if err != nil {
		return err
	}
	if commands, _ := bss.GetUser(e, "runcmd"); strings.Contains(fmt.Sprint(commands), bootstrapCeph) {
		return refuse("its first boot would make a new Ceph cluster: take %s out of runcmd in its user-data", bootstrapCeph)
	}
	global, err := w.site.BSS.Get(ctx, bss.Global)
	if err != nil {
		return err
	}
	if erase, _ := bss.GetMeta(global, "wipe-ceph-osds"); erase != "no" {
		return refuse("wipe-ceph-osds is %v in the meta-data of Global: set it to \"no\"", erase)
	}
	if erase, set := w.args.GlobalData["wipe-ceph-osds"]; set && erase != "no" {
		return refuse("the global data would set wipe-ceph-osds to %v: leave it out", erase)
	}
	if image := w.wantedImage(); !strings.HasPrefix(image, oldImages) && !strings.HasPrefix(image, newImages) {
		return refuse("the generation of the image %q is unknown: want an image in %s or %s", image, strings.Trim(oldImages, "/"), strings.Trim(newImages, "/"))
	}
	return nil
}

// cephIsStopped refuses if Ceph on the node was started again. In a retry, the Finally steps have done that.
func (w *work) cephIsStopped(ctx context.Context) error {
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	if err != nil {
		return explainExec(err, w.facts.Node.Name)
	}
	status, err := w.site.cephStatus(ctx, w.facts.Node.Name)
	if err == nil && (id.Ceph != "" || !status.NoOut) {
		err = lifecycle.Errorf(lifecycle.Precondition, "ncn.ceph", w.facts.Node.Name, "Ceph on the node was started again; make a new plan")
	}
	return err
}

func (w *work) ceph(ctx context.Context, name string, args ...string) (string, error) {
	return w.site.runCeph(ctx, w.facts.Node.Name, name, args...)
}

// runCeph runs an administrative Ceph command on the first other storage node that can. A node that is being installed lacks the
// keys, or has a new host key.
func (s *Site) runCeph(ctx context.Context, except, name string, args ...string) (string, error) {
	nodes, err := s.listOthers(ctx, lifecycle.Storage, except)
	if err != nil {
		return "", err
	}
	err = lifecycle.Errorf(lifecycle.Precondition, "ncn.ceph", except, "there is no other storage node that could answer for Ceph")
	for _, n := range nodes {
		if err := lifecycle.CheckLease(ctx); err != nil {
			return "", err
		}
		out, failed := s.Exec.Run(ctx, n, command(name, args...))
		if failed == nil {
			return string(out.Stdout), nil
		}
		err = explainExec(failed, n.Name)
		if ctx.Err() != nil {
			break
		}
	}
	return "", err
}

func (w *work) waitCeph(ctx context.Context, what string, ok func(status ceph.HostStatus) bool) error {
	return lifecycle.Wait(ctx, what, 2*w.site.pollInterval(), settleTimeout, func(ctx context.Context) (bool, string, error) {
		status, err := w.site.cephStatus(ctx, w.facts.Node.Name)
		return err == nil && ok(status), status.Summary, err
	})
}

// cephSays returns a Done function for a step whose effect Ceph's health shows.
func (w *work) cephSays(ok func(status ceph.HostStatus) bool) func(context.Context) (bool, error) {
	return func(ctx context.Context) (bool, error) {
		status, err := w.site.cephStatus(ctx, w.facts.Node.Name)
		return err == nil && ok(status), err
	}
}

func isHealthy(status ceph.HostStatus) bool { return status.Healthy }

// daemonsRun reports whether the node's monitor and OSDs run; after a rebuild that destroyed the OSDs, as many new ones.
func (w *work) daemonsRun(status ceph.HostStatus) bool {
	return status.Up && (w.facts.OSDs == nil || status.OSDs >= len(w.facts.OSDs.All))
}

func (w *work) cephReadyStep() lifecycle.Step {
	s := w.outage().canSpareStep()
	s.ID, s.Summary = "ceph-ready", "wait until Ceph is healthy, and can do without "+w.facts.Node.Name
	s.Before = w.keepsOSDs
	return s
}

// cephStopSteps stop Ceph on the node, so that its files do not change during the backup.
func (w *work) cephStopSteps() []lifecycle.Step {
	node := w.facts.Node.Name
	return []lifecycle.Step{
		{
			ID: "ceph-noout", Effect: lifecycle.Idempotent, Summary: "keep Ceph from replacing the OSDs of " + node,
			Do: func(ctx context.Context) error { _, err := w.ceph(ctx, "ncn.ceph-noout", "set", node); return err },
		},
		{
			ID: "ceph-stop", Effect: lifecycle.Idempotent, Summary: "stop Ceph on " + node,
			Before: func(ctx context.Context) error {
				if err := w.asPlanned(ctx); err != nil {
					return err
				}
				return w.outage().recheck(ctx) // another node may have failed since the step ceph-ready
			},
			Do: func(ctx context.Context) error { return w.cephService(ctx, "disable") },
		},
	}
}

func (w *work) cephService(ctx context.Context, action string) error {
	return w.changeNode(ctx, "ncn.ceph-service", action)
}

// replaceStep erases as much of the node's own installation as the next boot requires, and never the disks of the OSDs.
func (w *work) replaceStep() lifecycle.Step {
	s := w.wipeStep()
	s.Summary = "remove the volumes of " + w.facts.Node.Name + "'s own installation, and keep its OSDs"
	if strings.HasPrefix(w.wantedImage(), oldImages) {
		s.Summary += "; erase the partition tables of the system's disks"
	}
	s.Before = func(ctx context.Context) error {
		if err := w.keepsOSDs(ctx); err != nil {
			return err
		}
		if lifecycle.InDryRun(ctx) {
			return lifecycle.NotYet
		}
		if err := w.cephIsStopped(ctx); err != nil {
			return err
		}
		return w.mayErase(ctx)
	}
	return s
}

// overlaySteps make the next boot reinstall the system.
func (w *work) overlaySteps() []lifecycle.Step {
	if strings.HasPrefix(w.wantedImage(), oldImages) {
		return nil
	}
	return []lifecycle.Step{{
		ID: "overlay-reset", Effect: lifecycle.Idempotent, Summary: "have the next boot of " + w.facts.Node.Name + " install the system anew",
		Temporary: true,
		Done:      func(ctx context.Context) (bool, error) { return succeeded(ctx, "power-on"), nil }, // a retry does not boot again
		Before:    w.stillWiped,
		Do: func(ctx context.Context) error {
			return bss.Update(ctx, w.site.BSS, w.facts.Node.XName, func(e *bss.Entry) error {
				p := bss.ParseParams(e.Params)
				err := errors.Join(p.Set(liveDir, w.facts.Plan), p.Set(resetOverlay, "1"))
				e.Params = p.String()
				return err
			})
		},
	}}
}

// stillWiped refuses the overlay reset of a reboot if somebody has brought the node back since its wipe.
func (w *work) stillWiped(ctx context.Context) error {
	if w.verb != "ncn.reboot" || succeeded(ctx, "power-off") {
		return nil
	}
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	if err == nil && (id.Wiped == "" || id.Ceph != "") {
		err = lifecycle.Errorf(lifecycle.Precondition, "ncn.Reboot", w.facts.Node.Name,
			"the node is installed or runs Ceph again, and this boot would empty its file systems; run the operation post-rebuild, and make a new plan")
	}
	return explainExec(err, w.facts.Node.Name)
}

// overlayKeepStep undoes overlaySteps. While the parameter is set, every boot empties the node's file systems.
func (w *work) overlayKeepStep(id string) lifecycle.Step {
	has := func(ctx context.Context) (bool, error) {
		e, err := w.site.BSS.Get(ctx, w.facts.Node.XName)
		_, found := bss.ParseParams(e.Params).Get(resetOverlay)
		return found, err
	}
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent, Summary: "have " + w.facts.Node.Name + " keep its system at its next boots",
		Done: func(ctx context.Context) (bool, error) { found, err := has(ctx); return err == nil && !found, err },
		Do: func(ctx context.Context) error {
			return bss.Update(ctx, w.site.BSS, w.facts.Node.XName, func(e *bss.Entry) error {
				p := bss.ParseParams(e.Params)
				p.Remove(resetOverlay)
				e.Params = p.String()
				return nil
			})
		},
	}
}

// cephReturnSteps start the Ceph daemons of a node that was reinstalled and has its files again.
func (w *work) cephReturnSteps() []lifecycle.Step {
	node := w.facts.Node.Name
	return []lifecycle.Step{
		{
			ID: "ceph-return", Effect: lifecycle.Idempotent, Timeout: settleTimeout, Summary: "add " + node + " to Ceph again, and deploy its daemons",
			Done: func(ctx context.Context) (bool, error) {
				if e, _ := lifecycle.ExecutionFrom(ctx); w.verb == "ncn.rebuild" && !e.Begun {
					return false, nil // the new system has no daemons, even if the node has neither a monitor nor OSDs
				}
				return w.cephSays(w.daemonsRun)(ctx)
			},
			Before: w.identify,
			Do: func(ctx context.Context) error {
				key, err := w.ceph(ctx, "ncn.ceph-key")
				if err != nil {
					return err
				}
				if err := w.changeNode(ctx, "ncn.authorize", strings.TrimSpace(key)); err != nil {
					return err
				}
				if _, err = w.ceph(ctx, "ncn.ceph-return", node); err != nil {
					return err
				}
				return w.waitCeph(ctx, "the monitor and OSDs of "+node+" to run", w.daemonsRun)
			},
		},
		w.nooutStep("ceph-noout-clear"),
		{
			ID: "ceph-healthy", Effect: lifecycle.Read, Timeout: settleTimeout, Summary: "wait until Ceph is healthy",
			Do: func(ctx context.Context) error { return w.waitCeph(ctx, "Ceph to be healthy", isHealthy) },
		},
	}
}

func (w *work) nooutStep(id string) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent, Summary: "let Ceph replace the OSDs of " + w.facts.Node.Name + " when they are missing",
		Done: w.cephSays(func(status ceph.HostStatus) bool { return !status.NoOut }),
		Do: func(ctx context.Context) error {
			_, err := w.ceph(ctx, "ncn.ceph-noout", "unset", w.facts.Node.Name)
			return err
		},
	}
}

// cephAtEnd handles a node on which this run has stopped Ceph. If the node was not erased, Ceph is started again; otherwise the
// run ends NeedsHuman. In both cases the flag noout is removed.
func (w *work) cephAtEnd() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "ceph-at-end", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "start Ceph on " + node + " if it was not erased, and let Ceph replace missing OSDs",
		Do: func(ctx context.Context) error {
			switch {
			case lifecycle.LastRecord(ctx, "ceph-noout").Type == "", succeeded(ctx, "ceph-noout-clear"):
				return nil
			case w.verb == "ncn.wipe" && succeeded(ctx, "wipe"): // Wipe leaves the node in this state by contract
				return nil
			}
			var err error
			if lifecycle.LastRecord(ctx, "ceph-stop").Type != "" && !succeeded(ctx, "ceph-return") {
				err = w.startCeph(ctx)
			}
			_, unset := w.ceph(ctx, "ncn.ceph-noout", "unset", node)
			return errors.Join(err, unset)
		},
	}
}

func (w *work) startCeph(ctx context.Context) error {
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	if err != nil || w.systemMayBeGone(ctx) || id.Wiped == w.token(ctx) {
		advice := "reboot it, restore its files, and run the operation post-rebuild"
		if osds := w.facts.OSDs; osds != nil && len(osds.In) > 0 && !succeeded(ctx, "osds-purge") {
			advice += "; if its OSDs have survived, run: ceph osd in " + strings.Join(osds.list(osds.In), " ")
		}
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.Rebuild", w.facts.Node.Name, "its OSDs are down, and its installation may be gone; %s", advice)
	}
	return w.cephService(ctx, "enable")
}

// keepOSDsSteps removes the settings from BSS with which a storage node makes a new Ceph cluster at its boot, and erases the disks of this
// one. The installation of the whole cluster may have left them. A rebuild refuses a node that has them.
func (w *work) keepOSDsSteps() []lifecycle.Step {
	if !w.facts.InUpgrade {
		return nil
	}
	site, host := w.site, w.facts.Node.Name
	return []lifecycle.Step{{
		ID: "keep-osds", Effect: lifecycle.Idempotent, Summary: "let " + host + " join the existing Ceph cluster when it boots",
		Do: func(ctx context.Context) error {
			node, err := site.Inventory.Node(ctx, host)
			if err != nil {
				return err
			}
			err = bss.Update(ctx, site.BSS, bss.Global, func(e *bss.Entry) error { return bss.SetMeta(e, "wipe-ceph-osds", "no") })
			if err != nil {
				return err
			}
			return bss.Update(ctx, site.BSS, node.XName, func(e *bss.Entry) error {
				value, _ := bss.GetUser(*e, "runcmd")
				commands, _ := value.([]any)
				rest := slices.DeleteFunc(slices.Clone(commands), func(c any) bool { return strings.Contains(fmt.Sprint(c), bootstrapCeph) })
				if len(rest) == len(commands) {
					return nil
				}
				return bss.SetUser(e, "runcmd", rest)
			})
		},
	}}
}
