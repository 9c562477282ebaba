package crus_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
)

// A node's upgrade is completed once its reboot was requested. Until then, the node is left alone.
func TestCancelAndStopAtEachStep(t *testing.T) {
	tests := []struct {
		step         string
		delay        time.Duration // from the start of the step to the request
		wantUpgraded int
	}{
		{step: "record"},
		{step: "drain"},
		{step: "reboot"},
		{step: "reboot", delay: time.Nanosecond},
		{step: "boot", wantUpgraded: 1},
		{step: "verify", wantUpgraded: 1},
		{step: "resume", wantUpgraded: 1},
		{step: "cleanup", wantUpgraded: 1},
	}
	requests := map[lifecycle.State]func(*job.Service, context.Context, string, string) error{
		lifecycle.StateCanceled: (*job.Service).Cancel, lifecycle.StateOpen: (*job.Service).Stop,
	}

	for _, tt := range tests {
		for want, send := range requests {
			t.Run(fmt.Sprint(tt.step, "+", tt.delay, "/", want), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster, compute := newTestCluster(t, 2)
					session := newTestSession(cluster)
					session.UpgradeStepSize = 1
					var once sync.Once

					err := runSession(t, cluster, session, lifecycle.WithObserver(func(e lifecycle.Event) {
						request := func() { assert.NoError(t, send(job.New(cluster.Journal()), t.Context(), e.Job, "test")) }
						switch {
						case e.Type != lifecycle.EventStep || e.Step != tt.step:
						case tt.delay == 0:
							once.Do(request)
						default:
							once.Do(func() { time.AfterFunc(tt.delay, request) })
						}
					}))

					require.Equal(t, want, lifecycle.StateOf(err), err)
					require.Empty(t, compute.GroupMembers("failed"))
					var upgraded []string
					for _, node := range compute.Nodes() {
						if compute.LastBootedImage(node) == "cos-2.5" {
							upgraded = append(upgraded, node)
						}
					}
					require.ElementsMatch(t, compute.Nodes()[:tt.wantUpgraded], upgraded)

					wantInService := upgraded // a stopped session may keep the other nodes drained
					if want == lifecycle.StateCanceled {
						wantInService = compute.Nodes()
					}
					for _, node := range wantInService {
						state, _ := compute.SlurmState(node)
						require.Equal(t, "IDLE", state, node)
						require.NotContains(t, compute.GroupMembers("upgrading"), node)
					}
				})
			})
		}
	}
}

// The intent of the reboot is recorded, but the boot service has not received the request.
func TestCancelSparesANodeWhoseRequestHasFailed(t *testing.T) {
	for _, isRestarted := range []bool{false, true} {
		t.Run(fmt.Sprintf("restarted=%t", isRestarted), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 1)
				session := withJournal(newTestSession(cluster), cluster.Journal())
				session.ID = "j"
				first, crash := context.WithCancel(t.Context())
				defer crash()

				var once sync.Once
				cluster.OnCall(func(call fakes.Call) (err error) {
					if call.Op == fakes.BOSStart {
						once.Do(func() {
							if err = job.New(cluster.Journal()).Cancel(t.Context(), "j", "test"); err == nil {
								err = lifecycle.Unavailable
							}
							if isRestarted {
								crash()
							}
						})
					}
					return err
				}, nil)

				err := crus.Run(first, session)
				if isRestarted {
					err = crus.Run(t.Context(), session)
				}

				require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), err)
				node := compute.Nodes()[0]
				require.NotEqual(t, "cos-2.5", compute.LastBootedImage(node))
				state, _ := compute.SlurmState(node)
				require.Equal(t, "IDLE", state)
			})
		})
	}
}
