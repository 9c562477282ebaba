package reboot_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// The timer evaluates the condition itself, outside any run.
func TestTimerWithANewJournalAsksAFunctionAfterAnInterruptedReboot(t *testing.T) {
	tests := map[string]func() (bool, error){
		"still holds after the reboot": func() (bool, error) { return true, nil },
		"panicked: oops":               func() (bool, error) { panic("oops") },
	}
	for want, afterBoot := range tests {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, timer := newNightlyCluster(t, threeWorkers...)
				var last ncn.Task
				isOutdated := func(_ context.Context, task ncn.Task) (bool, error) {
					if cluster.Machine(task.Node.Name).BootCount() == 1 {
						return true, nil
					}
					last = task
					return afterBoot()
				}
				cluster.site.Conditions = []ncn.Condition{{Name: "firmware", Run: isOutdated}}
				timer.Spec.If = "firmware"
				cluster.interruptAt(timer, lifecycle.EventResult, "wait-healthy")

				require.ErrorContains(t, cluster.runWithNewJournal(timer), want)

				require.Equal(t, []string{"worker1"}, cluster.listRebooted())
				require.Equal(t, cluster.lastJob().ID, last.Job)
				require.Equal(t, "worker1", last.Host.Name)
			})
		})
	}
}
