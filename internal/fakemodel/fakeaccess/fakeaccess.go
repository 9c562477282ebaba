// Package fakeaccess reaches the parts of the fakes that are not public: the methods that the
// network servers need, and rare states that only the tests of this module set up. The methods are
// documented at their implementations in package fakes.
package fakeaccess

import (
	"context"
	"io"
	"io/fs"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

// ClusterOf returns the internal methods of a cluster.
func ClusterOf(c *fakes.Cluster) Cluster { return c.Internals(simenv.Key{}) }

// MachineOf returns the internal methods of a machine.
func MachineOf(m *fakes.Machine) Machine { return m.Internals(simenv.Key{}) }

// BootStoreOf returns the store of a cluster's boot script service.
func BootStoreOf(c *fakes.Cluster) BootStore { return c.Internals(simenv.Key{}).BootStore() }

// Cluster has the internal methods of a [fakes.Cluster].
type Cluster interface {
	// For servers:

	BMCCredential(ctx context.Context, xname string) (lifecycle.Credential, error)
	ComponentLocks(ctx context.Context, xnames []string, keys ...string) (map[string]power.Lock, error)
	ComputeStore() computemodel.Store
	ConnectToClient(xname string) (m *fakes.Machine, failure string)
	HasCPS() bool
	Intercept(ctx context.Context, call fakes.Call, effect func(*fakes.Call) error) error
	JoinSpire()
	KubeStore() kubemodel.Store
	ListCPSWorkers(ctx context.Context, nodes ...string) ([]csm.Projector, error)
	LoadBSS(r io.Reader) error
	MachineAtAddress(name string) *fakes.Machine
	RunDueTimers()
	SetBMCCredential(node string, cred lifecycle.Credential)
	SLSHardwareOf(n lifecycle.Node) membss.SLSHardware

	// For tests:

	CephServices() []string
	ComputeAdmin() *computemodel.Admin
	CorruptObjects(part string)
	DisableBMCReservations(name string)
	EnableBMCReservations(name string)
	EnableDVSProjection(workers ...string)
	FailImagePull(image string)
	ISCSIClient(xname string) simenv.ISCSIClient
	JoinTokens() (nodes []string)
	LoadHSM(r io.Reader) error
	KubeAdmin() kubemodel.Admin
	LockRPMDatabase(node string, d time.Duration)
	ReleaseBMCReservation(name string)
	RemoveCPS()
	RemoveNodeFromHSM(node string)
	ReportCephCrash()
	RequireSwitchPassword(password lifecycle.Secret)
	ReserveBMC(name, by, why string, life time.Duration) (deputyKey string)
	SetProjectedImages(count int)
	UnavailableNodes(ctx context.Context) ([]lifecycle.Disruption, error)
	WatchDisruptions(limitOf func(lifecycle.Execution) int, pollInterval time.Duration)
}

// Machine has the internal methods of a [fakes.Machine].
type Machine interface {
	// Processes:

	NextPID() int
	ShutdownChan() <-chan struct{}

	// Files:

	AppendToFile(name string, data []byte) error
	CreateFile(name string, mode fs.FileMode, truncate bool) error
	Lstat(name string) (fakes.File, error)
	Mkdir(name string, mode fs.FileMode) error
	Rename(from, to string) error

	// Disks:

	ActivateVolumeGroup(group string)
	CloseLUKSDevice(name string) error
	DeactivateVolumeGroup(group string) error
	Eject(name string) error
	ForceWipefs(name string) error
	FormatLVSOutput() string
	ListDevices(name string) []blockdev.Device
	LsblkJSON() []byte
	Mount(source, at, kind, options string) error
	ProbeSignature(name string) string
	RemoveVolumeGroup(group string) error
	StopRAIDArray(name string) error
	TryOpenExclusive(name string) error
	Unmount(at string) error
	VolumeGroup(name string) (group string, known bool)
	Wipefs(name string) error
	ZapPartitionTable(name string) error
	ZeroStart(name string)

	// Services and their commands:

	CanDecryptSecrets() bool
	CephUnits() (units []string)
	CheckServiceStopCommand(unit string)
	CheckShutdownCommand(what string)
	InstallPackage(data []byte) error
	Iscsiadm(args []string, stderr io.Writer) (status int)
	NoteUnitCommand(verb, unit string)
	PullImage(image string) (id string, err error)
	PulledImages() []string
	RestartAPIServer()
	RunGoss(suite string, password lifecycle.Secret) (text []byte, status int, ok bool)
	HasSlurmd() bool
	RunningPodIDs() []string
	RunsCeph() bool
	S3HTTPStatus(url string) int
	Scontrol(args []string, stdout, stderr io.Writer) (status int)
	SimulateScript(ctx context.Context, name string, stdin io.Reader, stdout, stderr io.Writer) (status int, ok bool)
	Squeue(list string, stdout, stderr io.Writer) (status int)
	StopPods()
	UpgradeControlPlane()

	// For tests:

	SetXName(xname string)

	// A virtual machine in the place of the simulated one:

	ConnectHardware(exec lifecycle.Runner, bmc power.Controller)
	ReportDown()
	ReportUp(bootID, params string, installed bool)
	SetCmdline(params string)
}

// BootStore has the operations of the boot script service's HTTP API.
type BootStore interface {
	All(ctx context.Context) ([]membss.BootParams, error)
	Find(ctx context.Context, sel membss.BootParams) ([]membss.BootParams, error)
	Put(ctx context.Context, p membss.BootParams) (token string, err error)
	Patch(ctx context.Context, p membss.BootParams, pause func()) error
	PhoneHome(
		ctx context.Context, ip string, message membss.PhoneHome, pause func(),
	) (membss.BootParams, error)
	EndpointHistory(ctx context.Context, name, endpoint string) ([]membss.EndpointAccess, error)
	WithNodeView(ctx context.Context, name string, f func(membss.NodeView) error) error
}
