// Package clustertest runs ncnctl against a Kubernetes cluster of stock software.
//
//	make cluster
//
// Two Debian 12 guests in QEMU run systemd, sshd, sudo, cloud-init, containerd and kubelet. No
// program in a guest is ours: etc/ has only settings. etcd and the control plane run beside the
// guests, so they stay up when a guest with the control-plane label reboots. ncnctl logs in as an
// ordinary user, and has only the rights of kube/kubeclient/clusterrole.yaml.
//
// The test needs root, Debian 12, micromamba, 4 GiB of memory, and no KVM. images.sh installs the
// rest. The test is the first process of new network and PID namespaces, so no process outlives it.
// A wait fails when consoles, controller manager and ncnctl have been silent for five minutes.
package clustertest
