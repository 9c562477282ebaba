// Package kubeadm rejoins a reinstalled master or worker to its Kubernetes cluster, using kubeadm
// 1.31 or later. Add [Join] to the Actions of an [ncn.Platform], and set its Note to [Note].
//
// The new OS installation needs kubeadm, an enabled kubelet, a container runtime and util-linux.
// Another master in the inventory must be reachable over SSH, and have kubeadm and a working
// /etc/kubernetes/admin.conf. To join a master, that other master also needs kubectl and the
// cluster's CA key, and the cluster needs a controlPlaneEndpoint that works without the node. The
// plan checks the other master and the endpoint before anything is erased, but it cannot check the
// new system.
//
// The node keeps its addresses, but loses other kubelet flags and any edits to its manifests. See
// [Join] for details and for how interruptions are handled. ExampleJoin shows how to configure a
// site.
//
// # Secrets
//
// Once the node's new host key is verified, the other master creates a bootstrap token that is
// valid for 30 minutes. To join a master, it also uploads the certificates under a new key,
// replacing any earlier upload. The node receives both secrets on the standard input of an SSH
// command and stores them in a file under /run that only root can read. The node trusts only the
// cluster's CA. After the join, the file, the token and the upload are deleted. If this program
// dies and the job is never continued, the token expires, and the upload expires after two hours.
package kubeadm
