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

// A node is finished once its reboot was requested. Up to then, the node is left alone.
func TestCancelAndStopAtEachStep(t *testing.T) {
	for _, c := range []struct {
		step        string
		delay       time.Duration
		isCommitted bool
	}{
		{"record", 0, false}, {"drain", 0, false}, {"reboot", 0, false}, {"reboot", time.Nanosecond, false},
		{"boot", 0, true}, {"verify", 0, true}, {"resume", 0, true}, {"cleanup", 0, true},
	} {
		for want, send := range map[lifecycle.State]func(*job.Service, context.Context, string, string) error{
			lifecycle.StateCanceled: (*job.Service).Cancel, lifecycle.StateOpen: (*job.Service).Stop,
		} {
			t.Run(fmt.Sprint(c.step, "+", c.delay, "/", want), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, compute := newTestCluster(t, 2)
					s := newTestSession(w)
					s.UpgradeStepSize = 1
					var once sync.Once
					err := runSession(t, w, s, lifecycle.WithObserver(func(e lifecycle.Event) {
						request := func() { assert.NoError(t, send(job.New(w.Journal()), t.Context(), e.Job, "test")) }
						switch {
						case e.Type != lifecycle.EventStep || e.Step != c.step:
						case c.delay == 0:
							once.Do(request)
						default:
							once.Do(func() { time.AfterFunc(c.delay, request) })
						}
					}))
					require.Equal(t, want, lifecycle.StateOf(err), err)
					require.Empty(t, compute.GroupMembers("failed"))
					for i, node := range compute.Nodes() {
						isUpgraded := c.isCommitted && i == 0
						require.Equal(t, isUpgraded, compute.LastBootedImage(node) == "cos-2.5", node)
						if state, _ := compute.SlurmState(node); isUpgraded || want == lifecycle.StateCanceled {
							require.Equal(t, "IDLE", state, node)
							require.NotContains(t, compute.GroupMembers("upgrading"), node)
						}
					}
				})
			})
		}
	}
}

// The intent of the reboot is recorded, but the boot service has not got the request.
func TestCancelSparesANodeWhoseRequestHasFailed(t *testing.T) {
	for _, isRestarted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w, compute := newTestCluster(t, 1)
			s := withJournal(newTestSession(w), w.Journal())
			s.ID = "j"
			first, crash := context.WithCancel(t.Context())
			defer crash()
			var once sync.Once
			w.OnCall(func(call fakes.Call) (err error) {
				if call.Op == fakes.BOSStart {
					once.Do(func() {
						if err = job.New(w.Journal()).Cancel(t.Context(), "j", "test"); err == nil {
							err = lifecycle.Unavailable
						}
						if isRestarted {
							crash()
						}
					})
				}
				return err
			}, nil)
			err := crus.Run(first, s)
			if isRestarted {
				err = crus.Run(t.Context(), s)
			}
			require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), err)
			node := compute.Nodes()[0]
			require.NotEqual(t, "cos-2.5", compute.LastBootedImage(node))
			state, _ := compute.SlurmState(node)
			require.Equal(t, "IDLE", state)
		})
	}
}
