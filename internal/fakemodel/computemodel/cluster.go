package computemodel

import (
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/power"
)

// The operations of the clients' calls. To inject faults, use fakes.BOSRead and the like.
const (
	OpBOSRead     = "bos.read"
	OpBOSStart    = "bos.start"
	OpBOSChange   = "bos.change"
	OpSlurmRead   = "slurm.read"
	OpSlurmUpdate = "slurm.update"
	OpGroupRead   = "hsm.group-read"
	OpGroupChange = "hsm.group-change"

	OpPowerState   = "power.state"
	OpPowerBoot    = "power.boot"
	OpPowerSet     = "power.set"
	OpPowerSetBoot = "power.set-boot"
)

// Config describes a new [Cluster].
type Config struct {
	Nodes int // number of compute nodes
	// POST, Boot and PowerDelay are the times that fakes.Layout describes. They have no defaults.
	POST, Boot, PowerDelay time.Duration
	// BSS has the boot parameters of nodes that are turned on by their BMCs. Required.
	BSS *membss.Store
}

// Admin implements [memcompute.Admin].
type Admin struct{ cluster *Cluster }

// Admin returns the actions of tests and administrators.
func (c *Cluster) Admin() *Admin { return &Admin{c} }

// Store has the records of BOS and the groups of HSM, for HTTP servers. Injected faults apply to
// its methods. A Store is safe for concurrent use.
type Store struct{ cluster *Cluster }

// Store returns the records of BOS and the groups of HSM.
func (c *Cluster) Store() Store { return Store{c} }

// Cluster has the compute nodes, and their state in HSM, BOS and Slurm. Only package fakes
// creates a Cluster.
type Cluster struct {
	env simenv.Env
	cfg Config

	nodes   []*computeNode
	byXName map[string]*computeNode // by xname
	byName  map[string]*computeNode // by the name in Slurm

	groups          map[string][]string // label -> xnames
	templates       map[string][]string // name -> labels of the template's groups
	sessions        map[string]*bosSession
	templateErrors  map[string]string // by template: why BOS rejects it
	bosStalledUntil time.Time         // the operators of BOS do not run until this time

	jobLength      time.Duration // duration of the jobs that run on all available nodes
	killedJobs     []string      // jobs killed by a reboot
	unavailable    int           // nodes that are out of service for an upgrade
	maxUnavailable int           // maximum of unavailable
	slurmDownUntil time.Time     // slurmctld is unreachable until this time
	slurmConfig    SlurmConfig
}

// computeNode is a diskless node.
type computeNode struct {
	cluster    *Cluster
	xname      string
	name       string    // in Slurm
	up         bool      // slurmd runs
	boots      int       // completed boots
	generation int       // incremented when the node goes off or comes up, to invalidate pending timers
	since      time.Time // start of the running system
	image      string    // template of the last boot
	fault      string    // fault of the next boots

	boot    power.Boot // the BMC's boot override
	booting bool       // turned on by its BMC, and not up yet

	bootTime time.Duration // from the boot script until the node is up

	slurm slurmNode
	bos   BOSComponent
}

const (
	disabledInHSM        = "is disabled in HSM"   // BOS leaves the node out
	slurmSaveDelay       = 5 * time.Second        // a killed slurmctld loses changes of this time
	slurmNoResponseDelay = 100 * time.Second      // after which slurmctld shows a node as not responding
	slurmTimeout         = 300 * time.Second      // after which such a node is down
	slurmPingDelay       = 900 * time.Millisecond // until a resumed node responds
	bosPollInterval      = 15 * time.Second
	bosRetryLimit        = time.Hour // 3 attempts of 20 minutes
	computeConfigureTime = time.Minute
	computeShutdown      = 30 * time.Second
)

// New returns compute nodes that are up and idle.
func New(env simenv.Env, cfg Config) *Cluster {
	c := &Cluster{
		env:            env,
		cfg:            cfg,
		byXName:        map[string]*computeNode{},
		byName:         map[string]*computeNode{},
		groups:         map[string][]string{},
		templates:      map[string][]string{},
		sessions:       map[string]*bosSession{},
		templateErrors: map[string]string{},
	}
	for i := range cfg.Nodes {
		c.addNode(i)
	}
	return c
}

// addNode adds the node with index i, which has been up for a day.
func (c *Cluster) addNode(i int) {
	n := &computeNode{
		cluster:  c,
		xname:    fmt.Sprintf("x%dc%ds%db%dn%d", 1000+i/256, i/32%8, i/4%8, i/2%2, i%2),
		name:     fmt.Sprintf("nid%06d", i+1),
		up:       true,
		since:    c.env.Now().Add(-24 * time.Hour).Truncate(time.Second),
		image:    "the first image",
		bootTime: c.cfg.Boot,
	}
	n.bos.ID = n.xname
	n.bos.Status.Status = "stable"
	n.slurm.booted = n.since

	c.nodes = append(c.nodes, n)
	c.byXName[n.xname] = n
	c.byName[n.name] = n
}

// schedulePaced calls run after a delay of the real service, scaled by the pace of the cluster.
func (c *Cluster) schedulePaced(delay time.Duration, run func()) {
	c.env.ScheduleAfter(c.env.ScaleByPace(delay), run)
}

// XNames returns the xnames of all nodes. The caller holds the lock.
func (c *Cluster) XNames() (xnames []string) {
	for _, n := range c.nodes {
		xnames = append(xnames, n.xname)
	}
	return xnames
}

// System returns the number of a node's completed boots, and whether the node is up. The caller
// holds the lock.
func (c *Cluster) System(xname string) (boots int, isUp bool) {
	if n := c.byXName[xname]; n != nil {
		return n.boots, n.up
	}
	return 0, false
}

// UnavailableNodes returns the Slurm names of the nodes that are off, down or drained. The caller
// holds the lock.
func (c *Cluster) UnavailableNodes() (names []string) {
	for _, n := range c.nodes {
		if !n.up || n.slurm.down || n.slurm.drained != "" {
			names = append(names, n.name)
		}
	}
	return names
}

// shutDownAndKillJob ends the node's system and job.
func (n *computeNode) shutDownAndKillJob() {
	if job := n.slurm.job; job != "" {
		n.cluster.killedJobs = append(n.cluster.killedJobs, job)
		n.cluster.env.AddViolation("I8", "the job %s was ended by a reboot of %s", job, n.xname)
		n.slurm.job = ""
	}
	n.turnOff()
}

func (n *computeNode) turnOff() {
	n.up = false
	n.generation++
	n.scheduleNotResponding()
}

// finishBoot completes a boot.
func (n *computeNode) finishBoot(since time.Time) {
	n.up = true
	n.since = since.Truncate(time.Second)
	n.boots++
	n.generation++
	if n.fault != memcompute.NeverRegisters {
		n.registerAfterBoot()
	}
}

func (c *Cluster) unknownNodeError(xname string) error {
	return lifecycle.Wrap(lifecycle.NotFound.Errorf("there is no such compute node"), xname)
}
