// Package kubeadm makes a reinstalled master or worker join its Kubernetes cluster again, with
// kubeadm 1.31 or later. Put [Join] into the Actions of an [ncn.Platform], and [Note] into its
// Note.
//
// The new system needs kubeadm, an enabled kubelet, a container runtime and util-linux. Another
// master of the inventory must respond over SSH, and have kubeadm and a working
// /etc/kubernetes/admin.conf. For the join of a master, that master also needs kubectl and the key
// of the cluster's CA, and the cluster needs a controlPlaneEndpoint that works without the node.
// The plan checks the other master and the endpoint before anything is erased. The plan cannot
// check the new system.
//
// The node keeps its addresses, but loses other flags of its kubelet, and edits of its manifests.
// [Join] has the details, and describes interruptions. ExampleJoin configures a site.
//
// # Secrets
//
// After the node's new host key is verified, the other master makes a token that lives for 30
// minutes. For a master, it also uploads the certificates under a new key, which replaces an
// earlier upload. The node gets both secrets on the standard input of an SSH command, and keeps
// them in a file below /run that only root can read. The node accepts only the cluster's CA. After
// the join, the file, the token and the upload are deleted. If this program dies and the job is
// never continued, the token expires, and the upload does after two hours.
package kubeadm
