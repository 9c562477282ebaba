package standalone_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// submitRollout creates the job of runRollout, so that a host can die before the job starts.
func submitRollout(f *rig.Fixture, hosts ...string) {
	_, err := f.Jobs().Submit(f.T.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: hosts}, job.WithID("rollout"))
	require.NoError(f.T, err)
}

func TestNewJobIsRefusedIfDeadNodesUseUpItsLimit(t *testing.T) {
	grouped := sshOnly(5)
	grouped.Groups = map[string]string{"host1": "web", "host2": "web", "host3": "db", "host4": "db"}
	kubeadm := fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3, NoBMC: true}
	tests := map[string]struct {
		layout      fakes.Layout
		hosts, dead []string
		policy      rollout.Policy
		flags       []string // nil if only a repair helps
	}{
		"one of three": {
			layout: sshOnly(3), hosts: listHosts(3), dead: []string{"host2"}, flags: []string{"--exclude", "host2"},
		},
		"as many as the width": {
			layout: sshOnly(4), hosts: listHosts(4), dead: listHosts(2), policy: rollout.Policy{MaxConcurrent: 2},
			flags: []string{"--exclude", "host1,host2"},
		},
		"the canary never makes way for the repair": {
			layout: fakes.Layout{Standalone: 2}, hosts: listHosts(2), dead: []string{"host2"},
			policy: rollout.Policy{Canary: 1}, flags: []string{"--exclude", "host2"},
		},
		"a oneAtATime group cannot spare another host": {
			layout: grouped, hosts: listHosts(5), dead: []string{"host4"},
			flags: []string{"--exclude", "host3,host4,host1,host2"},
		},
		"every other host depends on that group": {layout: grouped, hosts: listHosts(4), dead: []string{"host4"}},
		"a worker of the job": {
			layout: kubeadm, hosts: []string{"worker1", "worker2"}, dead: []string{"worker2"},
			flags: []string{"--exclude", "worker2", "--max-unavailable", "2"},
		},
		"a master outside the job": {
			layout: kubeadm, hosts: []string{"worker1", "worker2"}, dead: []string{"master3"},
			flags: []string{"--max-unavailable", "2"},
		},
		"a peer of the masters": {layout: kubeadm, hosts: []string{"master1", "worker1"}, dead: []string{"master3"}},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			if tt.layout.Groups != nil {
				f.Site.Groups = map[string]ncn.Group{"db": {OneAtATime: true}, "web": {After: []string{"db"}}}
			}
			for _, host := range tt.dead {
				f.Machine(host).PowerOff()
			}
			f.Wait(5 * time.Minute)
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: tt.hosts, Policy: tt.policy}

			preview, _ := f.Jobs().Preview(t.Context(), spec, job.AllowWaiting())
			err := f.Jobs().Run(t.Context(), spec, job.WithID("january"))

			var refusal *ncn.NodesDownError
			require.ErrorAs(t, err, &refusal)
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.Equal(t, tt.flags, refusal.Flags())
			require.Error(t, preview.Err())
			_, err = f.Jobs().Get(t.Context(), "january")
			require.ErrorIs(t, err, lifecycle.NotFound)
			if tt.flags == nil {
				return
			}

			require.ErrorAs(t, preview.Err(), new(*ncn.NodesDownError))
			spec.Hosts = slices.DeleteFunc(slices.Clone(spec.Hosts), func(host string) bool {
				return slices.Contains(refusal.Exclude, host)
			})
			spec.Policy.MaxUnavailable.Count = refusal.MaxUnavailable
			require.NoError(t, f.Jobs().Run(t.Context(), spec, job.WithID("january")))
			for _, host := range spec.Hosts {
				require.Equal(t, 2, f.Machine(host).BootCount(), host)
			}
		})
	}
}

func TestDeadHostDoesNotRefuseEveryJob(t *testing.T) {
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: listHosts(3)}

	rig.Subtest(t, "the job turns it on", fakes.Layout{Standalone: 3}, func(t *testing.T, f *rig.Fixture) {
		f.Machine("host2").PowerOff()
		f.Wait(time.Minute)

		require.NoError(t, f.Jobs().Run(t.Context(), spec))
	})
	rig.Subtest(t, "the limit has room", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host2").Crash()

		require.ErrorIs(t, f.RebootWith(rollout.Policy{MaxConcurrent: 2}, spec.Hosts...), lifecycle.Deferred)

		require.ElementsMatch(t, []string{"host1", "host3"}, listRebooted(f))
	})
	rig.Subtest(t, "the job repairs another host", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		repair := f.AddFailingCheck(ncn.Return, "host1")
		require.Error(t, f.Reboot("host1"))
		repair()
		f.Machine("host2").Crash()

		_, err := f.Jobs().Submit(t.Context(), spec)

		require.NoError(t, err)
	})
	rig.Subtest(t, "the job starts tomorrow", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host2").Crash()
		later := spec
		later.Policy.NotBefore = time.Now().Add(24 * time.Hour)

		_, err := f.Jobs().Submit(t.Context(), later)

		require.NoError(t, err)
	})
	rig.Subtest(t, "the request joins an open job", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		submitRollout(f, spec.Hosts...)
		f.Machine("host2").Crash()

		preview, _ := f.Jobs().Preview(t.Context(), spec, job.AllowWaiting())
		id, err := f.Jobs().Submit(t.Context(), spec)

		require.NoError(t, preview.Err())
		require.NoError(t, err)
		require.Equal(t, "rollout", id)
	})
}
