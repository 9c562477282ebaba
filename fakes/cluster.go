package fakes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memceph"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memetcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Layout configures a cluster's nodes and timings. The zero Layout has no nodes.
type Layout struct {
	Masters, Workers, Storage int
	// Standalone is the number of Debian servers outside Kubernetes, named host1, host2 and so on.
	// It implies Kubeadm. Without masters and workers, [Cluster.Site] has no Kube, and its LockFile
	// is a temporary file, which [NewCluster] removes when the test ends.
	Standalone int
	// Compute is the number of diskless compute nodes: see [Cluster.Compute].
	Compute int

	// Nodes are additional nodes with their own names, for example from a site's inventory.
	Nodes []lifecycle.Node
	// Groups has the group of each node, by the node's name. [Cluster.Site] defines these groups,
	// without rules.
	Groups map[string]string

	// Kubeadm replaces CSM with Debian, a kubeadm cluster, and package netboot. The nodes are named
	// master1, worker1 and so on. Storage, Release and PhoneHome belong to CSM, and are ignored.
	Kubeadm bool
	// NoBMC omits the BMCs of a kubeadm site. Its machines then try network boot first every time.
	NoBMC bool

	// Release is the CSM release that the cluster simulates. Default: CSM16.
	Release Release

	// PhoneHome makes each node announce its host key to BSS at the end of its first boot, as a
	// site can arrange in runcmd. The CSM 1.2 to 1.6 images do not do this.
	PhoneHome bool

	// Fast is for programs on the real clock, such as Examples. POST, Boot, Erase and PowerDelay
	// then default to a millisecond, and so do the PollInterval and SettleTime of [Cluster.Site].
	// Timeouts are unchanged. Tests should use testing/synctest instead.
	Fast bool

	// POST is the time from power-on to the fetch of the boot script, and Boot is the time from
	// there to the end of cloud-init. Defaults: 90 s and 4 min, as on real machines. Later boots
	// run no cloud-init, and take half of Boot.
	POST, Boot time.Duration
	// Erase is the time to erase one disk. Default: 2 s.
	Erase time.Duration
	// PowerDelay is how long an accepted power command takes to have an effect. Default: 3 s.
	PowerDelay time.Duration
	// Pace is the speed of Kubernetes, Ceph's recovery, CFS, CPS, BOS and Slurm relative to the
	// real services: at 2, a pod starts in half the time. Default: 4 minutes divided by Boot, and
	// at least 1.
	Pace float64
	// EvictTime is how long the API server takes to respond to an eviction. Default: 0. Real API
	// servers take about 100 ms.
	EvictTime time.Duration
}

func (l Layout) withDefaults() Layout {
	defaultTime := func(realistic time.Duration) time.Duration {
		if l.Fast {
			return time.Millisecond
		}
		return realistic
	}
	l.POST = cmp.Or(l.POST, defaultTime(90*time.Second))
	l.Boot = cmp.Or(l.Boot, defaultTime(4*time.Minute))
	l.Erase = cmp.Or(l.Erase, defaultTime(2*time.Second))
	l.PowerDelay = cmp.Or(l.PowerDelay, defaultTime(3*time.Second))
	if l.Pace == 0 {
		l.Pace = max(1, float64(4*time.Minute)/float64(l.Boot))
	}

	l.Kubeadm = l.Kubeadm || l.Standalone > 0
	l.Release = cmp.Or(l.Release, CSM16)
	return l
}

// Cluster is one consistent cluster in memory: nodes with disks, files, power and firmware, their
// boot parameters, and stored objects. Its masters and workers are nodes of a Kubernetes cluster. A
// Cluster is safe for concurrent use.
type Cluster struct {
	layout   Layout
	hooks    callHooks
	journal  *journal.Memory
	lockFile string // "" unless all nodes are standalone

	addShellPods sync.Once // for ExecThroughPods

	mu                 sync.Mutex
	machines           map[string]*Machine // by node name
	storage            []*Machine
	guarded            []*Machine // may have a guard that waits
	byXName            map[string]*Machine
	byBMC              map[string]*Machine
	routes             map[string]string // node name -> name of the machine at its address
	bss                *membss.Store
	kube               *kubemodel.Cluster
	kubeadmVersion     string // kubernetesVersion in the ConfigMap kubeadm-config
	etcd               *memetcd.Cluster
	initialEtcdMembers []etcd.Member // the masters' members when the cluster was created
	ceph               *memceph.Cluster
	compute            *computemodel.Cluster
	objects            map[string]storedObject
	faults             []*fault
	writeCalls         []Call
	violations         []Violation
	clock              simenv.Clock
	disruptions        map[string]lifecycle.Disruption // nodes that are out of service
	mayStayArmed       map[string]bool                 // nodes that may stay armed
	refusedImages      map[string]bool                 // images that no registry has
	cps                cpsState
	iscsiTargets       []*Machine
	unprojectedImages  int                     // out of lunCount
	iscsiClients       map[string]*iscsiClient // by xname; nil without iSCSI
	goss               gossState
	kubeadm            kubeadmSite
	balancers          []*LoadBalancer

	unbootable     []string                        // paths in S3 of the images that do not boot
	bootImages     map[string]string               // path in S3 -> name in IMS
	configurations []string                        // CFS configurations
	components     map[string]*cfsComponent        // CFS components by xname
	locks          map[string]*hsmLock             // HSM locks by xname of a BMC or node
	bmcCredentials map[string]lifecycle.Credential // by xname

	commands          map[string]CommandFunc
	watchedJournal    journal.Journal // journal for the checks; by default the cluster's own
	watchedBackups    backup.Store    // backup store for the checks; nil means the cluster's own
	secrets           []string
	runCache          map[string]runRecords // journal records by run
	confined          bool                  // only the nodes in confinedTo may be changed
	confinedTo        []string
	generationAtStart map[string]int         // run -> generation of its node when it first changed something
	eraseCounts       map[string]int         // run and boot -> how many wipes began to erase
	activity          map[string]runActivity // by run
	checkedWhenDone   map[string]bool        // by run
	activeWipe        *wipeProcess           // the process that is erasing right now
	plans             map[string]*callerPlan // by run

	// Set by WatchDisruptions.
	limitOf      func(lifecycle.Execution) int
	pollInterval time.Duration
}

