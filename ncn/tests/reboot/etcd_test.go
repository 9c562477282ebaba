package reboot_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// k3s gives each member of etcd the role etcd. Two servers without it use an external database, and
// have no quorum.
func TestOneOfTwoServersWithAnExternalDatabaseMayGoDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 2, Workers: 2})
		for _, name := range []string{"ncn-m001", "ncn-m002"} {
			cluster.k8s.ChangeNode(name, func(n *kube.Node) { n.Labels["node.kubernetes.io/instance-type"] = "k3s" })
		}
		server := cluster.site.Host("ncn-m001")

		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), server), lifecycle.Precondition)

		cluster.site.ExternalEtcd = true
		require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), server))

		cluster.k8s.Cordon("ncn-m002", "ops")
		err := ncn.CheckSafeToDisrupt(t.Context(), server)
		require.ErrorIs(t, err, lifecycle.Precondition, "the other server is out")
		cluster.k8s.Uncordon("ncn-m002")

		cluster.k8s.ChangeNode("ncn-m001", func(n *kube.Node) { n.Labels["node-role.kubernetes.io/etcd"] = "true" })
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), server), lifecycle.Precondition, "the site is wrong")
	})
}

// I1: k3s calls every etcd external that is not built into it, even one on its own servers.
func TestK3sServersThatRunEtcdKeepTheirQuorum(t *testing.T) {
	for _, masters := range []int{2, 3} {
		t.Run(fmt.Sprint(masters, " servers"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, fakes.Layout{Masters: masters, Workers: 2})
				cluster.k8s.ChangeNode("ncn-m001", func(n *kube.Node) {
					n.Labels["node.kubernetes.io/instance-type"] = "k3s"
				})
				cluster.Machine("ncn-m001").SetServiceEnabled("etcd.service", true)
				cluster.site.ExternalEtcd = true
				server := cluster.site.Host("ncn-m001")
				if masters == 3 {
					require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), server))
					cluster.Machine("ncn-m002").SetServiceEnabled("etcd.service", false)
				}

				require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), server), lifecycle.Precondition)
			})
		})
	}
}

// withoutStaticPods hides the mirror pods of one node.
type withoutStaticPods struct {
	kube.API
	node string
}

func (wsp withoutStaticPods) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := wsp.API.Pods(ctx, q)
	list.Pods = slices.DeleteFunc(slices.Clone(list.Pods), func(p kube.Pod) bool {
		return p.Node == wsp.node && p.IsMirror()
	})
	return list, err
}

// withoutEtcdUnit simulates masters that have no etcd.service.
type withoutEtcdUnit struct{ lifecycle.Runner }

func (u withoutEtcdUnit) Run(ctx context.Context, n lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := u.Runner.Run(ctx, n, cmd)
	out.Stdout = []byte(strings.ReplaceAll(string(out.Stdout), "etcd running\n", ""))
	return out, err
}

func TestControlPlaneIsNotHealthyWithoutEvidence(t *testing.T) {
	tests := map[string]struct {
		isExternal   bool
		wantErr      error
		wantRebooted []string
	}{
		"stacked etcd":  {wantErr: lifecycle.Precondition},
		"external etcd": {isExternal: true, wantRebooted: []string{"ncn-m001"}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, fakes.Layout{Masters: 3, Workers: 2})
				cluster.site.ExternalEtcd = tt.isExternal
				cluster.site.Kube = withoutStaticPods{cluster.Kube(), "ncn-m002"}

				require.ErrorIs(t, ncn.CheckHealthy(t.Context(), cluster.site.Host("ncn-m002")), lifecycle.Precondition)
				err := ncn.CheckSafeToDisrupt(t.Context(), cluster.site.Host("ncn-m001"))
				require.ErrorIs(t, err, lifecycle.Precondition)

				// A master without an etcd unit is healthy only if etcd runs elsewhere.
				cluster.site.Kube = cluster.Kube()
				cluster.site.Exec = withoutEtcdUnit{cluster.site.Exec}
				require.ErrorIs(t, ncn.Reboot(t.Context(), cluster.site.Host("ncn-m001")), tt.wantErr)
				require.ElementsMatch(t, tt.wantRebooted, cluster.listRebooted())
			})
		})
	}
}

