package gate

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
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// NetworkBoot describes the next network boot of a node, with the transports to check it.
type NetworkBoot struct {
	Node     lifecycle.Node
	Entry    bss.Entry // the parameters of that boot
	Installs bool      // the boot installs a new system
	Down     bool      // the node does not answer

	Nodes []lifecycle.Node // all management nodes
	BSS   bss.API
	Kube  kube.API // nil skips the pods of the boot services

	// ImageName returns the name of an image in IMS, or NotFound.
	ImageName func(ctx context.Context, id string) (string, error)
	// Head requests URLs from a node, and returns their HTTP statuses; "000" means no answer.
	Head func(ctx context.Context, from lifecycle.Node, urls []string) ([]string, error)
	// RunningImage returns the path of the root file system that a node has booted.
	RunningImage func(ctx context.Context, node lifecycle.Node) (string, error)
	// HasBootSource reports whether a node has a file or service that other nodes need to boot.
	HasBootSource func(ctx context.Context, node lifecycle.Node, what string) (bool, error)
}

// CheckCanNetworkBoot refuses a boot that cannot succeed (I16), and changes nothing. No check
// depends on the health of the node itself, or of its BMC.
//
// Errors: Precondition, and Unavailable for a service that may come back by itself.
func CheckCanNetworkBoot(ctx context.Context, b NetworkBoot) error {
	checks := []func(context.Context) error{
		b.checkImageSupportsEncryption, b.checkOtherS3Balancer, b.CheckImage, b.checkFirstBootFileSources,
		b.checkBootServicePodsReady,
	}
	for _, check := range checks {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}

func newCanReturnError(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.OpErrorf(kind, "ncn.CanReturn", format, args...)
}

const setAnotherImage = "give another image, or set one (operation boot-parameters)"

// CheckImage returns Precondition for an image that does not exist, or is for another role.
//
// The files in ncn-images are public, and are requested from the nodes' network (docs-csm 1.2,
// NCN_Worker_Image_Customization.md). An ID in boot-images is looked up in IMS (docs-csm 1.6,
// set-bss-images-cfs-config.yaml). The other images in boot-images, of CSM 1.3, are private and
// have no record, and RGW answers 403 for missing objects too: they are installed only if a node
// runs them.
func (b NetworkBoot) CheckImage(ctx context.Context) error {
	params := bss.ParseParams(b.Entry.Params)
	root, _ := params.Get("metal.server")
	s3 := "http://rgw-vip.nmn/"
	if host, _, ok := strings.Cut(root, "/ncn-images/"); ok && strings.HasPrefix(root, "http") {
		s3 = host + "/"
	}
	if strings.HasPrefix(root, "http") && !strings.Contains(root, "/boot-images/") { // a directory
		name, _ := params.Get("rd.live.squashimg")
		root = strings.TrimSuffix(root, "/") + "/" + cmp.Or(name, "filesystem.squashfs")
	}
	files := []string{b.Entry.Kernel, b.Entry.Initrd}
	if b.Installs { // other boots find the root file system on the disks
		files = append(files, root)
	}
	if slices.Contains(files, "") {
		return newCanReturnError(lifecycle.Precondition, "BSS lacks the kernel, initrd or metal.server: %s",
			setAnotherImage)
	}
	var urls, images []string
	for _, file := range files {
		url := strings.Replace(file, "s3://", s3, 1)
		urls, images = append(urls, url), append(images, path.Dir(strings.TrimPrefix(url, s3)))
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
			return newCanReturnError(lifecycle.Precondition,
				"the image file %s cannot be loaded (HTTP status %s): upload it, or %s",
				file, status, setAnotherImage)
		}
	}
	return err
}

