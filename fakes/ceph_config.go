package fakes

import (
	"cmp"
	"strings"
)

// cephImageOptions are the options of Ceph that name container images.
func cephImageOptions() []string {
	const prefix = "mgr/cephadm/container_image_"
	return []string{"container_image", prefix + "prometheus", prefix + "node_exporter", prefix + "alertmanager", prefix + "grafana"}
}

// runCephConfigCommand simulates `ceph config get WHO OPTION` and `set WHO OPTION VALUE` for images. By default,
// the images are in Nexus (docs-csm, storage.add-node-to-ceph.yaml).
func (c *Cluster) runCephConfigCommand(args []string) (stdout, stderr string, status int) {
	switch {
	case len(args) == 3 && args[0] == "get":
		_, daemon, _ := strings.Cut(args[2], "container_image_")
		inNexus := "registry.local/artifactory.algol60.net/csm-docker/stable/quay.io/ceph/" + cmp.Or(daemon, "ceph") + ":v1"
		return cmp.Or(c.ceph.config[args[2]], inNexus) + "\n", "", 0
	case len(args) == 4 && args[0] == "set":
		if c.ceph.config == nil {
			c.ceph.config = map[string]string{}
		}
		c.ceph.config[args[2]] = args[3]
		return "", "", 0
	}
	return "", "Error EINVAL: invalid command\n", 22
}

// ReportCephCrash adds a crash report of a daemon that has since restarted. Ceph warns until the report is archived (Ceph's health check RECENT_CRASH).
func (c *Cluster) ReportCephCrash() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ceph.crashes++
}
