package checks_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// nextHeartbeat is the time that the last check of a validation waits for the kubelet.
const nextHeartbeat = 10 * time.Second

// Every role has its own suites, and a validation changes nothing.
func TestValidate(t *testing.T) {
	tests := map[string][]string{
		"ncn-m001": {"ncn-healthcheck-master", "ncn-upgrade-tests-master"},
		"ncn-w001": {"ncn-healthcheck-worker", "ncn-upgrade-tests-worker"},
		"ncn-s001": {"ncn-healthcheck-storage", "ncn-upgrade-tests-storage"},
	}

	for node, suites := range tests {
		rig.Subtest(t, node, fakes.Layout{Masters: 1, Workers: 1, Storage: 3}, func(t *testing.T, f *rig.Fixture) {
			f.RestrictWritesTo()

			report, err := validateWithReport(t.Context(), f.Site.Host(node))

			require.NoError(t, err)
			require.True(t, report.Passed())
			require.Empty(t, report.Failed())
			require.Equal(t, node, report.Host)
			var names []string
			for _, s := range report.Suites {
				names = append(names, s.Name)
				require.Equal(t, 1, s.Requests)
				require.NotEmpty(t, s.Tests)
			}
			require.Equal(t, suites, names)
			require.Empty(t, f.Calls())
		})
	}
}

// A failing test is repeated until it passes, and the wait message names it.
func TestValidateWaitsForATest(t *testing.T) {
	// The first run, and one retry every 30 s until the test is fixed after 10 minutes and 1
	// second.
	const runsOfFailingSuite = 22
	tests := []struct{ title, id, suite string }{
		{title: "spire-healthcheck", id: "spire-healthcheck", suite: "ncn-healthcheck-worker"},
		{title: "dedicated-drive", id: "conlib_label_worker", suite: "ncn-upgrade-tests-worker"},
	}

	for _, tt := range tests {
		rig.Subtest(t, tt.title, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
			f.FailGossTest("ncn-w001", tt.title)
			f.FixGossTest("ncn-w001", tt.title, 10*time.Minute+time.Second)
			start := time.Now()
			var waits []string

			report, err := validateWithReport(t.Context(), rig.RecordWaits(f.Site.Host("ncn-w001"), &waits))

			require.NoError(t, err)
			require.Equal(t, 10*time.Minute+30*time.Second+nextHeartbeat, time.Since(start), "repeated every 30 s")
			require.True(t, report.Passed())
			require.NotEmpty(t, waits)
			require.Contains(t, strings.Join(waits, "\n"),
				tt.title+": Command: "+tt.id+": exit-status: Expected 1 to equal 0")

			runs := map[string]int{}
			for _, s := range report.Suites {
				runs[s.Name] = s.Requests
			}
			want := map[string]int{"ncn-healthcheck-worker": 1, "ncn-upgrade-tests-worker": 1}
			want[tt.suite] = runsOfFailingSuite
			require.Equal(t, want, runs, "a suite that has passed is not repeated")
		})
	}
}

// A test that keeps failing ends the validation at its timeout. The error names the test and
// contains the report.
func TestValidateGivesUp(t *testing.T) {
	tests := map[string]struct {
		opts []ncn.Option
		took time.Duration
	}{
		"after an hour": {nil, time.Hour},
		"after two minutes": {
			[]ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Timeout: lifecycle.Duration(2 * time.Minute)}}},
			2 * time.Minute,
		},
		"at once": {[]ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}}}, 0},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
			f.FailGossTest("ncn-w001", "spire-healthcheck")
			f.FailGossTest("ncn-w001", "clock-skew") // both suites have this test
			start := time.Now()
			var reported *ncn.Report

			report, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"),
				append(tt.opts, ncn.WithReport(func(r *ncn.Report) { reported = r }))...)

			require.Equal(t, tt.took, time.Since(start))
			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
			require.ErrorContains(t, err, "3 of 33 tests failed")
			require.ErrorContains(t, err,
				"ncn-upgrade-tests-worker: clock-skew: Command: check_clock_skew: "+
					"exit-status: Expected 1 to equal 0")

			var failure *ncn.ValidationError
			require.ErrorAs(t, err, &failure)
			require.Equal(t, tt.took, time.Duration(failure.RetriedFor))
			require.Same(t, report, failure.Report)
			require.Same(t, report, reported)
			require.False(t, report.Passed())
			var titles []string
			for _, test := range report.Failed() {
				titles = append(titles, test.Title)
			}
			require.Equal(t, []string{
				"ncn-healthcheck-worker: spire-healthcheck", "ncn-healthcheck-worker: clock-skew",
				"ncn-upgrade-tests-worker: clock-skew",
			}, titles)
		})
	}
}

