// Package stepid has the IDs of those steps of ncn whose records other code reads: later steps,
// later plans, and the fakes' checks of the invariants. A misspelled ID would read as a step that
// never ran. Journals store the IDs, so their values must not change.
package stepid

// Before the disruption.
const (
	BMCCheck     = "bmc-check"
	BMCRecheck   = "bmc-recheck"
	Drain        = "drain"
	WaitCapacity = "wait-capacity"
	SafeToStop   = "safe-to-stop"
	Taint        = "taint"
	Backup       = "backup"
	Permit       = "permit"
)

// The disruption.
const (
	EtcdLeave      = "etcd-leave"
	Wipe           = "wipe"
	Arm            = "arm"
	ArmSystem      = "arm-system"
	BootDevice     = "boot-device"
	BootID         = "boot-id"
	PowerOff       = "power-off"
	Reboot         = "reboot"
	Remove         = "remove"
	PowerOn        = "power-on"
	BootScript     = "boot-script"
	InstallRequest = "install-request"
	Admit          = "admit"
	Install        = "install"
	Boot           = "boot"
	HostKey        = "host-key"
)

// The return.
const (
	Disarm      = "disarm"
	Untaint     = "untaint"
	Rejoin      = "rejoin"
	WaitHealthy = "wait-healthy"
	Healthy     = CheckPrefix + "healthy"
	Uncordon    = "uncordon"
	Finish      = "finish"
)

// Ceph.
const (
	CephNoOut      = "ceph-noout"
	CephStop       = "ceph-stop"
	CephReturn     = "ceph-return"
	CephNoOutClear = "ceph-noout-clear"
	OSDsDrain      = "osds-drain"
	OSDsPurge      = "osds-purge"
)

// CSM.
const (
	FirstMaster      = "first-master"
	JoinCommand      = "join-command"
	JoinCommandAgain = "join-command-again"
	PreloadImages    = "preload-images"
)

// Final steps.
const (
	FinalDisarm    = "final-disarm"
	FinalPowerOn   = "final-power-on"
	BMCCleanup     = "bmc-cleanup"
	FinalWorkloads = "final-workloads"
	Unlock         = "unlock"
)

// Prefixes, which the name of an action or a check follows.
const (
	ActionPrefix = "action-"
	CheckPrefix  = "check-"
	SettlePrefix = "settle-" // of a check before the next node
)
