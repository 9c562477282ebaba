package patching_test

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

var twoDatabasesAndAWebServer = fakes.Layout{
	Standalone: 3, NoBMC: true, Groups: map[string]string{"host1": "db", "host2": "db", "host3": "web"},
}

// newSilencedRun returns the patch run of twoDatabasesAndAWebServer. The test fails if a host is
// patched or rebooted without a silence.
func newSilencedRun(f *rig.Fixture) (_ *patchRun, isSilenced *atomic.Bool) {
	f.Site.Groups = map[string]ncn.Group{"db": {OneAtATime: true}, "web": {After: []string{"db"}}}
	p := newPatchRun(f, "host1", "host2", "host3")
	silence := ncn.Script{On: ncn.Controller, Run: "silence", Ended: "expire"}
	f.Site.Actions = append(f.Site.Actions, rig.AlwaysAction("silence", ncn.BeforeDisruption, silence))

	isSilenced = new(atomic.Bool)
	for _, command := range []string{"action.silence", "action.silence.ended"} {
		p.handle(command, func(*fakes.Machine, io.Writer) error {
			isSilenced.Store(!strings.HasSuffix(command, ".ended"))
			return nil
		})
	}
	f.OnCall(func(call fakes.Call) error {
		disrupts := call.Writes && (call.By.Step == "action-patch" || call.By.Step == "reboot")
		if disrupts && !isSilenced.Load() {
			f.T.Errorf("the step %s of %s runs without a silence", call.By.Step, call.Host)
		}
		return nil
	}, nil)
	return p, isSilenced
}

func TestCtrlCAtEachStepLeavesNoSilence(t *testing.T) {
	for at, wasReached := int64(1), true; wasReached; at += level.Size[int64](13, 5, 1) {
		wasReached = false
		rig.Subtest(t, fmt.Sprint("step ", at), twoDatabasesAndAWebServer, func(t *testing.T, f *rig.Fixture) {
			p, isSilenced := newSilencedRun(f)
			stop := make(chan struct{})
			var steps atomic.Int64
			pressCtrlC := lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventStep && steps.Add(1) == at {
					close(stop)
				}
			})

			_ = f.Jobs().With(pressCtrlC, lifecycle.WithWindDown(stop)).Run(t.Context(), p.spec, job.WithID(jobID))
			wasReached = steps.Load() >= at
			require.False(t, isSilenced.Load())

			_, _, err := f.Site.MatchJob(t.Context(), p.status(), p.spec)
			require.NoError(t, err)
			require.NoError(t, p.run())
			require.False(t, isSilenced.Load())
			p.requireFinished(t, "host1")
		})
	}
}

func TestContinuedDatabaseIsSilencedForItsReboot(t *testing.T) {
	for _, stage := range []ncn.CheckStage{ncn.Shutdown, ncn.Return, ncn.NextNode} {
		rig.Subtest(t, string(stage), twoDatabasesAndAWebServer, func(t *testing.T, f *rig.Fixture) {
			p, isSilenced := newSilencedRun(f)
			p.addCheck(stage)
			p.broken = "host2"
			require.Error(t, p.run())
			require.False(t, isSilenced.Load())
			require.Zero(t, p.count("patch host3"))

			p.broken = ""
			p.requestReboot("host2")
			require.NoError(t, p.run())

			require.False(t, isSilenced.Load())
			p.requireFinished(t, "host1", "host2")
		})
	}
}
