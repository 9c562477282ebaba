package csm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

// networkBoot is the next network boot of a node.
type networkBoot struct {
	*plugin
	node  machine
	entry bss.Entry        // the parameters of that boot
	nodes []lifecycle.Node // all management nodes

	installs   bool
	isDown     bool
	isPlanning bool
}

func (p *plugin) readNetworkBoot(ctx context.Context, m machine) (networkBoot, error) {
	nodes, err := jobscope.ReadOnceInPreview(ctx, m.site.Inventory.Nodes)
	if err != nil {
		return networkBoot{}, err
	}
	entry, err := p.BSS.Get(ctx, m.XName)
	if err != nil {
		return networkBoot{}, err
	}
	return networkBoot{plugin: p, node: m, entry: entry, nodes: nodes}, nil
}

// check returns an error if the network boot cannot succeed, because a node must not be erased
// unless it can be reinstalled (I16). None of its checks depends on the health of the node itself
// or of its BMC.
//
// It returns Precondition, or Unavailable if a service may recover on its own.
func (b networkBoot) check(ctx context.Context) error {
	checks := []func(context.Context) error{
		b.checkImageSupportsEncryption, b.checkOtherS3Balancer, b.checkImage, b.checkFirstBootFileSources,
		b.checkBootServicePodsReady,
	}
	for _, check := range checks {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}

const setAnotherImage = "give another image, or set one in the boot parameters"

// checkImage returns Precondition for an image that does not exist, or is for another role.
//
// Files in ncn-images are public, so they are probed from the node network (docs-csm 1.2,
// NCN_Worker_Image_Customization.md). An image ID in boot-images is looked up in IMS (docs-csm 1.6,
// set-bss-images-cfs-config.yaml). CSM 1.3 images in boot-images cannot be verified either way:
// they are private and have no IMS record, and RGW returns 403 whether or not an object exists.
// Such an image is accepted for installation only if some node is running it.
func (b networkBoot) checkImage(ctx context.Context) error {
	files, s3 := b.listImageFiles()
	if slices.Contains(files, "") {
		return lifecycle.Precondition.Errorf("BSS is missing the kernel, initrd or metal.server: %s",
			setAnotherImage)
	}

	var urls, images []string
	for _, file := range files {
		url := strings.Replace(file, "s3://", s3, 1)
		urls = append(urls, url)
		images = append(images, path.Dir(strings.TrimPrefix(url, s3)))
	}
	for _, image := range slices.Compact(images) {
		if err := b.checkImageExistsForRole(ctx, image); err != nil {
			return err
		}
	}

	statuses, err := b.probeImageURLs(ctx, urls)
	for i, status := range statuses {
		private := status == "403" && strings.HasPrefix(files[i], "s3://") // BSS signs the address for the node
		if status != "200" && !private {
			file, _, _ := strings.Cut(files[i], "?")
			return lifecycle.Precondition.Errorf(
				"the image file %s cannot be loaded (HTTP status %s): upload it, or %s", file, status, setAnotherImage)
		}
	}
	return err
}

// listImageFiles returns the addresses of the files that the boot loads, and the HTTP address that
// "s3://" stands for.
func (b networkBoot) listImageFiles() (files []string, s3 string) {
	params := bss.ParseParams(b.entry.Params)
	root, _ := params.Get("metal.server")
	s3 = "http://rgw-vip.nmn/"
	if host, _, ok := strings.Cut(root, "/ncn-images/"); ok && strings.HasPrefix(root, "http") {
		s3 = host + "/"
	}
	if strings.HasPrefix(root, "http") && !strings.Contains(root, "/boot-images/") { // a directory
		name, _ := params.Get("rd.live.squashimg")
		root = strings.TrimSuffix(root, "/") + "/" + cmp.Or(name, "filesystem.squashfs")
	}

	files = []string{b.entry.Kernel, b.entry.Initrd}
	if b.installs { // other boots find the root file system on the disks
		files = append(files, root)
	}
	return files, s3
}

// probeImageURLs returns the HTTP status of each URL. It tries from up to three reachable nodes,
// because a failure may be specific to one node.
func (b networkBoot) probeImageURLs(ctx context.Context, urls []string) ([]string, error) {
	var cause error
	responded := 0
	for from := range b.yieldProbers {
		response, err := b.node.peer(from).query(ctx, scripts.Command("csm.http-status", withCount(urls)...))
		if err != nil {
			cause = cmp.Or(cause, err)
			continue
		}
		statuses := strings.Fields(response)
		if len(statuses) != len(urls) {
			cause = cmp.Or(cause, fmt.Errorf("%s returned %q", from.Name, statuses))
			continue
		}

		i := slices.IndexFunc(statuses, func(s string) bool { return s == "000" || s >= "500" }) // 000: no response
		if i < 0 {
			return statuses, nil
		}
		url, _, _ := strings.Cut(urls[i], "?")
		cause = fmt.Errorf("HTTP status %s for %s", statuses[i], url)
		responded++
		if responded == 3 {
			break
		}
	}

	// No other node is reachable, so this one has to boot first.
	if responded == 0 && b.isDown {
		return nil, ctx.Err()
	}
	return nil, cmp.Or(
		ctx.Err(),
		lifecycle.Unavailable.Errorf(
			"the S3 address does not serve the image (%s): check haproxy, keepalived and Ceph on the storage nodes",
			cause.Error()),
	)
}

// yieldProbers yields the node unless it is down, and then the other nodes.
func (b networkBoot) yieldProbers(yield func(lifecycle.Node) bool) {
	if !b.isDown && !yield(b.node.Node) {
		return
	}
	for _, n := range b.otherNodes() {
		if !yield(n) {
			return
		}
	}
}

func (b networkBoot) otherNodes() []lifecycle.Node {
	return slices.DeleteFunc(slices.Clone(b.nodes), func(n lifecycle.Node) bool { return n.Name == b.node.Name })
}

// checkImageExistsForRole looks up an image in IMS and checks that it suits the node's role. CSM's
// images have the role in their path or name. For any other image, the role is inferred from the
// nodes that are set to boot it.
func (b networkBoot) checkImageExistsForRole(ctx context.Context, image string) (err error) {
	name := image
	if dir, id := path.Split(image); dir == "boot-images/" {
		name, err = b.lookUpImage(ctx, id)
	}

	isStorage := b.node.Role == lifecycle.Storage
	forStorage := strings.Contains(name, "/ceph/") || strings.Contains(name, "storage-ceph")
	forKube := strings.Contains(name, "/k8s/") || strings.Contains(name, "kubernetes")
	namesOneRole := forStorage != forKube
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return lifecycle.Precondition.Errorf("IMS has no image %s: upload it, or %s", image,
			setAnotherImage)
	case err != nil:
		return err
	case !b.installs:
		return nil
	case strings.HasPrefix(image, "boot-images/") && name == image && !b.anyNodeRunsImage(ctx, image):
		return lifecycle.Precondition.Errorf(
			"no node runs the private image %s, so its existence cannot be verified: register it in IMS "+
				"(ncn-ims-image-upload.sh) and specify its ID",
			image,
		)
	case foreignImage.MatchString(name):
		return lifecycle.Precondition.Errorf("the image %s is not for a management node: %s", name,
			setAnotherImage)
	case namesOneRole && forStorage != isStorage:
		return lifecycle.Precondition.Errorf("the image %s is not for a %s node: %s", name, b.node.Role,
			setAnotherImage)
	case namesOneRole:
		return nil
	}
	return b.checkImageUnusedByOtherRole(ctx, image)
}

