// Package kubeadm makes a reinstalled master or worker join its Kubernetes cluster again, with
// kubeadm 1.31 or later. Put [Join] into the Actions of an [ncn.Platform], and [Note] into its
// Note.
//
// The new system needs kubeadm, an enabled kubelet, a container runtime and util-linux. Another
// master of the inventory must answer over SSH, and have kubeadm and a working
// /etc/kubernetes/admin.conf. For the join of a master, that master also needs kubectl and the key
// of the cluster's CA, and the cluster needs a controlPlaneEndpoint that works without the node.
// The plan checks the other master and the endpoint before anything is erased. The plan cannot
// check the new system.
//
// # Secrets
//
// After the node's new host key is verified, the other master makes a token that lives for 30
// minutes. For a master, it also uploads the certificates under a new key, which replaces an
// earlier upload. The node gets both secrets on the standard input of an SSH command, and keeps
// them in a file below /run that only root can read. The node accepts only the cluster's CA. After
// the join, the file, the token and the upload are deleted. If the driver dies and the job is never
// continued, the token expires, and the upload does after two hours.
//
// # Settings that the node keeps
//
// The node registers under its name in the inventory, with the taint [ncn.UnprovenTaint]. From
// kubeadm-flags.env, the node keeps --node-ip, --provider-id and --cloud-provider, and its CRI
// socket if the new system has that socket. A master keeps the address and port of its API server.
// The step's summary names the flags that are not kept: put those into the image, or into a file of
// the backup such as /etc/default/kubelet. kubeadm's patches are not applied. A node that does not
// answer gets the settings of its last backup, or else the address of its Node as --node-ip.
//
// The control plane gets its flags from the ConfigMap kubeadm-config. On a master that serves and
// answers, each flag, variable, mount or container of its manifests that a dry run of kubeadm would
// drop or change is an [ncn.Loss]. Other edits of the manifests are lost.
//
// # Interruptions
//
// The join goes on if the driver dies, and the next driver waits for it. A join that has failed is
// repeated on top of its own files. This package never runs `kubeadm reset`, and never removes an
// etcd member or its data. If a backup has brought back kubeadm's kubeconfig files or manifests,
// they are moved to /var/lib/lifecycle/kubeadm/replaced before the first attempt. A node that has
// registered by other means is left alone.
package kubeadm
