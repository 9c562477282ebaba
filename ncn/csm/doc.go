// Package csm makes an [ncn.Site] a site of HPE's Cray System Management (CSM), 1.2 to 1.7. It
// provides the site's installer and platform, through the extension points that every program has.
//
//	creds := csm.NewCredentialsFile("/etc/lifecycle/credentials.json")
//	tokens := csm.NewTokens(csm.TokensConfig{Gateway: gw, HTTP: client, Credentials: creds, Name: "admin-client"})
//	cfg := csm.Config{Gateway: gw, HTTP: client, Tokens: tokens} // the client has the site's CA bundle
//
//	bmcs := csm.Chain{creds, csm.NewSCSD(cfg)}
//	site := &ncn.Site{Power: power.Guard(ipmi.New(ipmi.Config{Credentials: bmcs}), csm.NewLocks(cfg)), …}
//	csm.Configure(site, csm.NewServices(cfg))
//
// A site can replace each of the [Services]. docs/csm.md compares the result with HPE's procedures.
//
// # Installation
//
// An image is ncn-images/k8s or ncn-images/ceph with a version up to CSM 1.2, and later boot-images
// with its ID in IMS. A node with metal.no-wipe=0 in BSS, or without metal.no-wipe, is armed. A
// storage node gets rd.live.overlay.reset and a new rd.live.dir instead, which keep its OSDs.
//
// A worker's backup has root/.ssh, and a storage node's etc/ceph and var/lib/ceph. A master's has
// the files of SAT and of the cray command, the keys of Kubernetes secrets, the package docs-csm,
// the crontabs, and root's .bashrc, .screenrc, .ssh/authorized_keys and .ssh/config. That of
// ncn-m001 also has etc/sysconfig/network/ifcfg-lan0, its way out of the cluster.
//
// # Checks
//
// docs/actions.md tells when each check is asked, and whether [ncn.Waive] can name it.
//
//	cfs-configuration    CFS has the configuration of the spec
//	cfs-failed           the node's configuration has not failed, unless the spec has another one
//	cfs-idle             CFS is not configuring the node
//	dvs, iscsi-targets   two other workers can serve the compute nodes, also after the drain
//	iscsi-clients        all clients answer, and have another path; its waiver leaves out the others
//	dvs-removal          an image of 1.7 takes no root file system away from compute nodes
//	hooks                the site has no Argo Hook of its own, which no run would execute
//	image-release        the image is of no older release than the node runs, except in a rollback
//	image-role           the image was not made for another role
//	release-upgrade      HPE's scripts have prepared the cluster for the image's release
//	etcd-clusters        no EtcdCluster object would stop working with the image
//	docs-package         a rebuilt master can get docs-csm
//	spire-script         a master can join a storage node to Spire
//	ceph-images          Ceph's images are in Nexus
//
// # Actions
//
// Only these actions can be waived: image-cleanup, nexus-images, worker-prechecks, projection,
// configured, docs, kubernetes-release and storage-release.
//
// Before the outage:
//
//	iuf-label            refuses a Node with iuf-prevent-rollout or iuf-prevent-reboot
//	first-master         promotes another master: the first one would create a new cluster
//	join-command         renews the command to join Kubernetes
//	keep-osds            sets wipe-ceph-osds=no, and takes Ceph's bootstrap out of runcmd
//	image-cleanup        removes unused images from a storage node
//	nexus-images         makes sure that the other workers have Nexus's images
//	worker-prechecks     runs prechecks_for_worker_reboots
//	cfs-disable-early    is cfs-disable before an erasing, and for a reboot without a BMC
//
// While the node is off:
//
//	cfs-disable          disables the node in CFS, so that only its next boot enables it
//	join-command-again   renews the join command, whose certificates live for two hours
//	iscsi-logout         logs the iSCSI clients out of a worker that is reinstalled
//
// When a master has its files back:
//
//	site-network         brings up lan0 of ncn-m001
//	api-server           restarts an API server that cannot read secrets
//
// After the boot:
//
//	self-join            has no steps: cloud-init joins a new master or worker to Kubernetes
//	api-secrets          is api-server for the verb PostRebuildKube
//	api-audiences        lets a master's API server accept Istio's tokens
//	storage-services     sets up haproxy, keepalived, admin.conf and Spire
//	projection           restores a worker's content projection (CPS)
//	desired-configuration
//	                     sets the spec's configuration on a node that does not boot again
//	configured           waits for CFS; its waiver covers all cfs-* except cfs-configuration
//	docs                 installs docs-csm, or the file of [ncn.Spec.Docs]
//	iscsi-target         waits for a worker's LUNs
//	iscsi-login          logs the clients in again; first out, if the run only finishes a rebuild
//
// After an upgrade that changes the release, and in [ncn.PostUpgrade]:
//
//	kubernetes-release   runs CSM's scripts for the network, CoreDNS and the control plane
//	storage-release      deploys Ceph's monitoring, and lets new storage nodes load its images
//
// # Tests
//
// The suites of csm-testing run over SSH, as installed on the node. Tests of the switches get the
// password [SwitchAdmin] on standard input. Tests of the cluster's pods and Nodes count only after
// the uncordon, and are excused if other nodes that are out explain them. See docs/csm.md.
//
// # Clients
//
// [NewServices] describes the clients of SLS, CFS and the other services, and [NewLocks] what
// counts as locked in HSM. Secrets come from [NewCredentialsFile], [NewSCSD] and [NewVault],
// combined by [Chain] and [Cache]. [NewTokens] renews the tokens for the gateway.
//
// Constructors do no I/O: the first use reports a bad configuration as Invalid. All clients are
// safe for concurrent use. A failed request is Unauthenticated, Denied, Unavailable, Canceled or
// Timeout, and a write whose answer was lost is Unknown.
package csm
