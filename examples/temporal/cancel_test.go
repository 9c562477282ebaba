package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type operation func(context.Context, ncn.Host, ...ncn.Option) error

func newCluster(t *testing.T) *fakes.Cluster {
	return fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
}

// onStep returns an option that calls f when the step begins.
func onStep(step string, f func()) lifecycle.Option {
	return lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep && e.Step == step {
			f()
		}
	})
}

// interrupt runs op on worker1 as the job "ticket", and abandons that job soon after step begins.
func interrupt(t *testing.T, s *ncn.Site, op operation, step string) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_ = op(ctx, s.Host("worker1"), ncn.Worker, ncn.WithID("ticket"),
		onStep(step, func() { time.AfterFunc(time.Millisecond, cancel) }))
}

func TestCleanupReturnsTheNodeToServiceAfterAnyStep(t *testing.T) {
	for name, op := range map[string]operation{"reboot": ncn.Reboot, "rebuild": ncn.Rebuild} {
		var steps []string
		synctest.Test(t, func(t *testing.T) {
			listSteps := lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventStep {
					steps = append(steps, e.Step)
				}
			})
			require.NoError(t, op(t.Context(), newCluster(t).Site().Host("worker1"), ncn.Worker, listSteps))
		})

		for _, step := range steps {
			t.Run(name+"/"+step, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := newCluster(t)
					s := cluster.Site()
					interrupt(t, s, op, step)

					require.NoError(t, cancelRequest(t.Context(), s, "ticket"))
					require.NoError(t, cancelRequest(t.Context(), s, "ticket"), "the cleanup can be retried")

					cluster.AssertInService(t)
					require.LessOrEqual(t, cluster.Machine("worker1").Generation(), 2, "at most one installation")
				})
			})
		}
	}
}

func TestCleanupDoesNotEraseAnIntactNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		s := cluster.Site()
		interrupt(t, s, ncn.Rebuild, "drain")

		require.NoError(t, cancelRequest(t.Context(), s, "ticket"))

		require.Equal(t, 1, cluster.Machine("worker1").Generation())
		err := ncn.Rebuild(t.Context(), s.Host("worker1"), ncn.Worker, ncn.WithID("ticket"))
		require.ErrorIs(t, err, lifecycle.Canceled, "a late attempt does not revive the job")
	})
}

func TestCleanupDoesNotHideAnErasedNode(t *testing.T) {
	tests := map[string]func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site){
		"the installation hangs": func(t *testing.T, cluster *fakes.Cluster, s *ncn.Site) {
			cluster.Machine("worker1").BreakInstaller(fakes.InstallerHangsAfterBegin)
			interrupt(t, s, ncn.Rebuild, "install")
		},
		"an operator has canceled the job": func(t *testing.T, _ *fakes.Cluster, s *ncn.Site) {
			interrupt(t, s, ncn.Rebuild, "install")
			require.NoError(t, job.New(s.Journal).Cancel(t.Context(), "ticket", "wrong node"))
		},
	}
	for name, abandon := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				s := cluster.Site()
				abandon(t, cluster, s)

				require.Error(t, cancelRequest(t.Context(), s, "ticket"))
			})
		})
	}
}

// The second attempt fails while it is being planned, so only the first run shows the wipe.
func TestCleanupFinishesANodeThatAnEarlierAttemptErased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		s := cluster.Site()
		cluster.Fail(fakes.Exec.Command("ncn.restore"), lifecycle.Denied)
		require.Error(t, ncn.Rebuild(t.Context(), s.Host("worker1"), ncn.Worker, ncn.WithID("ticket")))
		cluster.OnCall(func(fakes.Call) error { return lifecycle.Unavailable }, nil)
		require.Error(t, ncn.Rebuild(t.Context(), s.Host("worker1"), ncn.Worker, ncn.WithID("ticket")))
		cluster.OnCall(nil, nil)

		require.NoError(t, cancelRequest(t.Context(), s, "ticket"))

		cluster.AssertInService(t)
	})
}

