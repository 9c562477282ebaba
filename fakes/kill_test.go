package fakes_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

type entryPoint = func(context.Context, *ncn.Site) error

// killFailures collects the failures of a test that is expected to fail.
type killFailures struct {
	*testing.T
	text strings.Builder
}

func (k *killFailures) Errorf(format string, args ...any) { fmt.Fprintf(&k.text, format+"\n", args...) }

// failuresOfKills returns what AssertSurvivesKills reports, a line each.
func failuresOfKills(t *testing.T, newCluster func(fakes.TB) *fakes.Cluster, program entryPoint) string {
	var result killFailures
	synctest.Test(t, func(t *testing.T) {
		result.T = t
		fakes.AssertSurvivesKills(&result, newCluster, program)
	})
	return result.text.String()
}

// newStandaloneHost returns a cluster with host1, on which the command "restart" reboots the host.
func newStandaloneHost(t fakes.TB) *fakes.Cluster {
	cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 1})
	cluster.HandleCommand("restart", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
		m.Reboot()
		return nil
	})
	return cluster
}

func rebootHost(ctx context.Context, s *ncn.Site) error {
	return ncn.Reboot(ctx, s.Host("host1"), ncn.WithID("ticket"))
}

// restartInStep returns a program whose action reboots host1 in a step without Done.
func restartInStep(effect lifecycle.Effect) entryPoint {
	steps := ncn.Steps(func(task ncn.Task) []lifecycle.Step {
		return []lifecycle.Step{{Effect: effect, Do: func(ctx context.Context) error {
			if _, err := task.Host.Exec(ctx, lifecycle.Command{Name: "restart", Script: "reboot"}); err != nil {
				return err
			}
			return task.Host.WaitUntilUp(ctx)
		}}}
	})
	return func(ctx context.Context, s *ncn.Site) error {
		s.Actions = []ncn.Action{{Name: "restart", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: steps}}
		spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"host1"}, Actions: []ncn.Use{{Name: "restart"}}}
		return job.New(s.Journal, ncn.Kind(s)).Run(ctx, spec, job.WithID("ticket"))
	}
}

// sendRestart reboots host1, and returns while the host is still up.
func sendRestart(ctx context.Context, s *ncn.Site) error {
	_, err := s.Host("host1").Exec(ctx, lifecycle.Command{Name: "restart", Script: "reboot"})
	return err
}

func powerCycleHost(opts ...ncn.Option) entryPoint {
	return func(ctx context.Context, s *ncn.Site) error { return ncn.PowerCycle(ctx, s.Host("host1"), opts...) }
}

func TestProgramsThatSurviveKills(t *testing.T) {
	tests := map[string]entryPoint{
		"a reboot":      rebootHost,
		"a power cycle": powerCycleHost(ncn.WithID("ticket")),
		"a one-shot step, which needs an operator": restartInStep(lifecycle.OneShot),
	}
	for name, program := range tests {
		t.Run(name, func(t *testing.T) {
			require.Empty(t, failuresOfKills(t, newStandaloneHost, program))
		})
	}
}

func TestProgramMayRebootTwiceOnPurpose(t *testing.T) {
	level.SkipIfQuick(t, "reboots a node twice for each step")

	failures := failuresOfKills(t, newStandaloneHost, func(ctx context.Context, s *ncn.Site) error {
		if err := rebootHost(ctx, s); err != nil {
			return err
		}
		return ncn.Reboot(ctx, s.Host("host1"), ncn.WithID("second"))
	})

	require.Empty(t, failures)
}

