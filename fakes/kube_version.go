package fakes

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// The doc comment of [Release] has the rules and sources of this file.

// kubernetesVersion returns the version of Kubernetes in the release's images.
func (r Release) kubernetesVersion() string {
	return map[Release]string{CSM12: "v1.20.13", CSM14: "v1.21.12", CSM16: "v1.24.17", CSM17: "v1.32.5"}[r]
}

var kubernetesImageName = regexp.MustCompile(`kubernetes-(\d+\.\d+)\.\d`)

// kubernetesVersionOfImage returns the version of Kubernetes in the image that an address names, or
// "" if neither the image's path nor its name identifies a release.
func (c *Cluster) kubernetesVersionOfImage(url string) string {
	image := imageInURL.FindString(url)
	if strings.HasPrefix(image, "ncn-images/k8s/") {
		return CSM12.kubernetesVersion()
	}

	match := kubernetesImageName.FindStringSubmatch(c.bootImages[image])
	if match == nil {
		return ""
	}
	switch match[1] {
	case "0.3", "0.4":
		return CSM14.kubernetesVersion()
	case "0.5", "5.1", "5.2", "6.1": // CSM 1.5, and the images of 1.6 that were never released
		return "v1.22.13"
	case "6.2":
		return CSM16.kubernetesVersion()
	case "7.1", "7.2":
		return CSM17.kubernetesVersion()
	}
	return ""
}

// installKubernetes gives the machine the kubelet of its new image, and the API server that
// kubeadm-config names.
func (m *Machine) installKubernetes() {
	m.kubeletVersion = cmp.Or(m.cluster.kubernetesVersionOfImage(m.image), m.kubeletVersion)
	m.apiServerVersion = m.cluster.kubeadmVersion
}

// applyKubeadmPreparation simulates the effect of CSM 1.6's prerequisites.sh on kubeadm-config. The
// effect outlasts the script's record, which is lost with its master's system.
func (c *Cluster) applyKubeadmPreparation() {
	prepared := CSM16.kubernetesVersion()
	if c.kubeadmVersion >= prepared { // all minor versions have two digits
		return
	}

	isRecord := func(name string) bool {
		return strings.HasPrefix(name, upgradeState+"1.6.") && path.Base(name) == "prereqs.done"
	}
	for _, m := range c.machines {
		if m.node.Role == lifecycle.Master && slices.ContainsFunc(m.filesUnder(path.Dir(upgradeState)), isRecord) {
			c.kubeadmVersion = prepared
		}
	}
}

// UpgradeControlPlane simulates upgrade_control_plane.sh on the master: all API servers get the
// version of this master's kubeadm.
func (m machineInternals) UpgradeControlPlane() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.upgradeControlPlane()
}

func (m *Machine) upgradeControlPlane() {
	m.cluster.kubeadmVersion = m.kubeletVersion
	for _, other := range m.cluster.machines {
		other.apiServerVersion = m.kubeletVersion
	}
	m.cluster.kube.HandleControlPlaneUpgrade()
}
