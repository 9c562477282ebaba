package csm

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// The scripts of a post-upgrade belong to a change of release: HPE's rollouts within a release end
// with the last node (docs-csm, upgrade/1.5.2/Upgrade_NCN_images.md). An upgrade that cannot
// tell says so. The operation PostUpgrade always runs them.

// planPostUpgrade returns NotNeeded, or refuses a class that is not ready.
func (p *plugin) planPostUpgrade(ctx context.Context, t ncn.Task) error {
	if t.Op != ncn.OpPostUpgrade {
		if err := p.checkReleaseChanges(ctx, t); err != nil {
			return err
		}
	}
	return p.checkClassOnOneRelease(ctx, t)
}

// checkReleaseChanges returns NotNeeded unless the release changes, with a reason unless it is
// known to stay. The control plane shows a change also after other jobs, and for images whose names
// do not tell.
func (p *plugin) checkReleaseChanges(ctx context.Context, t ncn.Task) error {
	if t.Node.Role == lifecycle.Master {
		isBehind, err := isControlPlaneBehind(ctx, t.Host.Site())
		if err != nil {
			return err
		}
		if isBehind {
			return nil
		}
	}

	releases := map[int]bool{}
	for _, image := range slices.Concat(t.Outline.Replaced, t.Outline.Installed) {
		release, err := p.releaseOf(ctx, image)
		if err != nil {
			return err
		}
		releases[release] = true
	}
	advice := "run the step post-upgrade on " + t.Node.Name
	isUnknown := releases[0]
	delete(releases, 0)
	switch {
	case len(releases) > 1:
		return nil
	case isUnknown:
		return fmt.Errorf(
			"%w: the images do not tell their release; if it has changed, %s",
			ncn.NotNeeded, advice)
	case len(releases) == 0:
		return fmt.Errorf("%w: this job changes no image; if an earlier one has changed the release, %s",
			ncn.NotNeeded, advice)
	}
	return ncn.NotNeeded
}

var minorVersion = regexp.MustCompile(`v1\.(\d+)\.`)

// parseMinor returns 24 for a text with v1.24.17, and 0 for one without a version.
func parseMinor(text string) (minor int) {
	if match := minorVersion.FindStringSubmatch(text); match != nil {
		minor, _ = strconv.Atoi(match[1]) // 0 for too many digits
	}
	return minor
}

// isControlPlaneBehind reports whether an API server has an older minor version than the kubelet of
// a management node. A rebuilt master joins with the version of the cluster, whatever its image
// has.
func isControlPlaneBehind(ctx context.Context, site *ncn.Site) (bool, error) {
	managed, err := site.Inventory.Nodes(ctx)
	if err != nil {
		return false, err
	}
	nodes, err := nodelist.All(ctx, site.Kube)
	if err != nil {
		return false, err
	}
	newest := 0
	for _, n := range nodes {
		if slices.ContainsFunc(managed, func(m lifecycle.Node) bool { return m.Name == n.Name }) {
			newest = max(newest, parseMinor(n.KubeletVersion))
		}
	}

	servers, err := site.Kube.Pods(ctx, kube.PodQuery{Namespace: "kube-system", Labels: "component=kube-apiserver"})
	for _, pod := range servers.Pods {
		for _, c := range pod.Containers {
			if minor := parseMinor(c.Image); minor > 0 && minor < newest {
				return true, nil
			}
		}
	}
	return false, err
}

// checkClassOnOneRelease refuses while nodes of the class run images of different releases. If the
// job has only some of the nodes, and has left none of them behind, the result is NotNeeded.
func (p *plugin) checkClassOnOneRelease(ctx context.Context, t ncn.Task) error {
	m := machineOf(t)
	nodes, err := m.site.Inventory.Nodes(ctx)
	if err != nil {
		return err
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n lifecycle.Node) bool {
		return (n.Role == lifecycle.Storage) != (m.Role == lifecycle.Storage)
	})
	releases, err := p.describeReleases(ctx, m, nodes)
	if err != nil {
		return err
	}

	byKind, ofJob := map[string][]string{}, map[string]bool{}
	for i, n := range nodes {
		byKind[releases[i]] = append(byKind[releases[i]], n.Name)
		if slices.Contains(t.Hosts, n.Name) {
			ofJob[releases[i]] = true
		}
	}
	if len(byKind) == 1 {
		return nil
	}

	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		kinds = append(kinds, kind+" on "+joinReasons(byKind[kind]))
	}
	if len(ofJob) == 1 {
		return fmt.Errorf("%w: the job that upgrades the last node runs it (%s)", ncn.NotNeeded,
			strings.Join(kinds, ", "))
	}
	return lifecycle.Precondition.Errorf("the nodes run different releases: %s; upgrade the others first",
		strings.Join(kinds, ", "))
}