// probeImageURLs asks up to three nodes that answer, because a failure may be the fault of one
// node.
func (b NetworkBoot) probeImageURLs(ctx context.Context, urls []string) ([]string, error) {
	var why error
	asked := 0
	nodes := b.otherNodes()
	if !b.Down {
		nodes = slices.Insert(nodes, 0, b.Node)
	}
	for _, from := range nodes {
		statuses, err := b.Head(ctx, from, urls)
		if err != nil || len(statuses) != len(urls) {
			why = cmp.Or(why, err, fmt.Errorf("%s answered %q", from.Name, statuses))
			continue
		}
		i := slices.IndexFunc(statuses, func(s string) bool { return s == "000" || s >= "500" })
		if i < 0 {
			return statuses, nil
		}
		url, _, _ := strings.Cut(urls[i], "?")
		why = fmt.Errorf("HTTP status %s for %s", statuses[i], url)
		if asked++; asked == 3 {
			break
		}
	}
	if asked == 0 && b.Down { // no other node answers, so this one must boot first
		return nil, ctx.Err()
	}
	return nil, cmp.Or(ctx.Err(), newCanReturnError(lifecycle.Unavailable,
		"the S3 address does not serve the image (%s): check haproxy, keepalived and Ceph on the storage nodes",
		why.Error()))
}

func (b NetworkBoot) otherNodes() []lifecycle.Node {
	return slices.DeleteFunc(slices.Clone(b.Nodes), func(n lifecycle.Node) bool { return n.Name == b.Node.Name })
}

// checkImageExistsForRole looks an image up in IMS, and checks its role. CSM's images have the role
// in their path or name. Any other image has the role of the nodes that are set to boot it.
func (b NetworkBoot) checkImageExistsForRole(ctx context.Context, image string) (err error) {
	name := image
	if dir, id := path.Split(image); dir == "boot-images/" {
		name, err = b.ImageName(ctx, id)
	}
	storage := b.Node.Role == lifecycle.Storage
	forStorage := strings.Contains(name, "/ceph/") || strings.Contains(name, "storage-ceph")
	forKube := strings.Contains(name, "/k8s/") || strings.Contains(name, "kubernetes")
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return newCanReturnError(lifecycle.Precondition, "IMS has no image %s: upload it, or %s", image,
			setAnotherImage)
	case err != nil || !b.Installs:
		return err
	case strings.HasPrefix(image, "boot-images/") && name == image && !b.anyNodeRunsImage(ctx, image):
		return newCanReturnError(lifecycle.Precondition,
			"no node runs the private image %s, so nothing shows that it exists: register it in IMS "+
				"(ncn-ims-image-upload.sh), and give its ID", image)
	case foreignImage.MatchString(name):
		return newCanReturnError(lifecycle.Precondition, "the image %s is not for a management node: %s", name,
			setAnotherImage)
	case forStorage != forKube && forStorage != storage:
		return newCanReturnError(lifecycle.Precondition, "the image %s is not for a %s node: %s", name, b.Node.Role,
			setAnotherImage)
	case forStorage != forKube:
		return nil
	}
	for _, n := range b.Nodes {
		if (n.Role == lifecycle.Storage) == storage {
			continue
		}
		e, err := b.BSS.Get(ctx, n.XName)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
		if strings.Contains(e.Params, "/"+image+"/") {
			return newCanReturnError(lifecycle.Precondition,
				"the %s node %s is set to boot %s, so that image is not for a %s node: %s for one of them",
				n.Role, n.Name, image, b.Node.Role, setAnotherImage)
		}
	}
	return nil
}

// foreignImage matches the names of CSM's images for compute and login nodes, and for Arm.
var foreignImage = regexp.MustCompile(`\b(compute|uan|barebones|aarch64)\b`)

func (b NetworkBoot) anyNodeRunsImage(ctx context.Context, image string) bool {
	return slices.ContainsFunc(b.Nodes, func(n lifecycle.Node) bool {
		root, _ := b.RunningImage(ctx, n)
		return strings.HasPrefix(root, image+"/")
	})
}

// checkImageSupportsEncryption refuses a master of CSM 1.3 whose secrets are encrypted, because its
// cloud-init would not finish (docs-csm 1.3, operations/kubernetes/encryption/README.md). An ID
// does not tell the release.
func (b NetworkBoot) checkImageSupportsEncryption(ctx context.Context) error {
	if !b.Installs || b.Down || b.Node.Role != lifecycle.Master ||
		!strings.HasPrefix(b.Entry.Kernel, "s3://boot-images/k8s/") {
		return nil
	}
	encrypted, err := b.HasBootSource(ctx, b.Node, "encryption-keys")
	if encrypted {
		return newCanReturnError(lifecycle.Precondition,
			"an image of CSM 1.3 does not boot while secrets are encrypted: turn the encryption off first")
	}
	return err
}