// Once limits the number of runs, not the time of a suite.
func TestValidateOnceWaitsForSlowSuites(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		f.Slow(fakes.Exec.Command("csm.validate").Times(2), time.Minute)
		began := time.Now()

		_, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"),
			ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}})

		require.NoError(t, err)
		require.Equal(t, 2*time.Minute+nextHeartbeat, time.Since(began))
	})
}

// Up to CSM 1.6.0, a node's goss server often does not respond after a boot (docs-csm, pulls 4610,
// 5503, 5505 and 5506). The fake nodes have no such server, and each suite runs as a command.
func TestHealthyNodeNeedsNoGossServer(t *testing.T) {
	tests := map[ncn.Op]func(context.Context, ncn.Host, ...ncn.Option) error{
		ncn.OpRebuild: ncn.Rebuild, ncn.OpReboot: ncn.Reboot,
	}

	for op, run := range tests {
		rig.Subtest(t, string(op), rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			var suites []string
			f.Site.Exec = suiteRunner{f.Site.Exec, &suites}

			require.NoError(t, run(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker))

			both := []string{"ncn-healthcheck-worker", "ncn-upgrade-tests-worker"}
			require.Equal(t, slices.Repeat(both, 3), suites, "before the disruption, the return and the next node")
			node, _ := f.Kubernetes().Node("ncn-w002")
			require.False(t, node.Unschedulable)
		})
	}
}

// suiteRunner records the suites that run as commands.
type suiteRunner struct {
	lifecycle.Runner
	suites *[]string
}

func (r suiteRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == "csm.validate" {
		*r.suites = append(*r.suites, cmd.Args[0])
	}
	return r.Runner.Run(ctx, node, cmd)
}

// The error of a suite without a response names the suite and the cause, and counts no tests.
func TestSuiteThatCannotRunIsNotReportedAsFailedTests(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		f.Fail(fakes.Exec.Command("csm.validate"), lifecycle.Unavailable)

		report, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"),
			ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}})

		require.ErrorAs(t, err, new(*ncn.ValidationError))
		require.False(t, report.Passed())
		require.NotEmpty(t, report.Suites[1].Tests)
		require.NoError(t, report.Suites[1].Err)
		require.ErrorIs(t, report.Suites[0].Err, lifecycle.Unavailable)
		require.ErrorContains(t, err, "ncn-healthcheck-worker: injected fault")
		require.NotContains(t, err.Error(), "tests failed")
	})
}

// A validation retries while services are starting, and after lost responses.
func TestValidateRecoversFromFaults(t *testing.T) {
	tests := map[string]func(*fakes.Cluster){
		"the connection is cut": func(cluster *fakes.Cluster) { cluster.LoseReply(fakes.Exec.Command("csm.validate")) },
		"the node is not reached": func(cluster *fakes.Cluster) {
			cluster.Fail(fakes.Exec.Command("csm.validate").Times(3), lifecycle.Unavailable)
		},
		"the session hangs": func(cluster *fakes.Cluster) { cluster.Hang(fakes.Exec.Command("csm.validate")) },
		"a suite takes its time": func(cluster *fakes.Cluster) {
			cluster.Slow(fakes.Exec.Command("csm.validate"), 10*time.Minute)
		},
	}

	for name, inject := range tests {
		rig.Subtest(t, name, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
			inject(f.Cluster)

			report, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"))

			require.NoError(t, err)
			require.True(t, report.Passed())
		})
	}
}

// The tests are installed late in a boot: until then the suite is not there (CASMTRIAGE-5892).
func TestValidateWaitsForTheTestsToBeInstalled(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = lateSuiteRunner{f.Site.Exec, time.Now().Add(5 * time.Minute)}
		var waits []string

		_, err := validateWithReport(t.Context(), rig.RecordWaits(f.Site.Host("ncn-w001"), &waits))

		require.NoError(t, err)
		require.Contains(t, strings.Join(waits, "\n"), "ncn-healthcheck-worker.yaml is not there")
	})
}

