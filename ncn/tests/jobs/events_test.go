package jobs_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func withWorkers(count int) fakes.Layout {
	return fakes.Layout{Kubeadm: true, Masters: 3, Workers: count}
}

// spans checks the events of one process as a tracer would use them.
type spans struct {
	t    *testing.T
	open map[string]bool
}

func (s spans) observe(e lifecycle.Event) {
	assert.Equal(s.t, "trace-1", e.Request, e)
	ofJob := "job"
	ofHost := "host " + e.Node
	ofRun := "run " + e.Run
	ofStep := "step " + e.Run + " " + e.Step

	begin := func(span, parent string) {
		assert.False(s.t, s.open[span], "%s begins twice", span)
		assert.True(s.t, parent == "" || s.open[parent], "%s has no parent", span)
		s.open[span] = true
	}
	end := func(span string) {
		assert.True(s.t, s.open[span], "%s ends, and has not begun", span)
		delete(s.open, span)
	}

	switch e.Type {
	case lifecycle.EventJob:
		begin(ofJob, "")
	case lifecycle.EventHost:
		begin(ofHost, ofJob)
	case lifecycle.EventPlan:
		begin(ofRun, ofHost)
	case lifecycle.EventStep:
		begin(ofStep, ofRun)
	case lifecycle.EventResult:
		end(ofStep)
	case lifecycle.EventEnd:
		end(ofRun)
	case lifecycle.EventHostEnd:
		end(ofHost)
	case lifecycle.EventJobEnd:
		end(ofJob)
	case lifecycle.EventRetry, lifecycle.EventPause, lifecycle.EventWait:
	}
}

func TestEventsComeInPairsAcrossARestart(t *testing.T) {
	for name, cancels := range map[string]bool{"resumed": false, "canceled": true} {
		rig.Subtest(t, name, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
			jobs := f.Jobs()
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}
			spec.Policy.MaxUnavailable.Count = 2
			f.TakeOutOfService("ops", "waits for a part", "worker1") // deferred without a run
			_, err := jobs.With(lifecycle.WithRequestID("trace-1")).Submit(t.Context(), spec, job.WithID("ticket"))
			require.NoError(t, err)
			execute := func(lifetime time.Duration) lifecycle.State {
				ctx, cancel := context.WithTimeout(t.Context(), lifetime)
				defer cancel()
				s := spans{t, map[string]bool{}}
				server := jobs.With(lifecycle.WithActor("server"), lifecycle.WithObserver(s.observe))
				err := server.Execute(ctx, "ticket")
				require.Empty(t, s.open)
				return lifecycle.StateOf(err)
			}

			for range 3 {
				require.Equal(t, lifecycle.StateOpen, execute(10*time.Second))
			}
			if cancels {
				require.NoError(t, jobs.Cancel(t.Context(), "ticket", "enough"))
			}
			require.NotEqual(t, lifecycle.StateOpen, execute(time.Hour))
		})
	}
}