// checkImageUnusedByOtherRole returns an error if a storage node and a Kubernetes node would boot
// the same image.
func (b networkBoot) checkImageUnusedByOtherRole(ctx context.Context, image string) error {
	isStorage := b.node.Role == lifecycle.Storage
	for _, n := range b.nodes {
		if (n.Role == lifecycle.Storage) == isStorage {
			continue
		}
		e, err := b.BSS.Get(ctx, n.XName)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
		if strings.Contains(e.Params, "/"+image+"/") {
			return lifecycle.Precondition.Errorf(
				"the %s node %s is set to boot %s, so that image is not for a %s node: %s for one of them", n.Role,
				n.Name, image, b.node.Role, setAnotherImage)
		}
	}
	return nil
}

func (b networkBoot) lookUpImage(ctx context.Context, id string) (string, error) {
	switch {
	case b.IMS != nil:
		return b.IMS.ImageName(ctx, id)
	case b.installs:
		return "", lifecycle.Invalid.Errorf("%w", &lifecycle.OptionError{Options: []string{"Services.IMS"}})
	}
	return "", nil
}

// foreignImage matches the names of CSM's images for compute and login nodes, and for Arm.
var foreignImage = regexp.MustCompile(`\b(compute|uan|barebones|aarch64)\b`)

func (b networkBoot) anyNodeRunsImage(ctx context.Context, image string) bool {
	return slices.ContainsFunc(b.nodes, func(n lifecycle.Node) bool {
		running, _ := b.node.peer(n).runningImage(ctx)
		return running.String() == image
	})
}