// A worker that Temporal has given up on, or a REST server, may still be running the job.
func TestCleanupWhileAnotherProcessRunsTheJob(t *testing.T) {
	for step, wantGeneration := range map[string]int{"drain": 1, "install": 2} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				s := cluster.Site()
				hasBegun, ended := make(chan struct{}), make(chan error)
				go func() {
					ended <- ncn.Rebuild(t.Context(), s.Host("worker1"), ncn.Worker, ncn.WithID("ticket"),
						onStep(step, func() { close(hasBegun) }))
				}()
				<-hasBegun

				require.NoError(t, cancelRequest(t.Context(), s, "ticket"))

				<-ended
				cluster.AssertInService(t)
				require.Equal(t, wantGeneration, cluster.Machine("worker1").Generation())
			})
		})
	}
}

func TestCleanupReportsAnIntactNodeThatIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		s := cluster.Site()
		interrupt(t, s, ncn.Rebuild, "drain")
		cluster.Machine("worker1").Crash()

		require.Error(t, cancelRequest(t.Context(), s, "ticket"))
	})
}

func TestCleanupDoesNotEraseANodeWhoseFailedRebuildHasKeptItsSystem(t *testing.T) {
	for step, fault := range map[string]lifecycle.Kind{"power-off": lifecycle.Denied, "arm": lifecycle.Unavailable} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				s := cluster.Site()
				cluster.OnCall(func(c fakes.Call) error {
					if c.By.Step == step {
						return fault
					}
					return nil
				}, nil)
				require.Error(t, ncn.Rebuild(t.Context(), s.Host("worker1"), ncn.Worker, ncn.WithID("ticket")))
				cluster.OnCall(nil, nil)

				require.NoError(t, cancelRequest(t.Context(), s, "ticket"))

				require.Equal(t, 1, cluster.Machine("worker1").Generation())
				cluster.AssertInService(t)
			})
		})
	}
}

// The rebuild stops the node's OSDs before its backup, and they take a while to recover.
func TestCleanupWaitsForCephToRecover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 3})
		s := cluster.Site()
		windDown := make(chan struct{})
		require.Error(t, ncn.Rebuild(t.Context(), s.Host("ncn-s002"), ncn.Storage, ncn.WithID("ticket"),
			lifecycle.WithWindDown(windDown), onStep("backup", func() { close(windDown) })))

		require.NoError(t, cancelRequest(t.Context(), s, "ticket"))

		require.Equal(t, 1, cluster.Machine("ncn-s002").Generation())
		cluster.AssertInService(t)
	})
}

func TestCleanupRejectsAJobWithSeveralNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCluster(t).Site()
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}
		_, err := job.New(s.Journal, ncn.Kind(s)).Submit(t.Context(), spec, job.WithID("ticket"))
		require.NoError(t, err)

		require.ErrorIs(t, cancelRequest(t.Context(), s, "ticket"), lifecycle.Invalid)
	})
}

func TestCleanupReportsANodeThatStaysArmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		cluster.AllowArmed("ncn-w001")
		s := cluster.Site()
		attempt, detach := context.WithTimeout(t.Context(), 3*time.Minute) // ends while the node is armed
		defer detach()
		require.Error(t, ncn.Rebuild(attempt, s.Host("ncn-w001"), ncn.Worker, ncn.WithID("ticket")))
		cluster.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.BSSGet {
				return lifecycle.Denied
			}
			return nil
		}, nil)

		require.Error(t, cancelRequest(t.Context(), s, "ticket"))

		cluster.OnCall(nil, nil)
		states, err := s.NodeStates(t.Context(), "ncn-w001")
		require.NoError(t, err)
		require.True(t, states[0].Armed)
	})
}

func TestCleanupReportsANodeThatStaysDisabledInCFS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3, Release: fakes.CSM16})
		s := cluster.Site()
		windDown := make(chan struct{})
		require.Error(t, ncn.Rebuild(t.Context(), s.Host("ncn-w001"), ncn.Worker, ncn.WithID("ticket"),
			lifecycle.WithWindDown(windDown), onStep("drain", func() { close(windDown) })))
		cluster.Fail(fakes.Match{Op: fakes.CFSPatch, Count: 1000}, lifecycle.Denied)

		err := cancelRequest(t.Context(), s, "ticket")

		require.ErrorContains(t, err, "cfs-enable")
	})
}

func TestCleanupOfAJobThatWasNeverSubmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, cancelRequest(t.Context(), newCluster(t).Site(), "ticket"))
	})
}