// New returns a healthy cluster. All nodes are up with the first image of the release, and disarmed
// (metal.no-wipe=1). Nodes are named ncn-m001, ncn-w001, ncn-s001 and so on. Tests should prefer
// [NewCluster], which reports violations.
func New(layout Layout) *Cluster {
	layout = layout.withDefaults()
	c := &Cluster{
		layout:        layout,
		clock:         simenv.Clock{Pace: layout.Pace},
		journal:       journal.NewMemory(),
		machines:      map[string]*Machine{},
		byXName:       map[string]*Machine{},
		byBMC:         map[string]*Machine{},
		routes:        map[string]string{},
		objects:       map[string]storedObject{storeIDKey: {data: []byte(storeID + "\n")}},
		disruptions:   map[string]lifecycle.Disruption{},
		mayStayArmed:  map[string]bool{},
		refusedImages: map[string]bool{},
		cps:           cpsState{removed: layout.Release >= CSM17, pods: map[string]*csm.Projector{}},
		goss:          gossState{failing: map[string]map[string]bool{}},

		bootImages:     defaultBootImages(),
		configurations: []string{firstConfiguration},
		components:     map[string]*cfsComponent{},
		locks:          map[string]*hsmLock{},
		bmcCredentials: map[string]lifecycle.Credential{},

		commands:          map[string]CommandFunc{},
		generationAtStart: map[string]int{},
		activity:          map[string]runActivity{},
		checkedWhenDone:   map[string]bool{},
		eraseCounts:       map[string]int{},
		plans:             map[string]*callerPlan{},
		runCache:          map[string]runRecords{},
	}

	c.watchedJournal = c.journal
	c.kubeadmVersion = layout.Release.kubernetesVersion()
	c.addReleaseImages()
	c.ceph = memceph.New(cephHosts{c}, &c.clock, layout.Boot)
	c.bss = membss.New(c.clock.Now)

	if layout.Kubeadm {
		c.initKubeadmSite()
		c.lockFile = c.chooseLockFile()
	} else {
		c.initCSMSite()
	}
	return c
}

// initCSMSite creates the machines and the services of a CSM site.
func (c *Cluster) initCSMSite() {
	nodes := c.layout.csmNodes()
	for _, n := range nodes {
		c.addMachine(n)
	}

	c.seedGlobalBootData(nodes)
	c.initJoinCommand()
	c.initEtcd()
	c.initCompute()
	c.initKubernetes()
	c.addInitialCPSPod()
}

// csmNodes returns the inventory of a CSM site, with 50 slots per cabinet.
func (l Layout) csmNodes() []lifecycle.Node {
	groups := []struct {
		prefix string
		role   lifecycle.Role
		count  int
	}{
		{"ncn-m", lifecycle.Master, l.Masters},
		{"ncn-w", lifecycle.Worker, l.Workers},
		{"ncn-s", lifecycle.Storage, l.Storage},
	}

	nodes := slices.Clone(l.Nodes)
	slot := 0
	for _, group := range groups {
		for i := range group.count {
			slot++
			xname := fmt.Sprintf("x%dc0s%db0n0", 3000+slot/50, slot%50)
			nodes = append(nodes, lifecycle.Node{
				Name:  fmt.Sprintf("%s%03d", group.prefix, i+1),
				Role:  group.role,
				XName: xname,
				BMC:   strings.TrimSuffix(xname, "n0"),
			})
		}
	}
	return nodes
}