// checkImageSupportsEncryption rejects a CSM 1.3 image for a master while secrets are
// encrypted, because cloud-init would not finish (docs-csm 1.3,
// operations/kubernetes/encryption/README.md). Images that are identified by ID are not checked,
// because an ID does not reveal the release.
func (b networkBoot) checkImageSupportsEncryption(ctx context.Context) error {
	isCSM13Image := strings.HasPrefix(b.entry.Kernel, "s3://boot-images/k8s/")
	if !b.installs || b.isDown || b.node.Role != lifecycle.Master || !isCSM13Image {
		return nil
	}
	encrypted, err := b.node.has(ctx, encryptionKeys)
	if err != nil {
		return err
	}
	if encrypted {
		return lifecycle.Precondition.Errorf(
			"an image of CSM 1.3 does not boot while secrets are encrypted: turn the encryption off first",
		)
	}
	return nil
}

// checkOtherS3Balancer blocks a storage node unless another storage node can serve the S3 address
// while it is down.
func (b networkBoot) checkOtherS3Balancer(ctx context.Context) error {
	if b.node.Role != lifecycle.Storage {
		return nil
	}
	for _, n := range b.otherNodes() {
		if n.Role != lifecycle.Storage {
			continue
		}
		if ok, _ := b.node.peer(n).has(ctx, s3Balancer); ok {
			return nil
		}
	}
	return cmp.Or(
		ctx.Err(),
		lifecycle.Precondition.Errorf(
			"no other storage node serves the S3 address, from which the node boots: start haproxy and keepalived on one "+
				"with post-rebuild",
		),
	)
}

// checkFirstBootFileSources checks the nodes from which a new master or worker copies files
// (node-images, kubernetes-cloudinit.sh and metal/lib.sh). If the node is itself the first master,
// another master is promoted before the rebuild.
func (b networkBoot) checkFirstBootFileSources(ctx context.Context) error {
	if !b.installs || b.node.Role == lifecycle.Storage {
		return nil
	}

	first, err := b.readFirstMaster(ctx)
	if err != nil {
		return err
	}
	sources := map[string]string{first: adminConf, "ncn-s001": cephConf}
	if strings.HasPrefix(b.entry.Kernel, "s3://boot-images/") { // later images also wait for this master
		sources["ncn-m002"] = adminConf
	}

	for i := range b.nodes {
		if b.nodes[i].Role == lifecycle.Worker && b.nodes[i].Name != first {
			continue
		}
		n := b.nodes[i]
		file, needed := sources[n.Name]
		if !needed || n.Name == b.node.Name {
			continue
		}

		ok, err := b.node.peer(n).has(ctx, file)
		reason := "is erased or does not have " + file
		if err != nil {
			reason = "is unreachable (" + err.Error() + ")"
		}
		if !ok {
			return cmp.Or(
				ctx.Err(),
				lifecycle.Precondition.Errorf("a first boot copies files from %s, which %s: repair that node first",
					n.Name, reason),
			)
		}
	}
	return nil
}

// checkBootServicePodsReady requires a ready pod for each installed service that the boot needs
// (docs-csm: move-critical-singleton-pods.yaml, drain-worker.yaml). A pod on the node itself counts
// as ready until the drain has moved it.
func (b networkBoot) checkBootServicePodsReady(ctx context.Context) error {
	if b.isPlanning || b.node.site.Kube == nil {
		return nil
	}

	type selector struct{ namespace, label, values string }
	names := "cray-dhcp-kea,cray-tftp"
	selectors := []selector{{"services", "app.kubernetes.io/instance", "cms-ipxe"}}
	if b.installs {
		names += ",cray-sls,cray-cfs-api-db,postgres-operator"
		selectors = append(selectors, selector{"nexus", "app", "nexus"})
	}

	for _, s := range append(selectors, selector{"services", "app.kubernetes.io/name", names}) {
		query := kube.PodQuery{Namespace: s.namespace, Labels: s.label + " in (" + s.values + ")"}
		list, err := b.node.site.Kube.Pods(ctx, query)
		if err != nil {
			return err
		}

		isAvailable := map[string]bool{}
		for _, p := range list.Pods {
			if ready, _ := p.Ready(); !p.IsFinished() {
				isAvailable[p.Labels[s.label]] = isAvailable[p.Labels[s.label]] || ready || p.Node == b.node.Name
			}
		}
		for service := range strings.SplitSeq(s.values, ",") {
			if ok, exists := isAvailable[service]; exists && !ok {
				return lifecycle.Unavailable.Errorf(
					"a network boot needs %s, which has no ready pod: see kubectl get pods -n %s", service, s.namespace)
			}
		}
	}
	return nil
}