// lateSuiteRunner reports the suites as missing until a given time.
type lateSuiteRunner struct {
	lifecycle.Runner
	until time.Time
}

func (r lateSuiteRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name == "csm.validate" && time.Now().Before(r.until) {
		return lifecycle.Result{}, lifecycle.Wrap(lifecycle.Internal.Errorf("%w",
			&lifecycle.ExitError{Command: cmd.Name, Status: 69,
				Stderr: "/opt/cray/tests/install/ncn/suites/" + cmd.Args[0] + ".yaml is not there\n"}), node.Name)
	}
	return r.Runner.Run(ctx, node, cmd)
}

// Some errors end a validation at once, others refuse it.
func TestValidateErrors(t *testing.T) {
	const node = "ncn-w001"
	named := func(suites ...string) ncn.Option { return ncn.Spec{Validate: &ncn.ValidateArgs{Suites: suites}} }
	tests := map[string]struct {
		setup    func(*fakes.Cluster, *ncn.Site)
		opts     []ncn.Option
		wantKind lifecycle.Kind
		wantText string
	}{
		"a mistyped suite": {
			opts:     []ncn.Option{named("ncn-helthcheck-worker")},
			wantKind: lifecycle.NotFound,
			wantText: "ncn-helthcheck-worker",
		},
		"a name with a path": {
			opts:     []ncn.Option{named("../../etc")},
			wantKind: lifecycle.Invalid,
			wantText: "is not the name of a suite",
		},
		"an option for a name": {
			opts:     []ncn.Option{named("-g")},
			wantKind: lifecycle.Invalid,
			wantText: "is not the name of a suite",
		},
		"an empty name": {
			opts:     []ncn.Option{named("")},
			wantKind: lifecycle.Invalid,
			wantText: "is not the name of a suite",
		},
		"a name twice": {
			opts:     []ncn.Option{named("ncn-smoke-tests", "ncn-smoke-tests")},
			wantKind: lifecycle.Invalid,
			wantText: "named twice",
		},
		"a negative timeout": {
			opts:     []ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Timeout: lifecycle.Duration(-time.Second)}}},
			wantKind: lifecycle.Invalid,
			wantText: "positive",
		},
		"once, for a minute": {
			opts: []ncn.Option{
				ncn.Spec{Validate: &ncn.ValidateArgs{Timeout: lifecycle.Duration(time.Minute), Once: true}},
			},
			wantKind: lifecycle.Invalid,
			wantText: "or once",
		},
		"no tests, and no other check": {
			setup:    func(_ *fakes.Cluster, s *ncn.Site) { s.Platform, s.Kube = ncn.Platform{}, nil },
			wantKind: lifecycle.Invalid,
			wantText: "Platform.Tests",
		},
		"no tests, and a named suite": {
			setup:    func(_ *fakes.Cluster, s *ncn.Site) { s.Platform.Tests = nil },
			opts:     []ncn.Option{named("ncn-smoke-tests")},
			wantKind: lifecycle.Invalid,
			wantText: "Platform.Tests",
		},
		"no transport": {
			setup:    func(_ *fakes.Cluster, s *ncn.Site) { s.Exec = nil },
			wantKind: lifecycle.Invalid,
			wantText: "Site.Exec is nil",
		},
		"another host key": {
			setup: func(cluster *fakes.Cluster, _ *ncn.Site) {
				cluster.Fail(fakes.Exec.Command("csm.validate"), lifecycle.Denied)
			},
			wantKind: lifecycle.Denied,
			wantText: "host key",
		},
		"a command that is not goss": {
			setup:    func(_ *fakes.Cluster, s *ncn.Site) { s.Exec = withSuiteOutput(s.Exec, "hello") },
			wantKind: lifecycle.Internal,
			wantText: "not the output of goss",
		},
		"a suite without tests": {
			setup: func(_ *fakes.Cluster, s *ncn.Site) {
				s.Exec = withSuiteOutput(s.Exec, `{"results":[],"summary":{"test-count":0,"failed-count":0}}`)
			},
			wantKind: lifecycle.Internal,
			wantText: "none of the suite's tests",
		},
		"a tester that reports no test": {
			setup:    func(_ *fakes.Cluster, s *ncn.Site) { s.Platform.Tests = fixedTester{} },
			wantKind: lifecycle.Internal,
			wantText: "none of the suite's tests",
		},
		"a tester that ran none": {
			setup: func(_ *fakes.Cluster, s *ncn.Site) {
				s.Platform.Tests = fixedTester{{Title: "a", Skipped: true}}
			},
			wantKind: lifecycle.Internal,
			wantText: "none of the suite's tests",
		},
		"access to the credentials is denied": {
			setup: func(_ *fakes.Cluster, s *ncn.Site) {
				s.Credentials = deniedCredentials{}
			},
			wantKind: lifecycle.Denied,
			wantText: "denied",
		},
		"a password of two lines": {
			setup: func(_ *fakes.Cluster, s *ncn.Site) {
				s.Credentials = switchPassword("a\nb")
			},
			wantKind: lifecycle.Invalid,
			wantText: "newline",
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
			if tt.setup != nil {
				tt.setup(f.Cluster, f.Site)
			}
			start := time.Now()

			_, err := validateWithReport(t.Context(), f.Site.Host(node), tt.opts...)

			require.Equal(t, tt.wantKind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.wantText)
			require.Zero(t, time.Since(start))
		})
	}

	rig.Subtest(t, "the caller's deadline", fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		f.FailGossTest(node, "spire-healthcheck")
		const betweenPolls = time.Minute + time.Millisecond // A poll at the same instant would race with it.
		ctx, cancel := context.WithTimeout(t.Context(), betweenPolls)
		defer cancel()

		report, err := validateWithReport(ctx, f.Site.Host(node))

		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err),
			"the caller's deadline is not the node's fault: %v", err)
		require.NotErrorAs(t, err, new(*ncn.ValidationError))
		require.Len(t, report.Failed(), 1)
	})

	t.Run("a host without a site", func(t *testing.T) {
		_, err := validateWithReport(t.Context(), ncn.Host{Name: node})
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
}

// withSuiteOutput returns a runner on whose nodes every suite prints the output.
func withSuiteOutput(r lifecycle.Runner, output string) lifecycle.Runner {
	return recordingRunner{Runner: r, commands: &strings.Builder{}, output: output}
}

// fixedTester has one suite with these results.
type fixedTester []ncn.Test

func (fixedTester) Suites(ncn.Task) []string { return []string{"fixed"} }

func (f fixedTester) Run(context.Context, ncn.Task, string) ([]ncn.Test, error) { return f, nil }

// A report has the same verdict after a JSON round trip, as the client of a service would see it.
func TestReportAsJSON(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		once := ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}}
		for _, passes := range []bool{true, false} {
			if !passes {
				f.Fail(fakes.Exec.Command("csm.validate"), lifecycle.Unavailable)
			}
			report, _ := validateWithReport(t.Context(), f.Site.Host("ncn-w001"), once)
			require.Equal(t, passes, report.Passed())

			text, err := json.Marshal(report)
			require.NoError(t, err)
			var read ncn.Report
			require.NoError(t, json.Unmarshal(text, &read))

			require.Equal(t, passes, read.Passed(), "%s", text)
		}
	})
}

