package simenv

const (
	// DocsRPM is where ncn-m001 of a new cluster has the package docs-csm (docs-csm,
	// ncn-upgrade-master-nodes.sh).
	DocsRPM = "/root/docs-csm-latest.noarch.rpm"

	// ApplicationNode is the xname of the one application node (UAN) of a cluster with iSCSI.
	ApplicationNode = "x2999c0s1b0n0"
)

// ISCSIClient controls a simulated node that reads its root file system by iSCSI. The methods are
// documented at their implementations in package fakes.
type ISCSIClient interface {
	SetHung(hangs bool)
	Targets() (workers []string)
}
