package ncn

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
)

// Forecast predicts the effect of a [Spec] on the cluster. Etcd and Ceph are set for operations
// that take masters or storage nodes out of service and return them; Etcd only at a site with Etcd
// and [Platform].EtcdPeers.
type Forecast struct {
	Op    Op             `json:"op"`
	Nodes []NodeForecast `json:"nodes"` // in the order of their runs
	// Actions are the names of the actions that run once for the job.
	Actions []string   `json:"actions,omitempty"`
	Etcd    *Tolerance `json:"etcd,omitempty"`
	Ceph    *Tolerance `json:"ceph,omitempty"`
}

// Tolerance is the minimum number of further masters or storage nodes that may fail: now, and at
// the worst moment of a job. A negative number means that the quorum is lost, or that data is
// unavailable.
type Tolerance struct {
	Now   int `json:"now"`
	Worst int `json:"worst"`
}

// NodeForecast predicts the effect of a [Spec] on a node if its run started now. Unknown values are
// empty. A node that is refused has the values that were read before the refusal.
type NodeForecast struct {
	Node         string         `json:"node"`
	Role         lifecycle.Role `json:"role"`
	XName        string         `json:"xname,omitempty"`
	Kubelet      string         `json:"kubelet,omitempty"`   // kubelet version
	APIServer    string         `json:"apiServer,omitempty"` // API server version of a master
	RunningImage string         `json:"runs,omitempty"`      // running image
	NextImage    string         `json:"boots,omitempty"`     // image of the next boot

	Erases       []Disk `json:"erases,omitempty"`       // disks that are erased while the node runs
	ErasesAtBoot []Disk `json:"erasesAtBoot,omitempty"` // the system's disks, and those of destroyed OSDs
	KeptDisks    []Disk `json:"keeps,omitempty"`        // the disks of OSDs and other data
	OSDs         []int  `json:"osds,omitempty"`         // IDs of the OSDs that are destroyed
	// DisksNotEnforced reports that the site's installer chooses the disks itself, so that
	// ErasesAtBoot and KeptDisks are only expectations. See [AskingInstaller].
	DisksNotEnforced bool `json:"disksNotEnforced,omitempty"`
	// PowerNotVerified reports that the plan turns the node off by a BMC or an outlet that does not
	// report the node's UUID. A wrong Node.BMC then turns another machine off.
	PowerNotVerified bool `json:"powerNotVerified,omitempty"`
	// ReducesRedundancy reports that Ceph cannot move the data of OSDs first, so that the data lack
	// a copy until the backfill of the new OSDs ends.
	ReducesRedundancy bool `json:"reducesRedundancy,omitempty"`
	// Armed reports that the node is armed already, so that its reboot erases all its disks.
	Armed bool `json:"armed,omitempty"`
	// UpToDate reports that the node of an upgrade runs its image already, and is only validated.
	UpToDate bool `json:"upToDate,omitempty"`
	// Idle reports that a maintenance, a rollback or a conditional reboot has nothing to do here.
	Idle bool `json:"idle,omitempty"`
	// Actions and Checks are the names of the site's own that would run for the node.
	Actions []string `json:"actions,omitempty"`
	Checks  []string `json:"checks,omitempty"`
	// Drains reports that the plan evicts pods. [PredictDrain] lists them.
	Drains bool `json:"drains,omitempty"`
	// PodsCannotMove reports that a reboot or a maintenance finds no other node that takes ordinary
	// pods. Evicted pods then wait for this node. See [NoDrain].
	PodsCannotMove bool `json:"podsCannotMove,omitempty"`
	// Unreachable reports that the node does not answer, so its disks cannot be listed. Unless
	// ErasesAtBoot names some, all of them may be erased.
	Unreachable bool `json:"unreachable,omitempty"`
	// Alive reports that an unreachable node seems to work: see [UnreachableError].
	Alive bool `json:"alive,omitempty"`
	// Backup is the existing backup that the plan restores. It is empty if the plan restores a new
	// backup. See [FromBackup].
	Backup string `json:"backup,omitempty"`

	// Err is the reason why the node would be refused. Refused is its cause, as text.
	Err     error  `json:"-"`
	Refused string `json:"refused,omitempty"`
}

// ExpectedDisks returns the value of [Spec.ExpectedDisks] that permits erasing exactly the disks of
// this forecast. It is nil for an operation that erases nothing.
func (f *Forecast) ExpectedDisks() map[string][]string {
	if !f.Op.Erases() {
		return nil
	}
	disks := map[string][]string{}
	for _, n := range f.Nodes {
		disks[n.Node] = diskIDs(n.Erases, n.ErasesAtBoot)
	}
	return disks
}

// Preflight plans all nodes of a spec, and changes nothing.
//
// Errors: Invalid, NotFound and Precondition (the spec could never run), Unavailable and others of
// the inventory, Kubernetes, etcd and Ceph. The refusal of a single node is in its forecast.
func (s *Site) Preflight(ctx context.Context, spec Spec) (*Forecast, error) {
	f, err := s.buildForecast(ctx, spec)
	return f, wrapRefusal(err, "")
}

