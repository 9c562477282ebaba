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
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// The post-upgrade scripts are needed only when the release changes; HPE's rollouts within a
// release end with the last node (docs-csm, upgrade/1.5.2/Upgrade_NCN_images.md). If an upgrade
// cannot determine whether the release changed, it says so. The PostUpgrade operation always
// runs the scripts.

// planPostUpgrade returns NotNeeded if the scripts need not run, and an error if the node's class
// (Kubernetes or storage nodes) is not ready for them.
func (p *plugin) planPostUpgrade(ctx context.Context, t ncn.Task) error {
	if t.Op != ncn.OpPostUpgrade {
		if err := p.checkReleaseChanges(ctx, t); err != nil {
			return err
		}
	}
	return p.checkClassOnOneRelease(ctx, t)
}

// checkReleaseChanges returns nil if the release changes, and NotNeeded otherwise. NotNeeded comes
// with a reason unless the release is known to stay the same.
//
// An outdated control plane also counts as a change. That covers nodes that other jobs upgraded,
// and images whose names do not reveal their release.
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
		return ncn.NotNeeded.Errorf(
			"the images' release is unknown; if it has changed, %s", advice)
	case len(releases) == 0:
		return ncn.NotNeeded.Errorf(
			"this job changes no image; if an earlier one has changed the release, %s", advice)
	}
	return ncn.NotNeeded
}

var minorVersion = regexp.MustCompile(`v1\.(\d+)\.`)

// parseMinor returns the Kubernetes minor version in text, such as 24 for v1.24.17, or 0 if there
// is none.
func parseMinor(text string) (minor int) {
	if match := minorVersion.FindStringSubmatch(text); match != nil {
		minor, _ = strconv.Atoi(match[1]) // 0 for too many digits
	}
	return minor
}

// isControlPlaneBehind reports whether any API server has an older minor version than a management
// node's kubelet. A rebuilt master joins with the cluster's version, regardless of its image.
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

// checkClassOnOneRelease fails while the nodes of the class are running different releases. It
// returns NotNeeded instead if the job's own nodes are all on one release, and only nodes outside
// the job differ.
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

	nodesByRelease := map[string][]string{}
	releasesOfJob := map[string]bool{}
	for i, n := range nodes {
		nodesByRelease[releases[i]] = append(nodesByRelease[releases[i]], n.Name)
		if slices.Contains(t.Hosts, n.Name) {
			releasesOfJob[releases[i]] = true
		}
	}
	if len(nodesByRelease) == 1 {
		return nil
	}

	var descriptions []string
	for _, release := range slices.Sorted(maps.Keys(nodesByRelease)) {
		descriptions = append(descriptions, release+" on "+printable.JoinReasons(nodesByRelease[release]))
	}
	if len(releasesOfJob) == 1 {
		return ncn.NotNeeded.Errorf(
			"postponed until the remaining nodes have been upgraded (%s)", strings.Join(descriptions, ", "))
	}
	return lifecycle.Precondition.Errorf("the nodes run different releases: %s; upgrade the others first",
		strings.Join(descriptions, ", "))
}

// describeReleases returns the release that each node of a class is running. If any image's release
// is unknown, it describes all nodes by their kubelet version instead, or by their image if they
// are storage nodes.
func (p *plugin) describeReleases(ctx context.Context, m machine, nodes []lifecycle.Node) ([]string, error) {
	images := make([]string, len(nodes))
	releases := make([]string, len(nodes))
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
			releases[i] = "CSM 1.0"
		case release > 0:
			releases[i] = fmt.Sprintf("CSM 1.%d", release)
		}
	}

	switch {
	case !slices.Contains(releases, ""):
		return releases, nil
	case m.Role == lifecycle.Storage:
		return images, nil
	}

	for i, n := range nodes {
		node, err := m.site.Kube.Node(ctx, n.Name)
		if err != nil {
			return nil, err
		}
		releases[i] = "an image with Kubernetes " + node.KubeletVersion
	}
	return releases, nil
}

// planKubernetesRelease plans the post-upgrade and reports whether Cilium has replaced Weave
// (docs-csm, pull 5670).
func (p *plugin) planKubernetesRelease(ctx context.Context, t ncn.Task) (usesCilium bool, err error) {
	if err := p.planPostUpgrade(ctx, t); err != nil {
		return false, err
	}
	cni, err := p.readGlobalData(ctx, "k8s-primary-cni")
	return cni == "cilium", err
}

// finishKubernetesRelease runs CSM's post-upgrade scripts. docs-csm keeps them in a per-release
// directory, or in a common one since CSM 1.3. The networking manifests are skipped with Cilium,
// because they could bring Weave back.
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
		add("networking", "apply the networking manifests", "Check the weave and multus pods.",
			"/srv/cray/scripts/common/apply-networking-manifests.sh")
	}
	add("coredns", "spread the CoreDNS pods across the nodes", "Check the CoreDNS pods.",
		inDocs("apply-coredns-pod-affinity.sh")...)
	add("control-plane", "upgrade the Kubernetes control plane", "Check the output of kubeadm on the master.",
		inDocs("upgrade_control_plane.sh")...)
	return steps
}

// recheckClass stops a resumed run if a node of the class was rolled back in the meantime.
func (p *plugin) recheckClass(ctx context.Context, t ncn.Task) error {
	if execution, _ := lifecycle.ExecutionFrom(ctx); !execution.Resumed {
		return nil
	}
	t.Hosts = nil // so that any difference is an error, rather than NotNeeded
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
			Summary: "configure storage nodes to load the Ceph images when they are rebuilt", Help: "Check BSS.",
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
	updatesCerts := func(command any) bool { return strings.Contains(fmt.Sprint(command), "update_ca_certs.py") }
	index := slices.IndexFunc(commands, updatesCerts)
	return bss.SetUserData(e, "runcmd", slices.Insert(commands, index+1, any(loadImages)))
}
