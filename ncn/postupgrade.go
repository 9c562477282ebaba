package ncn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// PostUpgrade finishes an upgrade, once for the cluster, when all nodes of a class run the new image. Called for any master,
// PostUpgrade applies the networking manifests, spreads the pods of CoreDNS, and upgrades the control plane of Kubernetes, with
// CSM's own scripts. Called for any storage node, PostUpgrade deploys Ceph's node-exporter and alertmanager, and sets BSS so that
// rebuilt storage nodes load Ceph's images.
//
// Each step can be repeated. PostUpgrade refuses while nodes of the class run different images.
//
// Errors: Precondition (the node is a worker; different images; a script is not installed), Internal (a script failed), Timeout,
// Unavailable.
func PostUpgrade(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PostUpgrade", OpPostUpgrade, opts)
}

const scriptTimeout = 2 * time.Hour // to apply the networking manifests takes long

func (w *work) leftOutStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "left-out", Effect: lifecycle.Read,
		Summary: "nothing: " + strings.Join(w.facts.Skipped, ", ") + " was skipped, and its upgrade will include the post-upgrade",
		Do:      func(context.Context) error { return nil },
	}
}

func (w *work) sameImageStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "same-image", Effect: lifecycle.Read, Summary: "check that all nodes of the class run the same image",
		Do: w.sameImage,
	}
}

func (w *work) sameImage(ctx context.Context) error {
	nodes, err := w.site.Inventory.Nodes(ctx)
	if err != nil {
		return err
	}
	storage := w.facts.Node.Role == lifecycle.Storage
	byImage := map[string][]string{}
	for _, n := range nodes {
		if (n.Role == lifecycle.Storage) != storage {
			continue
		}
		image, err := w.site.runningImage(ctx, n)
		if err == nil && image == "" {
			err = lifecycle.Errorf(lifecycle.Precondition, "ncn.PostUpgrade", n.Name, "the node's image is unknown, because it booted from its disk; reboot it")
		}
		if err != nil {
			return err
		}
		byImage[image] = append(byImage[image], n.Name)
	}
	if len(byImage) == 1 {
		return nil
	}
	var all []string
	for image, names := range byImage {
		all = append(all, fmt.Sprintf("%s on %s", image, strings.Join(names, ", ")))
	}
	slices.Sort(all)
	return lifecycle.Errorf(lifecycle.Precondition, "ncn.PostUpgrade", w.facts.Node.Name, "the nodes run different images: %s; upgrade the others first", strings.Join(all, "; "))
}

// postUpgradeSteps run CSM's scripts. The documentation package has them in a folder for the release, or since CSM 1.3 in a
// common folder.
func (w *work) postUpgradeSteps() []lifecycle.Step {
	run := func(id, summary string, paths ...string) lifecycle.Step {
		return lifecycle.Step{
			ID: id, Effect: lifecycle.Idempotent, Timeout: roomTimeout + scriptTimeout, Summary: summary,
			Do: func(ctx context.Context) error {
				return w.changeLocked(ctx, "ncn.csm-script", counted(paths)...)
			},
		}
	}
	const docs = "/usr/share/doc/csm/upgrade/"
	return []lifecycle.Step{
		run("networking", "apply the networking manifests", "/srv/cray/scripts/common/apply-networking-manifests.sh"),
		run("coredns", "spread the pods of CoreDNS over the nodes", docs+"scripts/k8s/apply-coredns-pod-affinity.sh", docs+"1.2/scripts/k8s/apply-coredns-pod-affinity.sh"),
		run("control-plane", "upgrade the control plane of Kubernetes", docs+"scripts/k8s/upgrade_control_plane.sh", docs+"1.2/scripts/k8s/upgrade_control_plane.sh"),
	}
}

// changeLocked is changeNode while no other run can take the node out. The target of a run that [Upgrade] makes is the post-upgrade, so
// that run does not lock the node.
func (w *work) changeLocked(ctx context.Context, name string, args ...string) error {
	node := w.facts.Node.Name
	e, _ := lifecycle.ExecutionFrom(ctx)
	if e.Target == node || isNil(w.site.Journal) {
		return w.changeNode(ctx, name, args...)
	}
	var lease lifecycle.Lease
	err := lifecycle.Wait(ctx, "the other run on "+node, w.site.pollInterval(), roomTimeout, func(ctx context.Context) (bool, string, error) {
		var err error
		lease, err = w.site.Journal.Acquire(ctx, node, e.Run+"-on-"+node, lifecycle.DefaultOwner())
		if errors.As(err, new(*lifecycle.LockedError)) {
			return false, err.Error(), lifecycle.SafePoint(ctx)
		}
		return err == nil, "", err
	})
	if err != nil {
		return err
	}
	// An error of Release must not make the change look as if it had failed. The lock then ends with this process.
	defer func() { _ = w.site.Journal.Release(context.WithoutCancel(ctx), lease) }()
	return w.changeNode(ctx, name, args...)
}

func (w *work) monitoringStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "monitoring", Effect: lifecycle.Idempotent, Timeout: roomTimeout + settleTimeout, Summary: "deploy node-exporter and alertmanager",
		Do: func(ctx context.Context) error {
			return w.changeLocked(ctx, "ncn.ceph-monitoring")
		},
	}
}

const (
	loadImages    = "/srv/cray/scripts/common/pre-load-images.sh"
	bootstrapCeph = "storage-ceph-cloudinit.sh" // creates a new cluster, and may erase the disks of this one
)

func (w *work) preloadStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "preload-images", Effect: lifecycle.Idempotent, Timeout: settleTimeout, Summary: "have storage nodes load Ceph's images when they are rebuilt",
		Do: func(ctx context.Context) error {
			nodes, err := w.site.Inventory.Nodes(ctx)
			if err != nil {
				return err
			}
			for _, n := range nodes {
				if n.Role != lifecycle.Storage {
					continue
				}
				if err := bss.Update(ctx, w.site.BSS, n.XName, preload); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// preload changes the commands that a storage node runs at its first boot, so that they load Ceph's images.
func preload(e *bss.Entry) error {
	value, _ := bss.GetUser(*e, "runcmd")
	old, _ := value.([]any)
	var commands []any
	for _, c := range old {
		text := fmt.Sprint(c)
		if strings.Contains(text, bootstrapCeph) || strings.Contains(text, "cray-node-exporter-1.2.2") || strings.Contains(text, loadImages) {
			continue
		}
		commands = append(commands, c)
	}
	at := slices.IndexFunc(commands, func(c any) bool { return strings.Contains(fmt.Sprint(c), "update_ca_certs.py") }) + 1
	return bss.SetUser(e, "runcmd", slices.Insert(commands, at, any(loadImages)))
}
