package gates_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestMemberOfTheJournalsEtcdIsNotTakenDown(t *testing.T) {
	ctx := t.Context()
	site := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3}).Site()
	memory := site.Journal
	masters, err := site.Etcd.Members(ctx)
	require.NoError(t, err)

	nodes, err := site.Inventory.Nodes(ctx)
	require.NoError(t, err)
	for i, n := range nodes {
		nodes[i].Addr = "127.0.0.1:22"
		if n.Name == "ncn-w002" {
			nodes[i].Addr = "192.0.2.2"
		}
	}
	site.Inventory = lifecycle.StaticInventory(nodes)

	const elsewhere, loopback = "192.0.2.99:2380", "127.0.0.1:2380"
	tests := map[string]struct {
		member         journal.Member
		refused, other string
	}{
		"the masters' etcd": {
			member:  journal.Member{EtcdID: masters[0].ID, Name: "a"},
			refused: "ncn-m002",
			other:   "ncn-w001",
		},
		"by name": {member: journal.Member{Name: "NCN-W002.nmn"}, refused: "ncn-w002", other: "ncn-m002"},
		"by address and port": {
			member:  journal.Member{Name: "a", Addrs: []string{elsewhere, "192.0.2.2:2380"}},
			refused: "ncn-w002",
			other:   "ncn-w001",
		},
		"by address": {
			member:  journal.Member{Name: "a", Addrs: []string{loopback, "192.0.2.2"}},
			refused: "ncn-w002",
			other:   "ncn-w001",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			site.Journal = rig.JournalInEtcd{Journal: memory, Member: tt.member}
			for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpPowerOff, ncn.OpRebuild} {
				spec := ncn.Spec{Op: op, Hosts: []string{tt.other, tt.refused}}
				var opts []ncn.Option
				if op.Erases() {
					spec.Role = ncn.AnyRole
					opts = append(opts, ncn.AnyRole)
				}

				_, submitErr := job.New(site.Journal, ncn.Kind(site)).Submit(ctx, spec)
				_, planErr := rig.PlanHost(ctx, site.Host(tt.refused), op, opts...)

				for _, err := range []error{submitErr, planErr} {
					require.ErrorIs(t, err, lifecycle.Precondition, op)
					require.Regexp(t, tt.refused+".*journal", err.Error())
				}
			}

			// Harmless operations and other nodes are not affected.
			_, err := rig.PlanHost(ctx, site.Host(tt.refused), ncn.OpBackup)
			require.NoError(t, err)
			_, err = rig.PlanHost(ctx, site.Host(tt.other), ncn.OpReboot)
			require.NoError(t, err)
		})
	}

	t.Run("the members cannot be read", func(t *testing.T) {
		site.Journal = rig.JournalInEtcd{Journal: memory, Err: lifecycle.Unavailable}

		_, err := rig.PlanHost(ctx, site.Host("ncn-w001"), ncn.OpReboot)

		require.ErrorIs(t, err, lifecycle.Unavailable)
	})
}