func TestKillsReportABrokenProgram(t *testing.T) {
	tests := map[string]struct {
		program entryPoint
		want    string // a regular expression
	}{
		"no job ID": {
			func(ctx context.Context, s *ncn.Site) error { return ncn.Reboot(ctx, s.Host("host1")) },
			`^killed after its last step \(\S+ on host1\), and started again: host1 was rebooted twice, but once`,
		},
		"an idempotent step that is not": {
			restartInStep(lifecycle.Idempotent),
			`^killed at step action-restart on host1, and started again: host1 was rebooted twice, but once`,
		},
		"an action that does not wait for its reboot": {
			func(ctx context.Context, s *ncn.Site) error {
				restart := ncn.Func(func(ctx context.Context, _ ncn.Task) error { return sendRestart(ctx, s) })
				s.Actions = []ncn.Action{{Name: "restart", Phase: ncn.Drained, Applies: ncn.Always, Do: restart}}
				return ncn.Maintain(ctx, s.Host("host1"), ncn.WithID("ticket"))
			},
			`^killed at step action-restart on host1, and started again: host1 was rebooted twice, but once`,
		},
		"a forced power cycle without a job ID": {
			powerCycleHost(ncn.Force("it hangs")),
			`^killed after its last step .*: host1 was rebooted twice, but once`,
		},
		"a reboot after the job": {
			func(ctx context.Context, s *ncn.Site) error {
				return errors.Join(rebootHost(ctx, s), sendRestart(ctx, s))
			},
			`^killed after its last step .*: host1 was rebooted 3 times, but twice`,
		},
		"refuses to start while a job is open": {
			func(ctx context.Context, s *ncn.Site) error {
				if open, _ := s.Journal.Find(ctx, journal.Query{Open: true}); len(open) > 0 {
					return errors.New("busy")
				}
				return rebootHost(ctx, s)
			},
			`^killed at step \S+ on host1, and started again: the program fails: busy`,
		},
		"takes an open job for a finished one": {
			func(ctx context.Context, s *ncn.Site) error {
				if runs, _ := s.Journal.Find(ctx, journal.Query{}); len(runs) > 0 {
					return nil
				}
				return rebootHost(ctx, s)
			},
			`(?s)host1 was rebooted 0 times, but once without a kill.*unfinished work`,
		},
		"fails anyway": {
			func(ctx context.Context, s *ncn.Site) error { return ncn.Reboot(ctx, s.Host("host9")) },
			`^without a kill: the program fails: .*host9`,
		},
		"runs no step": {
			func(context.Context, *ncn.Site) error { return nil },
			`^without a kill: the program runs no step that changes anything`,
		},
		"has nothing to do": {
			func(ctx context.Context, s *ncn.Site) error {
				spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1"}, If: ncn.RebootRequired}
				return job.New(s.Journal, ncn.Kind(s)).Run(ctx, spec)
			},
			`^without a kill: the program runs no step that changes anything`,
		},
		"has its own journal": {
			func(ctx context.Context, s *ncn.Site) error {
				s.Journal = journal.NewMemory()
				return rebootHost(ctx, s)
			},
			`^without a kill: the program runs no step that changes anything`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.Regexp(t, tt.want, failuresOfKills(t, newStandaloneHost, tt.program))
		})
	}
}

func newKubeadmCluster(t fakes.TB) *fakes.Cluster {
	return fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
}

func TestKillsReportASecondErase(t *testing.T) {
	failures := failuresOfKills(t, newKubeadmCluster, func(ctx context.Context, s *ncn.Site) error {
		return ncn.Rebuild(ctx, s.Host("worker1"), ncn.Worker)
	})

	require.Contains(t, failures, "worker1 was erased twice, but once without a kill")
}

func TestRebuildWithAnIDSurvivesKills(t *testing.T) {
	level.SkipUnlessFull(t, "rebuilds a node once for each step")

	failures := failuresOfKills(t, newKubeadmCluster, func(ctx context.Context, s *ncn.Site) error {
		return ncn.Rebuild(ctx, s.Host("worker1"), ncn.Worker, ncn.WithID("ticket"))
	})

	require.Empty(t, failures)
}

func TestKillThatNeverStrikesFailsTheTest(t *testing.T) {
	var only *fakes.Cluster // on which the job is done after the first run
	reuseCluster := func(t fakes.TB) *fakes.Cluster {
		if only == nil {
			only = newKubeadmCluster(t)
		}
		return only
	}

	failures := failuresOfKills(t, reuseCluster, func(ctx context.Context, s *ncn.Site) error {
		return ncn.Reboot(ctx, s.Host("worker1"), ncn.WithID("ticket"))
	})

	require.Contains(t, failures, "the program was not killed")
}

func TestKillsRunTheAssertionsOfEachCluster(t *testing.T) {
	var calls int
	newCluster := func(t fakes.TB) *fakes.Cluster {
		calls = 0
		t.Cleanup(func() {
			if calls > 1 {
				t.Errorf("%d tickets were closed", calls)
			}
		})
		return newStandaloneHost(t)
	}
	closeTicket := ncn.Func(func(context.Context, ncn.Task) error { calls++; return nil })

	failures := failuresOfKills(t, newCluster, func(ctx context.Context, s *ncn.Site) error {
		s.Actions = []ncn.Action{{Name: "close", Phase: ncn.AfterJob, Applies: ncn.Always, Do: closeTicket}}
		return rebootHost(ctx, s)
	})

	require.Equal(t, "killed at step action-close, and started again: 2 tickets were closed\n", failures)
}

func TestKilledProgramRunsNoCleanup(t *testing.T) {
	var cleanupErrs []error

	failures := failuresOfKills(t, newKubeadmCluster, func(ctx context.Context, s *ncn.Site) error {
		err := ncn.Drain(ctx, s.Host("worker1"), ncn.WithID("ticket"))
		if err != nil {
			cleanupErrs = append(cleanupErrs, kube.Cordon(context.WithoutCancel(ctx), s.Kube, "worker2"))
		}
		return err
	})

	require.Empty(t, failures, "a drain does not have to end in service")
	require.NotEmpty(t, cleanupErrs)
	for _, err := range cleanupErrs {
		require.ErrorContains(t, err, "the program was killed")
	}
}
