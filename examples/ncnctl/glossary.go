package main

import "github.com/ncnkit/lifecycle"

// glossary explains the words that this program prints: states of runs, kinds of errors, steps.
func glossary() map[string]string {
	return map[string]string{
		// States.
		string(lifecycle.Open):       "The run has not ended. A process drives it, or it has stopped and can be resumed.",
		string(lifecycle.Done):       "All steps are done.",
		string(lifecycle.Refused):    "A condition did not hold, and nothing was changed. Correct what the reason names, then try again.",
		string(lifecycle.Failed):     "A step failed after the run had changed something. The final steps have run. Other steps that are done were not undone.",
		string(lifecycle.CanceledBy): "Somebody canceled the run. The final steps have run. Other steps that are done were not undone.",
		string(lifecycle.Undecided):  "A command may or may not have taken effect, and the node does not show which. Check the node before you do anything else.",
		string(lifecycle.NeedsHuman): "The run left a problem that only a person can solve. Read the reason, and check the node.",

		// Kinds of errors.
		slug(string(lifecycle.Invalid)):         "An argument, the site file or the inventory has a wrong value. Correct the value that the reason names, then try again.",
		slug(string(lifecycle.Unauthenticated)): "A service or node does not accept the credentials. Check the credentials file and the SSH key that the site file names.",
		slug(string(lifecycle.Denied)):          "The credentials lack a permission, or a machine showed an unknown host key. Compare the host key with the machine's console before you trust it.",
		slug(string(lifecycle.NotFound)):        "The node, run or backup does not exist. Check the name: ncnctl status lists the runs, ncnctl backups list HOST the backups.",
		slug(string(lifecycle.Precondition)):    "A required condition does not hold. Correct what the reason names, then try again.",
		slug(string(lifecycle.Conflict)):        "Another run has the node, or somebody else changed the same data first. Wait for the run that the reason names, or end it with ncnctl cancel.",
		slug(string(lifecycle.Unknown)):         "A command was sent, and its answer was lost. Check the node before you send the command again.",
		slug(string(lifecycle.Unavailable)):     "A service, a BMC or a node does not answer. Check that it is up and that the site file has the right address. Then try again, or resume the run.",
		slug(string(lifecycle.Timeout)):         "A condition was not met in time. The reason names the condition and its last state. Check the node's console.",
		slug(string(lifecycle.Internal)):        "An error of no other kind. Read the reason.",

		// Steps of every role.
		"identify":        "Checks that the machine that answers is the node of the plan. If it fails: look for a swapped cable or a reused address.",
		"drain":           "Cordons the node and evicts its pods. To see in advance which pods would stay: ncnctl drain HOST --predict. A drain that fails undoes its cordon.",
		"backup":          "Copies the node's irreplaceable files to the backup store, and reads them back. No disk is erased before that has succeeded.",
		"wipe":            "Erases the disks that the plan names, by their IDs, after checking all of them. If it is refused because a disk is mounted, foreign or new: correct that, and make a new plan.",
		"bmc-check":       "Sets the BMC to boot from the network, reads that back, and undoes it, before anything is erased. If it fails: check that the BMC account may control the machine.",
		"bmc-recheck":     "Repeats bmc-check right before the erasing.",
		"bmc-at-end":      "Clears the boot override if the check of the BMC was interrupted.",
		"api-server":      "Restarts a master's API server unless it can read secrets. If it fails: compare /etc/cray/kubernetes/encryption with another master's.",
		"s3-balancer":     "Enables Ceph's units on a storage node, and sets up haproxy and keepalived, which serve the S3 address. If it fails: check both services, then run ncnctl post-rebuild HOST.",
		"admin-conf":      "Copies /etc/kubernetes/admin.conf from a master to one of the first three storage nodes.",
		"spire":           "Joins a storage node to Spire, with CSM's script on a master. If it fails: check the pods of Spire, then run ncnctl post-rebuild HOST.",
		"boot-parameters": "Sets the image that the node boots next, and reads the setting back.",
		"arm":             "Sets metal.no-wipe=0: the node erases its disks at its next boot. A rebuild disarms the node however it ends. After ncnctl wipe, the node stays armed.",
		"boot-device":     "Sets the BMC to boot the node from the network once.",
		"power-off":       "Turns the node off, and checks that it stays off. A system that is not erased gets 5 minutes to shut down.",
		"power-on":        "Turns the node on, and checks that it is on.",
		"boot-script":     "Waits until the node has fetched its boot script. If it fails: check the network boot on the node's console, and the boot order.",
		"boot":            "Waits until the node has booted and cloud-init has finished. If it fails: check the node's console.",
		"host-key":        "Checks the xname, DMI UUID and boot ID of the reinstalled node, and stores its host key. The journal gets both fingerprints. No other key is accepted from then on.",
		"host-key-at-end": "Runs when a run is canceled while the node boots. The step waits for the node and stores its new host key, so that people can log in. If it fails: check the node's console.",
		"disarm":          "Sets metal.no-wipe=1: the node keeps its disks at its next boot. If it fails: run ncnctl disarm HOST before anybody boots the node.",
		"disarm-at-last":  "Disarms the node, however the run ends. If it fails: run ncnctl disarm HOST before anybody boots the node.",
		"restore":         "Restores the files of the backup, and compares them on the node.",
		"docs":            "Installs the documentation package that --docs names.",
		"validate":        "Runs the node's own tests. Failed tests are repeated for an hour. If it fails: the reason names each failed test.",

		// Steps around an outage.
		"can-spare":       "Waits until the other nodes of the role, etcd and Ceph can do without the node. If it fails: bring back the node that the reason names.",
		"lock":            "Takes a Lease in kube-system, so that no run on any machine takes a second master or storage node down.",
		"unlock":          "Releases the Lease, however the run ends. If it fails: the next run with this journal takes the Lease over.",
		"may-go-down":     "Checks that no evictable pod runs on the node, and waits up to 10 minutes until its volumes are detached.",
		"boot-id":         "Records the boot that the next step ends.",
		"reboot":          "Runs systemctl reboot on a node that has no BMC.",
		"power-on-at-end": "Turns the node on if the reboot ends while the node is off.",
		"is-back":         "Waits until the node stays up, its kubelet reports from this boot, etcd or Ceph is healthy, and the site's health command passes. If it fails: the node stays cordoned; repair it, then run ncnctl uncordon HOST.",

		// Steps of masters and workers.
		"remove":     "Removes the node from Kubernetes while the machine is off. The run keeps the node's labels, annotations and taints.",
		"rejoin":     "Waits until the node is ready in Kubernetes, and restores its labels, annotations and taints. If it fails: check the node's kubelet.",
		"configured": "Waits until CFS has configured the node after its boot. If it fails: check the log of the CFS session, then run ncnctl post-rebuild HOST.",
		"key-pods":   "Waits until the etcd and speaker pods of the node have started. If it fails: check the pod that the reason names, then run ncnctl post-rebuild HOST.",
		"uncordon":   "Returns the node to service, if this program cordoned it. An administrator's cordon is kept. A node that was erased and not restored stays cordoned.",

		// Steps of workers.
		"nexus-images":  "Pulls the images of Nexus on all other workers, so that Nexus can start on any of them. If it fails: check the container runtime of the worker that the reason names, and the registry.",
		"etcd-pods":     "Waits until all etcd pods in Kubernetes run, because the drain can stop one of them. If it fails: check the pod that the reason names.",
		"postgres":      "Waits until every Postgres cluster has a leader, all members, and little replication lag. If it fails: check the cluster with patronictl list.",
		"configuration": "Waits until CFS has finished with the node. If it fails: check the node with cray cfs components describe, and configure it again.",
		"projection":    "Lets CPS project content from the node again, if CPS did so before.",

		// Steps of masters.
		"first-master":  "Promotes another master, if the node is the first master: the first master makes a new cluster when it boots. If it fails: repair one of the other masters.",
		"etcd-snapshot": "Saves a snapshot of the masters' etcd in the backup store, and verifies the snapshot.",
		"etcd-leave":    "Removes the node from the masters' etcd, right before its disks are erased. If it is refused: repair the master or member that the reason names.",
		"etcd-stop":     "Stops etcd on a node that has left the cluster.",
		"etcd-join":     "Adds the node to the masters' etcd as a new member, which starts when the node boots. If it fails: correct the members of etcd or the masters in BSS, which must be the same.",
		"etcd-member":   "Waits until the node is a healthy member of the masters' etcd. If it fails: check the log of etcd on the node.",
		"etcd-at-end":   "Lets a node that has left etcd join again, unless the node was erased. If it fails: rebuild the node. No other master may fail until then.",
		"site-network":  "Configures lan0 of ncn-m001 from the restored files. If it fails: run wicked ifreload lan0 on the node.",
		"api-audiences": "Lets the API server of a rebuilt master accept the tokens of Istio.",

		// Steps of storage nodes.
		"ceph-ready":           "Waits until Ceph is healthy and can do without the node. If it fails: run ceph health detail.",
		"ceph-noout":           "Keeps Ceph from replacing the node's OSDs while they are down (noout).",
		"ceph-noout-clear":     "Lets Ceph replace the node's OSDs again when they are missing.",
		"ceph-stop":            "Stops Ceph on the node, so that its files do not change during the backup. If it is refused: another storage node has failed, repair that one first.",
		"ceph-return":          "Adds the node to Ceph again, and starts its monitor and OSDs. If it fails: run ceph orch ps and ceph health detail.",
		"ceph-healthy":         "Waits until Ceph is healthy. If it fails: run ceph health detail.",
		"ceph-at-end":          "Starts Ceph again on a node that was not erased, however the run ends. If it fails: the node's OSDs are down, and the reason says how to start them.",
		"overlay-reset":        "Makes the next boot install the node's system anew. The OSDs stay.",
		"overlay-keep":         "Makes the node keep its system at later boots.",
		"overlay-keep-at-last": "Makes the node keep its system at later boots, however the run ends.",
		"osds-drain":           "Makes Ceph move the data of the node's OSDs to other nodes, before the OSDs are destroyed.",
		"osds-purge":           "Removes the destroyed OSDs from Ceph.",
		"osds-forget":          "Removes the restored files of the destroyed OSDs from the node.",
		"osds-at-end":          "Makes Ceph use the node's OSDs again, if they were not destroyed.",

		// Steps after an upgrade.
		"keep-osds":      "Removes the settings from BSS with which a storage node makes a new Ceph cluster when it boots.",
		"same-image":     "Checks that all nodes of the class run the same image. If it fails: upgrade the others, then run ncnctl jobs retry ROLLOUT.",
		"left-out":       "Does nothing, because a node was skipped. The upgrade of that node includes the post-upgrade.",
		"networking":     "Applies the networking manifests with the script of CSM, which takes long. If it fails: check the pods of weave and multus.",
		"coredns":        "Spreads the pods of CoreDNS over the nodes.",
		"control-plane":  "Upgrades the control plane of Kubernetes, one master after the other. If it fails: check the output of kubeadm on the master, then run ncnctl jobs retry ROLLOUT.",
		"monitoring":     "Makes Ceph deploy node-exporter and alertmanager.",
		"preload-images": "Makes storage nodes load the images of Ceph at their first boot.",

		// Steps of sessions.
		"download": "Downloads the files of a maintenance session.",
		"verify":   "Waits until the host of a maintenance session is ready in Kubernetes. If it fails: check the host's kubelet.",
		"return":   "Returns compute nodes to service that are still drained, and empties the group of nodes that are being upgraded.",
	}
}