func (s *Site) buildForecast(ctx context.Context, spec Spec) (*Forecast, error) {
	b, err := resolveBatch(ctx, s, spec)
	if err != nil {
		return nil, err
	}
	b.inJob = true
	nodes := b.nodes()
	f := &Forecast{
		Op: spec.Op, Nodes: mapParallel(nodes, func(m batchMember) NodeForecast { return b.forecastNode(ctx, m) }),
	}
	for _, a := range b.selection.Actions {
		if a.Phase.isOfJob() && !spec.Waive.hasWaiver(a.Name) {
			f.Actions = append(f.Actions, a.Name)
		}
	}
	if !spec.Op.takesOutAndReturnsNode() {
		return f, nil
	}
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	byRole := map[lifecycle.Role][]string{}
	for _, m := range nodes {
		byRole[m.Role] = append(byRole[m.Role], m.Host)
	}
	err = fillKubeVersions(ctx, s.Kube, f.Nodes)
	if masters := byRole[lifecycle.Master]; err == nil && masters != nil &&
		s.requireTransports(viaEtcd, viaEtcdPeers) == nil {
		f.Etcd, err = etcdFailureTolerance(ctx, s, masters)
	}
	if hosts := byRole[lifecycle.Storage]; err == nil && hosts != nil {
		f.Ceph, err = s.cephFailureTolerance(ctx, hosts)
	}
	return f, err
}

func (b batch) forecastNode(ctx context.Context, m batchMember) NodeForecast {
	var facts planFacts
	var drains bool
	err := guard.Call("the planning", func() error {
		_, p, err := b.planMember(ctx, m, nil)
		facts, drains = p.facts, p.drains
		return err
	})
	f := NodeForecast{
		Node:         m.Host,
		Role:         m.Role,
		XName:        facts.Node.XName,
		RunningImage: facts.RunningImage.String(),
		Armed:        facts.Armed,
		NextImage: facts.nextImage(
			cmp.Or(facts.RollbackImage, facts.KeptImage, b.spec.narrowToNode(facts.Node).Image),
		).String(),
		Erases:         exportDisks(facts.WipeTargets),
		ErasesAtBoot:   exportDisks(facts.disksErasedAtBoot()),
		KeptDisks:      exportDisks(facts.disksKept()),
		UpToDate:       facts.UpToDate,
		Drains:         drains,
		Idle:           facts.Idle || facts.NotNeeded,
		PodsCannotMove: facts.PodsCannotMove,
	}
	f.DisksNotEnforced = facts.InstallerErases && !facts.InstallerAsks && !facts.UpToDate && !facts.NotNeeded
	f.PowerNotVerified = facts.PowerNotVerified
	for _, a := range facts.Actions {
		if a.isPending() {
			f.Actions = append(f.Actions, a.Name)
		}
	}
	for _, c := range facts.Checks {
		if !b.spec.Waive.hasWaiver(c.Name) {
			f.Checks = append(f.Checks, c.Name)
		}
	}
	if facts.OSDs != nil {
		f.OSDs, f.ReducesRedundancy = facts.OSDs.All, facts.OSDs.ReducesRedundancy
	}
	if f.Unreachable, f.Alive = facts.Unreachable, facts.Alive; facts.Source != facts.Backup {
		f.Backup = facts.Source
	}
	if err != nil {
		f.Err, f.Refused = wrapRefusal(err, m.Host), strings.TrimPrefix(err.Error(), m.Host+": ")
	}
	return f
}

// mapParallel calls f for each item, at most 16 at a time, and returns the results in order.
func mapParallel[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	slots := make(chan struct{}, 16)
	var wg sync.WaitGroup
	for i, item := range items {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			results[i] = f(item)
		})
	}
	wg.Wait()
	return results
}

// fillKubeVersions fills in the versions of Kubernetes.
func fillKubeVersions(ctx context.Context, api kube.API, nodes []NodeForecast) error {
	all, err := api.Nodes(ctx)
	if err != nil {
		return err
	}
	servers, err := api.Pods(ctx, kube.PodQuery{Namespace: "kube-system", Labels: "component=kube-apiserver"})
	if err != nil {
		return err
	}
	for i := range nodes {
		f := &nodes[i]
		if at := slices.IndexFunc(all, func(n kube.Node) bool { return n.Name == f.Node }); at >= 0 {
			f.Kubelet = all[at].KubeletVersion
		}
		for _, pod := range servers.Pods {
			if pod.Node == f.Node && len(pod.Containers) > 0 {
				image := pod.Containers[0].Image
				f.APIServer = image[strings.LastIndexByte(image, ':')+1:]
			}
		}
	}
	return nil
}

func etcdFailureTolerance(ctx context.Context, s *Site, masters []string) (*Tolerance, error) {
	cluster := controlplane.Etcd{Cluster: s.Etcd, Peers: s.Platform.EtcdPeers, Inventory: s.Inventory}
	now, worst, err := cluster.FailureTolerance(ctx, masters)
	if err != nil {
		return nil, err
	}
	return &Tolerance{now, worst}, nil
}

// cephFailureTolerance asks Ceph whether it can do without each of the nodes. While one node is
// out, Ceph may need all others.
func (s *Site) cephFailureTolerance(ctx context.Context, hosts []string) (*Tolerance, error) {
	type answer struct {
		okToStop bool
		err      error
	}
	now := 1
	for _, a := range mapParallel(hosts, func(name string) (a answer) { // a node that is off delays each answer
		a.err = guard.Call("the request", func() error {
			status, err := s.newCephClient().HostStatus(ctx, name)
			a.okToStop = status.OKToStop
			return err
		})
		return a
	}) {
		if a.err != nil {
			return nil, a.err
		}
		if !a.okToStop {
			now = 0
		}
	}
	return &Tolerance{now, now - 1}, nil
}