// checkOtherS3Balancer refuses a storage node that would take the S3 address down with it.
func (b NetworkBoot) checkOtherS3Balancer(ctx context.Context) error {
	if b.Node.Role != lifecycle.Storage {
		return nil
	}
	for _, n := range b.otherNodes() {
		if n.Role != lifecycle.Storage {
			continue
		}
		if ok, _ := b.HasBootSource(ctx, n, machine.S3Balancer); ok {
			return nil
		}
	}
	return cmp.Or(ctx.Err(), newCanReturnError(lifecycle.Precondition,
		"no other storage node serves the S3 address, from which the node boots: start haproxy and keepalived on one "+
			"(operation post-rebuild)"))
}

// checkFirstBootFileSources checks the nodes from which a new master or worker copies files
// (node-images, kubernetes-cloudinit.sh and metal/lib.sh). The first master is replaced before its
// own rebuild.
func (b NetworkBoot) checkFirstBootFileSources(ctx context.Context) error {
	if !b.Installs || b.Node.Role == lifecycle.Storage {
		return nil
	}
	global, err := b.BSS.Get(ctx, bss.Global)
	if err != nil {
		return err
	}
	first, _ := bss.GetMetaData(global, "first-master-hostname")
	sources := map[string]string{fmt.Sprint(first): machine.AdminConf, "ncn-s001": machine.CephConf}
	if strings.HasPrefix(b.Entry.Kernel, "s3://boot-images/") { // later images also wait for this master
		sources["ncn-m002"] = machine.AdminConf
	}
	for _, n := range b.otherNodes() {
		file, needed := sources[n.Name]
		if !needed {
			continue
		}
		ok, err := b.HasBootSource(ctx, n, file)
		why := "is erased or lacks " + file
		if err != nil {
			why = "does not answer (" + err.Error() + ")"
		}
		if !ok {
			return cmp.Or(ctx.Err(), newCanReturnError(lifecycle.Precondition,
				"a first boot copies files from %s, which %s: bring that node back first", n.Name, why))
		}
	}
	return nil
}

// checkBootServicePodsReady requires a ready pod of each service that the boot needs, if the
// cluster has that service (docs-csm: move-critical-singleton-pods.yaml, drain-worker.yaml). A pod
// on the node itself counts until the drain has moved it.
func (b NetworkBoot) checkBootServicePodsReady(ctx context.Context) error {
	if b.Kube == nil {
		return nil
	}
	type selector struct{ namespace, label, values string }
	names := "cray-dhcp-kea,cray-tftp"
	selectors := []selector{{"services", "app.kubernetes.io/instance", "cms-ipxe"}}
	if b.Installs {
		names += ",cray-sls,cray-cfs-api-db,postgres-operator"
		selectors = append(selectors, selector{"nexus", "app", "nexus"})
	}
	for _, s := range append(selectors, selector{"services", "app.kubernetes.io/name", names}) {
		list, err := b.Kube.Pods(ctx, kube.PodQuery{Namespace: s.namespace, Labels: s.label + " in (" + s.values + ")"})
		if err != nil {
			return err
		}
		serves := map[string]bool{}
		for _, p := range list.Pods {
			if ready, _ := p.Ready(); !p.IsFinished() {
				serves[p.Labels[s.label]] = serves[p.Labels[s.label]] || ready || p.Node == b.Node.Name
			}
		}
		for service := range strings.SplitSeq(s.values, ",") {
			if ok, exists := serves[service]; exists && !ok {
				return newCanReturnError(lifecycle.Unavailable,
					"a network boot needs %s, which has no ready pod: see kubectl get pods -n %s", service, s.namespace)
			}
		}
	}
	return nil
}
