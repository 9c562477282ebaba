package direct_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
)

// queuedUpgrade is the upgrade of 30 nodes at once, with a reboot command that takes a while.
type queuedUpgrade struct {
	*fakes.Cluster
	session     crus.Session
	cfg         direct.Config
	calls       atomic.Int32
	onFirstCall func()
}

func newQueuedUpgrade(t *testing.T, takes time.Duration) *queuedUpgrade {
	u := &queuedUpgrade{onFirstCall: func() {}}
	u.Cluster, u.session = newTestCluster(t, 30)
	u.session.ID = "11111111-1111-4111-8111-111111111111"
	u.session.UpgradeStepSize = 30
	slurm := computemodel.SlurmConfig{HasRebootProgram: true, ResumeTimeout: time.Hour}
	fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().ConfigureSlurm(slurm)
	u.cfg = direct.Config{WLM: u.Slurm(), Journal: u.Journal()}

	var running atomic.Int32
	u.cfg.Command = func(ctx context.Context, node, image string) error {
		assert.LessOrEqual(t, running.Add(1), int32(direct.MaxCommands))
		defer running.Add(-1)
		if u.calls.Add(1) == 1 {
			u.onFirstCall()
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(takes):
		}

		if u.cfg.Power != nil {
			return nil
		}
		return fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().ScontrolReboot(ctx, node, image)
	}
	return u
}

func (u *queuedUpgrade) run(ctx context.Context, opts ...lifecycle.Option) error {
	u.session.Boot = struct{ crus.Boot }{direct.New(u.cfg)}
	return crus.Run(ctx, withJournal(u.session, u.Journal()), opts...)
}

func TestRestartFailsNoNodeThatOnlyWaitedForItsCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, crash := context.WithCancel(t.Context())
		defer crash()
		u := newQueuedUpgrade(t, 5*time.Second)
		u.onFirstCall = func() { time.AfterFunc(time.Second, crash) }
		require.ErrorIs(t, u.run(first), lifecycle.Canceled)
		begun := int(u.calls.Load())

		err := u.run(t.Context())

		var nodes *crus.NodesError
		require.ErrorAs(t, err, &nodes)
		require.Len(t, nodes.Failed, begun)
		require.EqualValues(t, 30, u.calls.Load())
	})
}

func TestWaitForASlotDoesNotShortenACommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, newQueuedUpgrade(t, 25*time.Minute).run(t.Context()))
	})
}

func TestUninterruptedShortCommandsSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, newQueuedUpgrade(t, 5*time.Second).run(t.Context()))
	})
}

func TestPowerOffDoesNotQueueBehindCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newQueuedUpgrade(t, 25*time.Minute)
		u.cfg.Power = u.Compute().Power()
		u.cfg.BMC = newTestConfig(u.Cluster).BMC
		nodes := u.Compute().Nodes()
		boot := direct.New(u.cfg)
		require.NoError(t, u.Slurm().Drain(t.Context(), nodes, "test"))

		require.NoError(t, boot.Start(t.Context(), "r1", "cos", nodes))

		all, err := boot.Status(t.Context(), "r1", nodes)
		require.NoError(t, err)
		for _, status := range all {
			require.Equal(t, crus.BootStatus{State: crus.BootDone}, status)
		}
	})
}

func TestCancelAndStopSpareNodesThatWaitForASlot(t *testing.T) {
	for want, send := range cancelAndStop() {
		t.Run(string(want), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newQueuedUpgrade(t, 5*time.Minute)
				var once sync.Once

				err := u.run(t.Context(), lifecycle.WithObserver(func(e lifecycle.Event) {
					request := func() { assert.NoError(t, send(job.New(u.Journal()), t.Context(), e.Job, "test")) }
					if e.Type == lifecycle.EventWait && strings.Contains(e.Detail, "reboot slot") {
						once.Do(func() { time.AfterFunc(time.Minute, request) })
					}
				}))

				require.Equal(t, want, lifecycle.StateOf(err), err)
				require.EqualValues(t, direct.MaxCommands, u.calls.Load())
				require.Empty(t, u.Compute().GroupMembers("failed"))
				status, err := job.New(u.Journal()).Get(t.Context(), u.session.ID, job.WithSteps)
				require.NoError(t, err)
				require.Len(t, slices.DeleteFunc(status.Hosts, crus.HasBegunReboot), 30-direct.MaxCommands)

				if want == lifecycle.StateOpen {
					require.NoError(t, job.New(u.Journal()).Continue(t.Context(), u.session.ID))
					require.NoError(t, u.run(t.Context()))
				}
				for _, node := range u.Compute().Nodes() {
					state, _ := u.Compute().SlurmState(node)
					require.Equal(t, "IDLE", state, node)
				}
			})
		})
	}
}