type deniedCredentials struct{}

func (deniedCredentials) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{}, lifecycle.Denied
}

// A rebuild ends with a validation if the site has tests. A site without tests refuses a request
// for one.
func TestRebuildValidates(t *testing.T) {
	rig.Subtest(t, "with tests", fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		host := f.Site.Host("ncn-w001")

		require.Contains(t, dryRunStepsBeforeReturn(t, host), "check-validate")
		require.Equal(t, 3, rebuildAndCountReports(t, host), "before the disruption, the return and the next node")
	})

	rig.Subtest(t, "without tests", fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Platform.Tests = nil
		host := f.Site.Host("ncn-w001")

		err := ncn.Rebuild(t.Context(), host, ncn.Worker, ncn.Spec{Validate: &ncn.ValidateArgs{}})
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.Empty(t, f.Calls())

		require.NotContains(t, dryRunStepsBeforeReturn(t, host), "check-validate")
		require.Zero(t, rebuildAndCountReports(t, host))
	})
}

// dryRunStepsBeforeReturn requires that a rebuild passes its dry run, and returns its steps from
// wait-healthy up to the uncordon.
func dryRunStepsBeforeReturn(t *testing.T, host ncn.Host) []string {
	t.Helper()
	plan, err := rig.PlanHost(t.Context(), host, ncn.OpRebuild, ncn.Worker)
	require.NoError(t, err)

	previews, err := engine.DryRun(t.Context(), plan)
	require.NoError(t, err)
	for _, step := range previews {
		require.NotEqual(t, lifecycle.OutcomeRefused, step.Verdict, "%s: %s", step.Step, step.Detail)
	}

	ids := rig.PlanStepIDs(plan)
	return ids[slices.Index(ids, "wait-healthy"):slices.Index(ids, "uncordon")]
}