// TB is the part of testing.TB that [NewCluster] needs.
type TB interface {
	Helper()
	Errorf(format string, args ...any)
	Cleanup(func())
}

// NewCluster returns [New](layout) for a test. When the test ends, it fails for each [Violation],
// and for each injected fault that no call has triggered.
func NewCluster(tb TB, layout Layout) *Cluster {
	tb.Helper()
	c := New(layout)
	tb.Cleanup(func() {
		tb.Helper()
		defer c.removeLockFile()
		c.ServeBoot(nil)

		for _, violation := range c.Check() {
			tb.Errorf("%s", violation)
		}
		for _, f := range c.UnfiredFaults() {
			tb.Errorf("no call triggered the injected fault: %s", f)
		}
	})
	return c
}

// Journal returns the cluster's own in-memory journal, which [Cluster.Check] reads.
func (c *Cluster) Journal() *journal.Memory { return c.journal }

// inventoryNode returns a node from the inventory.
func (c *Cluster) inventoryNode(name string) (lifecycle.Node, bool) {
	m, ok := c.machines[name]
	if !ok {
		return lifecycle.Node{}, false
	}
	return m.node, true
}

// Machine returns the named machine, or nil.
func (c *Cluster) Machine(name string) *Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.machines[name]
}

// Machines returns all machines sorted by name.
func (c *Cluster) Machines() []*Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sortedMachines()
}

func (c *Cluster) sortedMachines() []*Machine {
	byName := func(a, b *Machine) int { return strings.Compare(a.node.Name, b.node.Name) }
	return slices.SortedFunc(maps.Values(c.machines), byName)
}

// Misroute redirects connections for the node called name to the machine of the node called at,
// simulating a reused address or a swapped cable. Misroute(name, name) restores the route.
func (c *Cluster) Misroute(name, at string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.routes[name] = at
}

// machineAtAddress returns the machine that is reachable at the node's address.
func (c *Cluster) machineAtAddress(name string) *Machine {
	if at, ok := c.routes[name]; ok {
		name = at
	}
	return c.machines[name]
}

// AllowArmed lets a node be armed (metal.no-wipe=0) without an open run. By default, that violates
// I7.
func (c *Cluster) AllowArmed(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mayStayArmed[name] = true
}

// Calls returns the successful write calls so far, oldest first. Reads are not recorded.
func (c *Cluster) Calls() []Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.writeCalls)
}

// Nodes implements [lifecycle.Inventory].
func (c *Cluster) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	var nodes []lifecycle.Node
	err := c.runCallUnderLock(ctx, Call{Op: InventoryRead}, func(*Call) error {
		for _, m := range c.sortedMachines() {
			nodes = append(nodes, m.node)
		}
		return nil
	})
	return nodes, err
}

// Node implements [lifecycle.Inventory].
func (c *Cluster) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	var node lifecycle.Node
	err := c.runCallUnderLock(ctx, Call{Op: InventoryRead, Host: name}, func(*Call) error {
		n, ok := c.inventoryNode(name)
		if !ok {
			return lifecycle.Wrap(lifecycle.NotFound.Errorf("the inventory has no such node"), name)
		}
		node = n
		return nil
	})
	return node, err
}

// Site returns the cluster as an [ncn.Site] with all transports. The journal is [Cluster.Journal].
func (c *Cluster) Site() *ncn.Site {
	site := &ncn.Site{
		Inventory: c,
		Exec:      c.Exec(),
		Power:     c.Power(),
		Kube:      c.Kube(),
		Etcd:      c.Etcd(),
		Backups:   c.Backups(),
		Journal:   c.Journal(),
		Actor:     "test",

		ControllerExec: c.ControllerExec,
		Groups:         map[string]ncn.Group{},
	}
	for _, m := range c.Machines() {
		if m.node.Group != "" {
			site.Groups[m.node.Group] = ncn.Group{}
		}
	}
	if c.layout.Fast {
		site.SettleTime, site.PollInterval = time.Millisecond, time.Millisecond
	}

	switch {
	case c.lockFile != "":
		c.configureStandaloneSite(site)
	case c.layout.Kubeadm:
		c.configureKubeadmSite(site)
	default:
		csm.Configure(site, c.CSM())
	}
	return site
}

// CSM returns the cluster's services. To replace one of them in a site, change the result, and pass
// it to [csm.Configure].
func (c *Cluster) CSM() csm.Services {
	return csm.Services{BSS: c.BSS(), CFS: c.CFS(), CPS: c.CPS(), IMS: clusterInternals{c}, HSM: clusterInternals{c}}
}

// MachineAtAddress returns the machine that is reachable at the address of the node name, or nil.
// This is the node's own machine, unless [Cluster.Misroute] has redirected the name.
func (c clusterInternals) MachineAtAddress(name string) *Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.machineAtAddress(name)
}

// RunDueTimers runs the timers that are due. Network servers call RunDueTimers periodically, so
// that machines boot without requests.
func (c clusterInternals) RunDueTimers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
}