// startJobsOnWaitingNodes lets someone resume the nodes that wait for a slot. Each gets a job.
func (u *queuedUpgrade) startJobsOnWaitingNodes(t *testing.T, length time.Duration) {
	var called sync.Map
	command := u.cfg.Command
	u.cfg.Command = func(ctx context.Context, node, image string) error {
		called.Store(node, true)
		return command(ctx, node, image)
	}

	u.onFirstCall = func() {
		time.Sleep(time.Minute) // until all command slots are taken
		for _, node := range u.Compute().Nodes() {
			if _, hasBegun := called.Load(node); !hasBegun {
				assert.NoError(t, u.Slurm().Resume(t.Context(), []string{node}))
				time.AfterFunc(2*time.Minute, func() { // Slurm pings a resumed node first
					u.Compute().RunJobs(node, length)
					state, _ := u.Compute().SlurmState(node)
					assert.Equal(t, "ALLOCATED", state)
				})
			}
		}
	}
}

func TestJobThatBeginsDuringTheWaitForASlotSurvives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newQueuedUpgrade(t, 5*time.Minute)
		u.startJobsOnWaitingNodes(t, 30*time.Minute)

		require.NoError(t, u.run(t.Context()))

		require.Empty(t, u.Compute().KilledJobs())
	})
}

type jobControl func(*job.Service, context.Context, string, string) error

// cancelAndStop returns the requests that end a session, keyed by the state that they leave.
func cancelAndStop() map[lifecycle.State]jobControl {
	return map[lifecycle.State]jobControl{
		lifecycle.StateCanceled: (*job.Service).Cancel, lifecycle.StateOpen: (*job.Service).Stop,
	}
}

// The jobs end together, so most of their nodes wait for a slot again.
func TestCancelAndStopSpareNodesThatHaveGotAJob(t *testing.T) {
	for want, send := range cancelAndStop() {
		for at, calls := range map[time.Duration]int{20 * time.Minute: 8, 66 * time.Minute: 16} {
			t.Run(fmt.Sprintf("%s at %v", want, at), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					u := newQueuedUpgrade(t, 5*time.Minute)
					began := time.Now()
					u.startJobsOnWaitingNodes(t, time.Hour)
					time.AfterFunc(at, func() {
						assert.NoError(t, send(job.New(u.Journal()), t.Context(), u.session.ID, "test"))
					})

					err := u.run(t.Context())

					require.Equal(t, want, lifecycle.StateOf(err), err)
					require.EqualValues(t, calls, u.calls.Load())
					require.Less(t, time.Since(began), at+15*time.Minute)
				})
			})
		}
	}
}

func TestCancelAndStopSpareNodesThatWaitForAnotherSession(t *testing.T) {
	for want, send := range cancelAndStop() {
		t.Run(string(want), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newQueuedUpgrade(t, 20*time.Minute)
				boot := struct{ crus.Boot }{direct.New(u.cfg)}
				nodes := u.Compute().Nodes()
				run := func(id string, nodes []string) error {
					return crus.Run(t.Context(), crus.Session{
						ID: id, Boot: boot, WLM: u.Slurm(), Journal: u.Journal(),
						Spec: crus.Spec{
							Nodes: strings.Join(nodes, ","), UpgradeStepSize: len(nodes), UpgradeTemplateID: "cos",
							WorkloadManagerType: "slurm",
						},
					})
				}

				first := make(chan error)
				go func() { first <- run("first", nodes[:direct.MaxCommands]) }()
				time.Sleep(time.Minute) // until all command slots are taken
				time.AfterFunc(5*time.Minute, func() {
					assert.NoError(t, send(job.New(u.Journal()), t.Context(), "second", "test"))
				})

				err := run("second", nodes[direct.MaxCommands:])

				require.NoError(t, <-first)
				require.Equal(t, want, lifecycle.StateOf(err), err)
				require.EqualValues(t, direct.MaxCommands, u.calls.Load())
			})
		})
	}
}

func TestStopAfterARestartSparesNodesThatHaveGotAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newQueuedUpgrade(t, 5*time.Minute)
		u.startJobsOnWaitingNodes(t, time.Hour)
		first, crash := context.WithTimeout(t.Context(), 20*time.Minute)
		defer crash()
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(u.run(first)))

		time.AfterFunc(10*time.Minute, func() {
			assert.NoError(t, job.New(u.Journal()).Stop(t.Context(), u.session.ID, "test"))
		})

		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(u.run(t.Context())))

		require.EqualValues(t, direct.MaxCommands, u.calls.Load())
	})
}
