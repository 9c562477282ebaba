package jobs_test

import (
	"context"
	"encoding/json"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

func listPreviewedHosts(p job.Preview) (hosts []string) {
	for _, h := range p.Job.Hosts {
		hosts = append(hosts, h.Name)
	}
	return hosts
}

// planCounter counts the plans of each host, and has nothing to do on one host.
type planCounter struct {
	idle  string
	mu    sync.Mutex
	plans map[string]int
}

func (c *planCounter) Plan(_ context.Context, t ncn.Task) (json.RawMessage, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.plans[t.Node.Name]++
	if t.Node.Name == c.idle {
		return nil, ncn.NotNeeded
	}
	return nil, nil
}

func (*planCounter) Steps(ncn.Task, json.RawMessage) (steps, final []lifecycle.Step) {
	return []lifecycle.Step{{Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }}}, nil
}

func TestPreviewPlansEachNodeOnce(t *testing.T) {
	hosts := []string{"worker1", "worker2", "worker3"}
	accepted := map[string]ncn.Consent{"worker2": {Accept: map[string]string{"data:/srv/b": rig.Reason}}}
	session := maintenance.Session{Workflow: "reboot", Hosts: hosts, State: maintenance.StateWaiting}
	require.NoError(t, json.Unmarshal([]byte(`"1999-01-01 00:00:00"`), &session.StartAt))
	tests := map[string]struct {
		spec  job.Spec
		inJob []string
	}{
		"reboot":        {ncn.Spec{Op: ncn.OpReboot, Hosts: hosts}, hosts},
		"accepted loss": {rig.RebuildSpec(hosts...).WithConsent(accepted), hosts},
		"idle node":     {ncn.Spec{Op: ncn.OpMaintain, Hosts: hosts, Policy: rollout.Policy{Canary: 1}}, hosts[1:]},
		"session":       {session, hosts},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				rig.PutDataOnSystemDisk(n.Machine, "/dev/sda2", "/srv/b")
				counter := &planCounter{idle: "worker1", plans: map[string]int{}}
				n.Site.Actions = append(n.Site.Actions,
					ncn.Action{Name: "count", Phase: ncn.Drained, Applies: ncn.Always, Do: counter})
				sessions := maintenance.Config{Site: n.Site}
				sessions.Workflows = map[string]ncn.Spec{"reboot": {Op: ncn.OpReboot}}
				jobs := job.New(n.Site.Journal, ncn.Kind(n.Site), maintenance.Kind(sessions))

				p, err := jobs.Preview(t.Context(), tt.spec)

				require.NoError(t, err)
				require.NoError(t, p.Err())
				calls := 1
				if ncn.PreviewDetailsOf(p).Op == ncn.OpMaintain { // one plan first asks whether there is any work
					calls = 2
				}
				require.Equal(t, map[string]int{"worker1": 1, "worker2": calls, "worker3": calls}, counter.plans)
				require.Equal(t, tt.inJob, listPreviewedHosts(p))
				require.Len(t, p.Schedule.Hosts, len(tt.inJob))
				require.Len(t, ncn.PreviewDetailsOf(p).Nodes, len(hosts))
				require.NotEmpty(t, p.Job.Hosts[0].Steps)
				require.Empty(t, n.Cluster.Calls())

				id, err := jobs.Submit(t.Context(), p.Spec)
				require.NoError(t, err)
				submitted, err := jobs.Get(t.Context(), id)
				require.NoError(t, err)
				require.Len(t, submitted.Hosts, len(tt.inJob))
			})
		})
	}
}

func TestPreviewRefusesAnUnlistedLossLikeSubmit(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		accepted := map[string]ncn.Consent{"worker2": {Accept: map[string]string{"volume:db": rig.Reason}}}
		jobs := rig.NewJobService(n.Site)
		spec := rig.RebuildSpec("worker1", "worker2").WithConsent(accepted)

		p, previewed := jobs.Preview(t.Context(), spec)
		_, submitted := jobs.Submit(t.Context(), spec)

		for _, err := range []error{previewed, p.Err(), submitted} {
			require.ErrorIs(t, err, lifecycle.Invalid)
		}
		require.Nil(t, p.Spec)
		require.Len(t, ncn.PreviewDetailsOf(p).Nodes, 2)
	})
}

func TestPreviewKeepsTheCallersDisks(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		spec := rig.RebuildSpec("worker2")
		spec.ExpectedDisks = map[string][]string{"worker2": {"wwn-0x5000000000000001"}}

		p, err := rig.NewJobService(n.Site).Preview(t.Context(), spec)

		require.NoError(t, err)
		require.ErrorIs(t, p.Err(), lifecycle.Precondition)
		require.Equal(t, spec, p.Spec)
	})
}

func TestAwaitPreviewWaitsForTheDisruptionOfARunningJob(t *testing.T) {
	rig.Run(t, rig.LayoutWith("ncn-s002"), func(t *testing.T, f *rig.Fixture) {
		first := make(chan error, 1)
		go func() { first <- ncn.Rebuild(t.Context(), f.Site.Host("ncn-m001"), ncn.AnyRole) }()
		for f.Machine("ncn-m001").IsUp() && len(first) == 0 {
			f.Wait(time.Second)
		}
		f.Wait(time.Minute)

		var cause string
		spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-m003"}, Role: ncn.AnyRole}
		p, err := f.Site.AwaitPreview(t.Context(), f.Jobs(), spec, func(n ncn.NodePreview) { cause = n.WaitReason },
			job.SkipSteps(), job.AllowWaiting())

		require.NoError(t, <-first)
		require.NoError(t, err)
		require.NoError(t, p.Err())
		require.Contains(t, cause, "ncn-m001")
		require.NotEmpty(t, ncn.PreviewDetailsOf(p).Nodes[0].ErasesAtBoot)
	})
}