// describeReleases returns the release that each node of a class runs. If one image does not tell,
// the versions of the kubelets stand for all releases, or for storage nodes the images.
func (p *plugin) describeReleases(ctx context.Context, m machine, nodes []lifecycle.Node) ([]string, error) {
	images, kinds := make([]string, len(nodes)), make([]string, len(nodes))
	for i, n := range nodes {
		image, err := m.peer(n).runningImage(ctx)
		if err != nil {
			return nil, err
		}
		if image.Path == "" {
			return nil, lifecycle.Precondition.Errorf("the image of %s is unknown, because it booted from its disk; "+
				"drain it, power it off, and reboot it", n.Name)
		}
		images[i] = image.String()
		switch release, err := p.releaseOf(ctx, image); {
		case err != nil:
			return nil, err
		case release == 1:
			kinds[i] = "CSM 1.0"
		case release > 0:
			kinds[i] = fmt.Sprintf("CSM 1.%d", release)
		}
	}
	switch {
	case !slices.Contains(kinds, ""):
		return kinds, nil
	case m.Role == lifecycle.Storage:
		return images, nil
	}
	for i, n := range nodes {
		node, err := m.site.Kube.Node(ctx, n.Name)
		if err != nil {
			return nil, err
		}
		kinds[i] = "an image with Kubernetes " + node.KubeletVersion
	}
	return kinds, nil
}

// planKubernetesRelease also finds out whether Cilium has replaced Weave (docs-csm, pull 5670).
func (p *plugin) planKubernetesRelease(ctx context.Context, t ncn.Task) (usesCilium bool, err error) {
	if err := p.planPostUpgrade(ctx, t); err != nil {
		return false, err
	}
	cni, err := p.readGlobalData(ctx, "k8s-primary-cni")
	return cni == "cilium", err
}

// finishKubernetesRelease runs CSM's scripts. The documentation package has them in a directory for
// the release, or since CSM 1.3 in a common directory. The networking manifests may bring Weave
// back.
func (p *plugin) finishKubernetesRelease(t ncn.Task, usesCilium bool) (steps []lifecycle.Step) {
	add := func(id, summary, help string, places ...string) {
		steps = append(steps, lifecycle.Step{
			ID: id, Effect: lifecycle.Idempotent, Timeout: 2 * time.Hour, Summary: summary, Help: help,
			Precondition: func(ctx context.Context) error { return p.recheckClass(ctx, t) },
			Do: func(ctx context.Context) error {
				return machineOf(t).runScript(ctx, "csm.release-script", withCount(places)...)
			},
		})
	}
	inDocs := func(script string) []string {
		const dir = "/usr/share/doc/csm/upgrade/"
		return []string{dir + "scripts/k8s/" + script, dir + "1.2/scripts/k8s/" + script}
	}
	if !usesCilium {
		add("networking", "apply the networking manifests", "Check the pods of weave and multus.",
			"/srv/cray/scripts/common/apply-networking-manifests.sh")
	}
	add("coredns", "spread the pods of CoreDNS over the nodes", "Check the pods of CoreDNS.",
		inDocs("apply-coredns-pod-affinity.sh")...)
	add("control-plane", "upgrade the control plane of Kubernetes", "Check the output of kubeadm on the master.",
		inDocs("upgrade_control_plane.sh")...)
	return steps
}

// recheckClass refuses a resumed run after a node of the class was rolled back.
func (p *plugin) recheckClass(ctx context.Context, t ncn.Task) error {
	if e, _ := lifecycle.ExecutionFrom(ctx); !e.Resumed {
		return nil
	}
	t.Hosts = nil
	return p.checkClassOnOneRelease(ctx, t)
}

func (p *plugin) planStorageRelease(ctx context.Context, t ncn.Task) (bool, error) {
	return true, p.planPostUpgrade(ctx, t)
}

func (p *plugin) finishStorageRelease(t ncn.Task) []lifecycle.Step {
	m := machineOf(t)
	return []lifecycle.Step{
		{
			ID: "monitoring", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
			Summary: "deploy node-exporter and alertmanager", Help: "Run ceph orch ls.",
			Do: func(ctx context.Context) error { return m.runScript(ctx, "csm.ceph-monitoring") },
		},
		{
			ID: stepid.PreloadImages, Effect: lifecycle.Idempotent, Timeout: settleTimeout,
			Summary: "make storage nodes load Ceph's images when they are rebuilt", Help: "Check BSS.",
			Do: func(ctx context.Context) error {
				nodes, err := m.listRole(ctx, lifecycle.Storage)
				for _, n := range nodes {
					if err := bss.Update(ctx, p.BSS, n.XName, addImagePreload); err != nil {
						return err
					}
				}
				return err
			},
		},
	}
}

// addImagePreload makes a storage node load Ceph's images at its first boot.
func addImagePreload(e *bss.Entry) error {
	const loadImages = "/srv/cray/scripts/common/pre-load-images.sh"
	commands := firstBootCommandsWithout(*e, bootstrapCeph, "cray-node-exporter-1.2.2", loadImages)
	at := slices.IndexFunc(commands, func(c any) bool { return strings.Contains(fmt.Sprint(c), "update_ca_certs.py") })
	return bss.SetUserData(e, "runcmd", slices.Insert(commands, at+1, any(loadImages)))
}
