package rig

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func HasUpgradedControlPlane(cluster *fakes.Cluster) bool {
	return slices.Contains(cluster.Machine("ncn-m001").ListPathsUnder("/var/log/csm"),
		"/var/log/csm/upgrade_control_plane.sh")
}

func PutFile(t *testing.T, cluster *fakes.Cluster, node, name, text string) {
	require.NoError(t, cluster.Machine(node).PutFile(name, fakes.File{Data: []byte(text), Mode: 0o755}))
}

const (
	ImageOfCSM15 = "15151515-1515-4515-8515-151515151515"
	ImageOfCSM16 = "16161616-1616-4616-8616-161616161616"
)

func AddLaterImages(cluster *fakes.Cluster) {
	cluster.AddBootImage("boot-images/"+ImageOfCSM15, "site-secure-kubernetes-5.2.54-x86_64.squashfs")
	cluster.AddBootImage("boot-images/"+ImageOfCSM16, "secure-kubernetes-6.2.29-x86_64.squashfs")
}

func AlwaysAction(name string, phase ncn.Phase, work ncn.Work) ncn.Action {
	return ncn.Action{Name: name, Phase: phase, Applies: ncn.Always, Do: work}
}

// ChangeCSM gives a site the cluster's services, as change leaves them.
func ChangeCSM(cluster *fakes.Cluster, s *ncn.Site, change func(*csm.Services)) {
	services := cluster.CSM()
	change(&services)
	csm.Configure(s, services)
}

var NineNodes = []string{
	"ncn-m001", "ncn-m002", "ncn-m003", "ncn-w001", "ncn-w002", "ncn-w003", "ncn-s001", "ncn-s002", "ncn-s003",
}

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

var NewImages = []ncn.Option{ncn.Image("ncn-images/k8s", "0.2.99"), ncn.StorageImage("ncn-images/ceph", "0.2.99")}

// The newer images of the fakes' default release.
var NextImage, NextStorageImage = fakes.CSM16.NextImages()

func WithImage(image ncn.ImageRef) ncn.Option { return ncn.Image(image.Path, image.Version) }

// BootedImage returns the image that a node runs.
func BootedImage(t *testing.T, cluster *fakes.Cluster, host string) string {
	line, err := cluster.Machine(host).ReadFile("/proc/cmdline")
	require.NoError(t, err)
	server, _ := bss.ParseParams(string(line)).Get("metal.server")
	return server[strings.Index(server, "ncn-images"):]
}
