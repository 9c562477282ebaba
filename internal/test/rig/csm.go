package rig

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// HasUpgradedControlPlane reports whether upgrade_control_plane.sh has run on ncn-m001.
func HasUpgradedControlPlane(cluster *fakes.Cluster) bool {
	return slices.Contains(cluster.Machine("ncn-m001").ListPathsUnder("/var/log/csm"),
		"/var/log/csm/upgrade_control_plane.sh")
}

// The IDs of the images that [AddLaterImages] adds.
const (
	ImageOfCSM15 = "15151515-1515-4515-8515-151515151515"
	ImageOfCSM16 = "16161616-1616-4616-8616-161616161616"
)

// AddLaterImages adds the Kubernetes boot images of CSM 1.5 and 1.6.
func AddLaterImages(cluster *fakes.Cluster) {
	cluster.AddBootImage("boot-images/"+ImageOfCSM15, "site-secure-kubernetes-5.2.54-x86_64.squashfs")
	cluster.AddBootImage("boot-images/"+ImageOfCSM16, "secure-kubernetes-6.2.29-x86_64.squashfs")
}

// ChangeCSM configures a site with the cluster's CSM services, after change has modified them.
func ChangeCSM(cluster *fakes.Cluster, s *ncn.Site, change func(*csm.Services)) {
	services := cluster.CSM()
	change(&services)
	csm.Configure(s, services)
}

// NineNodes lists the nodes of [SmallestCSM].
var NineNodes = []string{
	"ncn-m001", "ncn-m002", "ncn-m003", "ncn-w001", "ncn-w002", "ncn-w003", "ncn-s001", "ncn-s002", "ncn-s003",
}

// UpgradeSpec returns a spec that upgrades CSM nodes to [NewImages].
func UpgradeSpec(hosts ...string) ncn.Spec {
	spec := ncn.Spec{
		Op: ncn.OpUpgrade, Hosts: hosts, Role: ncn.AnyRole,
		Image:        &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.2.99"},
		StorageImage: &ncn.ImageRef{Path: "ncn-images/ceph", Version: "0.2.99"},
	}
	if !slices.ContainsFunc(hosts, func(host string) bool { return RoleByName(host) == ncn.Storage }) {
		spec.StorageImage = nil
	}
	return spec
}

// NewImages selects newer Kubernetes and Ceph images for an upgrade.
var NewImages = []ncn.Option{ncn.Image("ncn-images/k8s", "0.2.99"), ncn.StorageImage("ncn-images/ceph", "0.2.99")}

// The newer images of the fakes' default release.
var NextImage, NextStorageImage = fakes.CSM16.NextImages()

// WithImage is [ncn.Image] for an ImageRef.
func WithImage(image ncn.ImageRef) ncn.Option { return ncn.Image(image.Path, image.Version) }

// BootedImage returns the image that a node runs.
func BootedImage(t *testing.T, cluster *fakes.Cluster, host string) string {
	line, err := cluster.Machine(host).ReadFile("/proc/cmdline")
	require.NoError(t, err)
	server, _ := bss.ParseParams(string(line)).Get("metal.server")
	return server[strings.Index(server, "ncn-images"):]
}

// IDs for boot images. A test that needs a broken image must break BadImageID itself.
const (
	GoodImageID = "11111111-1111-4111-8111-111111111111"
	BadImageID  = "22222222-2222-4222-8222-222222222222"
)

// UnnamedImage is the ID of an image whose name in IMS does not indicate a role.
const UnnamedImage = "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee"

// FirstMaster returns the first-master-hostname from the global BSS metadata.
func FirstMaster(t *testing.T, cluster *fakes.Cluster) any {
	first, _ := bss.GetMetaData(GetBSSEntry(t, cluster, bss.Global), "first-master-hostname")
	return first
}

// WriteDocsPackage writes a documentation package to a file, and returns its path.
func WriteDocsPackage(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "docs-csm-latest.noarch.rpm")
	require.NoError(t, os.WriteFile(file, fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch"), 0o600))
	return file
}

// IsArmed reports whether BSS would erase the node's disks at its next network boot.
func IsArmed(t *testing.T, cluster *fakes.Cluster, node string) bool {
	e, err := cluster.BSS().Get(t.Context(), cluster.Machine(node).XName())
	require.NoError(t, err)
	return bss.IsDiskWipeArmed(e)
}

func GetBSSEntry(t *testing.T, cluster *fakes.Cluster, host string) bss.Entry {
	e, err := cluster.BSS().Get(t.Context(), host)
	require.NoError(t, err)
	return e
}

// The usual nodes under test in a CSM cluster.
const (
	Worker      = "ncn-w002"
	Master      = "ncn-m002"
	StorageNode = "ncn-s002"
)

// RoleByName returns the role that the name of a CSM node implies.
func RoleByName(node string) lifecycle.Role {
	return map[byte]lifecycle.Role{'w': ncn.Worker, 'm': ncn.Master, 's': ncn.Storage}[node[len("ncn-")]]
}

// PeerOf returns the third node of a role, given the second: ncn-w003 for ncn-w002.
func PeerOf(node string) string { return strings.Replace(node, "2", "3", 1) }
