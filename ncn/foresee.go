package ncn

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
)

// Forecast is what a rollout means for the cluster.
type Forecast struct {
	Nodes []NodeForecast `json:"nodes"`          // in the order of the rollout
	Etcd  *Tolerance     `json:"etcd,omitempty"` // nil when no master is among the nodes
	Ceph  *Tolerance     `json:"ceph,omitempty"` // nil when no storage node is among the nodes
}

// Tolerance is how many more masters or storage nodes may fail, at least: now, and at the worst moment of a rollout. Below 0
// there is no quorum, or data cannot be reached.
type Tolerance struct {
	Now   int `json:"now"`
	Worst int `json:"worst"`
}

// NodeForecast is what a rollout does to a node. Unknown versions are empty.
type NodeForecast struct {
	Node      string         `json:"node"`
	Role      lifecycle.Role `json:"role"`
	Kubelet   string         `json:"kubelet,omitempty"`   // version
	APIServer string         `json:"apiServer,omitempty"` // version, of a master
	Runs      string         `json:"runs,omitempty"`      // image
	Boots     string         `json:"boots,omitempty"`     // image, when the node's turn comes
	Refused   string         `json:"refused,omitempty"`   // why the node would be refused if its turn came now
}

// planners is how many nodes are planned at once.
const planners = 8

// Foresee plans all nodes of a rollout of this package, such as an [Upgrade], and changes nothing.
//
// Errors: Unavailable and others of the inventory, of Kubernetes and of etcd. The problems of a node are in its forecast.
func Foresee(ctx context.Context, site *Site, r *rollout.Rollout) (*Forecast, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	f, err := foresee(ctx, site, r)
	return f, refused(err, "ncn.Foresee", "")
}

func foresee(ctx context.Context, site *Site, r *rollout.Rollout) (*Forecast, error) {
	if err := need("ncn.Site", "", transport{"Inventory", site.Inventory}); err != nil {
		return nil, err
	}
	f := &Forecast{}
	byRole := map[lifecycle.Role][]lifecycle.Node{}
	var nodes []lifecycle.Node
	for _, host := range r.Hosts {
		if host == PostStorage || host == PostKubernetes {
			continue
		}
		n, err := site.node(ctx, host)
		if err != nil {
			return nil, err
		}
		nodes, byRole[n.Role] = append(nodes, n), append(byRole[n.Role], n)
	}
	f.Nodes = make([]NodeForecast, len(nodes))
	slots := make(chan struct{}, planners)
	var wg sync.WaitGroup
	for i, n := range nodes {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			f.Nodes[i] = site.foreseeNode(ctx, r, n)
		})
	}
	wg.Wait()
	err := site.kubeVersions(ctx, f.Nodes)
	if masters := byRole[lifecycle.Master]; err == nil && masters != nil {
		f.Etcd, err = site.etcdTolerance(ctx, masters)
	}
	if storage := byRole[lifecycle.Storage]; err == nil && storage != nil {
		f.Ceph, err = site.cephTolerance(ctx, storage)
	}
	return f, err
}

func (s *Site) foreseeNode(ctx context.Context, r *rollout.Rollout, n lifecycle.Node) NodeForecast {
	f := NodeForecast{Node: n.Name, Role: n.Role}
	var p *lifecycle.Plan
	err := guard.Call("the planning", func() (err error) {
		f.Runs, _ = s.runs(ctx, n) // a plan says why a node does not answer
		p, err = r.Plan(ctx, n.Name)
		return err
	})
	if err != nil {
		f.Refused = cause(err)
		return f
	}
	w := &work{}
	if json.Unmarshal(p.Args, &w.args) == nil && json.Unmarshal(p.Facts, &w.facts) == nil {
		f.Boots = w.wantedImage()
	}
	return f
}

// cause returns why something was refused, without the names of operations.
func cause(err error) string {
	for {
		var e *lifecycle.Error
		if !errors.As(err, &e) || e.Err == nil {
			return err.Error()
		}
		err = e.Err
	}
}

// kubeVersions fills in the versions of Kubernetes.
func (s *Site) kubeVersions(ctx context.Context, nodes []NodeForecast) error {
	if isNil(s.Kube) {
		return nil
	}
	all, err := s.Kube.Nodes(ctx)
	if err != nil {
		return err
	}
	servers, err := s.Kube.Pods(ctx, kube.PodQuery{Namespace: "kube-system", Labels: "component=kube-apiserver"})
	if err != nil {
		return err
	}
	for i := range nodes {
		f := &nodes[i]
		if at := slices.IndexFunc(all, func(n kube.Node) bool { return n.Name == f.Node }); at >= 0 {
			f.Kubelet = all[at].Kubelet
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

func (s *Site) etcdTolerance(ctx context.Context, masters []lifecycle.Node) (*Tolerance, error) {
	if err := need("ncn.Site", "", transport{"Etcd", s.Etcd}, transport{"BSS", s.BSS}); err != nil {
		return nil, err
	}
	peers, err := (&work{site: s}).peers(ctx)
	if err != nil {
		return nil, err
	}
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return nil, err
	}
	var out []etcd.Member
	for _, n := range masters {
		m, err := etcd.Find(members, n.Name, peers[n.Name])
		if errors.Is(err, lifecycle.NotFound) {
			m, err = etcd.Member{Name: n.Name, Peer: peers[n.Name]}, nil
		}
		if err != nil {
			return nil, err
		}
		out = append(out, m)
	}
	now, while := etcd.Forecast(members, out)
	return &Tolerance{now, slices.Min(while)}, nil
}

// cephTolerance asks Ceph whether it can do without each of the nodes. While one node is out, Ceph may need all others.
func (s *Site) cephTolerance(ctx context.Context, storage []lifecycle.Node) (*Tolerance, error) {
	now := 1
	for _, n := range storage {
		status, err := s.cephStatus(ctx, n.Name)
		if err != nil {
			return nil, err
		}
		if !status.OKToStop {
			now = 0
		}
	}
	return &Tolerance{now, now - 1}, nil
}