// etcdWithOwnNames has three members, of which the first ones are down.
type etcdWithOwnNames struct {
	etcd.Cluster
	down int
}

func (e etcdWithOwnNames) Members(context.Context) (members []etcd.Member, _ error) {
	for i := range 3 {
		name := fmt.Sprint("etcd", i)
		members = append(members, etcd.Member{ID: uint64(i + 1), Name: name, Peer: name, Healthy: i >= e.down})
	}
	return members, nil
}

func TestMembersOfEtcdNeedNotHaveTheNamesOfNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 3, Workers: 1})
		cluster.site.Exec = withoutEtcdUnit{cluster.Exec()}
		states := []struct {
			isExternal     bool
			down           int
			wantDisruptErr error
			wantHealthErr  error
		}{
			{isExternal: false, down: 0},
			{isExternal: false, down: 1, wantDisruptErr: lifecycle.Precondition, wantHealthErr: lifecycle.Precondition},
			{isExternal: true, down: 1},
			{isExternal: true, down: 2, wantDisruptErr: lifecycle.Precondition},
		}

		for _, tt := range states {
			cluster.site.ExternalEtcd = tt.isExternal
			cluster.site.Etcd = etcdWithOwnNames{down: tt.down}
			master := cluster.site.Host("ncn-m001")

			require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), master), tt.wantDisruptErr, "%+v", tt)
			require.ErrorIs(t, ncn.CheckHealthy(t.Context(), master), tt.wantHealthErr, "%+v", tt)
		}
	})
}

// etcdOnMasters has a member on each of three masters. The last member is down.
type etcdOnMasters struct{ etcd.Cluster }

func (etcdOnMasters) Members(context.Context) (members []etcd.Member, _ error) {
	for i, name := range []string{"ncn-m001", "ncn-m002", "ncn-m003"} {
		members = append(members, etcd.Member{ID: uint64(i + 1), Name: name, Peer: name, Healthy: i < 2})
	}
	return members, nil
}

// withStoppedEtcdUnit simulates a master whose etcd.service has failed.
type withStoppedEtcdUnit struct {
	lifecycle.Runner
	node string
}

func (u withStoppedEtcdUnit) Run(
	ctx context.Context, n lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	out, err := u.Runner.Run(ctx, n, cmd)
	if n.Name == u.node {
		out.Stdout = []byte(strings.ReplaceAll(string(out.Stdout), "etcd running\n", "etcd stopped\n"))
	}
	return out, err
}

// Kubespray runs etcd.service on the masters, and tells kubeadm that etcd is external.
func TestQuorumIsKeptAlthoughTheSiteSaysThatEtcdIsElsewhere(t *testing.T) {
	tests := map[string]struct {
		masters int
		change  func(plainCluster)
	}{
		"two units": {masters: 2, change: func(plainCluster) {}},
		"a stopped unit": {masters: 3, change: func(c plainCluster) {
			c.site.Exec = withStoppedEtcdUnit{c.Exec(), "ncn-m003"}
		}},
		"a unit, and a member that is down": {
			masters: 3,
			change:  func(c plainCluster) { c.site.Etcd = etcdWithOwnNames{down: 1} },
		},
		"members with the names of masters": {masters: 3, change: func(c plainCluster) {
			c.site.Exec = withoutEtcdUnit{c.Exec()}
			c.site.Etcd = etcdOnMasters{}
		}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, fakes.Layout{Masters: tt.masters, Workers: 1})
				cluster.site.ExternalEtcd = true
				tt.change(cluster)

				err := ncn.CheckSafeToDisrupt(t.Context(), cluster.site.Host("ncn-m001"))

				require.ErrorIs(t, err, lifecycle.Precondition)
			})
		})
	}
}
