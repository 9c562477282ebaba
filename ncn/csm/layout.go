package csm

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn"
)

// m001 is the only node with a link to the site network and holds the installation's scripts and
// credentials. It is not necessarily the cluster's first master.
const m001 = "ncn-m001"

// encryptionDir holds the encryption keys for Kubernetes secrets, since CSM 1.3. Its current.yaml
// is a relative symlink while encryption is on, and an absolute one otherwise.
const encryptionDir = "etc/cray/kubernetes/encryption"

// layoutOf returns the files to back up, which follow the lifecycle API and CSM's own scripts, and
// the node's system volumes (dracut-metal-mdsquash, dracut-metal-dmk8s, dracut-metal-luksetcd).
func layoutOf(node lifecycle.Node) ncn.Layout {
	keyLinks := backup.AllowLinksTo("/" + encryptionDir)
	cephLinks := backup.AllowLinksTo("/dev", "/etc/ceph", "/var/lib/ceph")
	layout := ncn.Layout{Disks: ncn.DiskLayout{
		SystemMounts: []string{"/", "/run/initramfs", "/metal/recovery"},
		ImageMounts: []string{
			"/etc/cray/upgrade/csm", // CephFS (node-images, configure-csm-share)
			// s3fs (docs-csm, Troubleshoot_S3FS_Mounts.md)
			"/var/lib/admin-tools", "/var/lib/cps-local/boot-images", "/var/opt/cray/config-data",
			"/var/opt/cray/sdu/collection-mount",
		},
		VolumeGroups: []string{"metal*"},
		Labels: []string{
			"BOOTRAID", "SQFSRAID", "ROOTRAID", "CRAYS3CACHE", "CONRUN", "CONLIB", "K8SLET", "CRAYSDU",
		},
		Arrays: []string{"BOOT", "SQFS", "ROOT", "AUX"},
	}}

	switch node.Role {
	case lifecycle.Master:
		layout.Paths = []string{
			"root/.config/sat/sat.toml", "root/.config/sat/tokens", "root/.config/sat/s3_access_key",
			"root/.config/sat/s3_secret_key", "var/log/cray/sat/sat.log", encryptionDir, docsPackagePath,
			// From HPE's rollout guide, except etc/hosts and etc/motd, which are generated for each
			// new system.
			"root/.bashrc", "root/.screenrc", "root/.config/cray", "root/.ssh/authorized_keys", "root/.ssh/config",
			"var/spool/cron/tabs",
		}
		layout.BackupOptions = []backup.Option{backup.AllowEmpty(), keyLinks}
		// /var/lib/etcd is an overlay that keeps /run/lib-etcd busy. DaemonSet pods keep it busy
		// too.
		layout.Disks.Mounts = []string{"/var/lib/etcd", "/run/lib-etcd", "/var/lib/sdu"}
		layout.Disks.Services = []string{"etcd.service", "kubelet.service", "containerd.service"}
		layout.Disks.MediumMounts = []string{"/mnt/rootfs", "/mnt/sqfs", "/mnt/livecd", "/mnt/pitdata"}
		layout.Disks.VolumeGroups = append(layout.Disks.VolumeGroups, "etcdvg0")
		layout.Disks.Crypt = "ETCDLVM"

	case lifecycle.Worker:
		layout.Paths = []string{"root/.ssh"}
		layout.RequiredPaths = layout.Paths
		// CSM 1.2 to 1.5 have an overlay at /var/lib/containerd, which keeps /run/lib-containerd
		// busy.
		layout.Disks.Mounts = []string{
			"/var/lib/kubelet", "/run/containerd", "/var/lib/containerd", "/run/lib-containerd", "/var/lib/sdu",
		}
		layout.Disks.Services = []string{"kubelet.service", "containerd.service"}

	case lifecycle.Storage:
		layout.Paths = []string{"etc/ceph", "var/lib/ceph"}
		layout.RequiredPaths = layout.Paths
		layout.BackupOptions = []backup.Option{cephLinks}
		layout.Disks.Mounts = []string{"/var/lib/containers", "/var/lib/ceph", "/etc/ceph"}
		layout.Disks.Services = []string{"ceph.target"}
		layout.Ceph.Services = []string{"registry.container.service", "cray-sdu-rda.service"}
		layout.Ceph.Registry = "registry.local"
	}

	if node.Name == m001 && node.Role == lifecycle.Master {
		layout.RequiredPaths = []string{"etc/sysconfig/network/ifcfg-lan0"}
		layout.Paths = append(layout.Paths, layout.RequiredPaths...)
		layout.RebuildLast = true
	}
	return layout
}