// rebuildAndCountReports requires that a rebuild and all of its validations succeed.
func rebuildAndCountReports(t *testing.T, host ncn.Host) (reports int) {
	t.Helper()
	count := ncn.WithReport(func(r *ncn.Report) {
		reports++
		require.True(t, r.Passed())
	})
	require.NoError(t, ncn.Rebuild(t.Context(), host, ncn.Worker, count))
	return reports
}

// A rebuild whose node fails its tests reports them, and disarms the node. The validation times out
// during a Kubernetes request, whose error must not replace the failed tests.
func TestRebuildOfAnUnhealthyNodeFails(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		began := sync.OnceValue(time.Now)
		var hasHung atomic.Bool
		f.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.KubeRead && c.By.Step == "check-validate" {
				f.FailGossTest("ncn-w001", "dedicated-drive")
				if age := time.Since(began()); age >= 30*time.Second && age < time.Hour { // the second run of the suite
					hasHung.Store(true)
					time.Sleep(time.Hour) // past the validation's timeout
					return lifecycle.Timeout.Errorf("no response")
				}
			}
			return nil
		}, nil)

		err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site.Host("ncn-w001"), nil)

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		var failure *ncn.ValidationError
		require.ErrorAs(t, err, &failure)
		require.Len(t, failure.Report.Failed(), 1)
		require.True(t, hasHung.Load())
		require.ErrorContains(t, err, "check-validate: ")
		require.False(t, rig.IsArmed(t, f.Cluster, "ncn-w001"))
	})
}

// A rebuild that is canceled while its node fails its tests ends within minutes, and not after the
// hour in which tests are repeated.
func TestRebuildCanceledDuringItsValidation(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		var canceledAt time.Time
		f.OnCall(func(c fakes.Call) error {
			if c.By.Step == "check-validate" && canceledAt.IsZero() {
				f.FailGossTest("ncn-w001", "dedicated-drive")
				canceledAt = time.Now()
				return f.Journal().Signal(t.Context(), c.By.Run,
					journal.Request{Action: journal.ActionCancel, Actor: "ops", Time: canceledAt})
			}
			return nil
		}, nil)

		err := rig.PlanAndRunRebuild(t.Context(), f.Cluster, f.Site.Host("ncn-w001"), nil)

		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), "%v", err)
		require.Less(t, time.Since(canceledAt), 5*time.Minute)
	})
}

// validateWithReport validates a node, and returns the report even after an error.
func validateWithReport(ctx context.Context, h ncn.Host, opts ...ncn.Option) (report *ncn.Report, err error) {
	err = ncn.Validate(ctx, h,
		append(opts[:len(opts):len(opts)], ncn.WithReport(func(r *ncn.Report) { report = r }))...)
	return report, err
}

// A node that is off is refused at once.
func TestValidateOfANodeThatIsOff(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 1}, func(t *testing.T, f *rig.Fixture) {
		bmc := power.BMC{Host: f.Machine("ncn-w001").BMC()}
		require.NoError(t, f.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, power.ActionOff))
		time.Sleep(time.Minute) // until the power is off
		began := time.Now()

		_, err := validateWithReport(t.Context(), f.Site.Host("ncn-w001"))

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "ncn-w001 is off")
		require.Less(t, time.Since(began), time.Second)
	})
}
