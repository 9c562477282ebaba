package checks_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

// nextHeartbeat is the time that the last check of a validation waits for the kubelet.
const nextHeartbeat = 10 * time.Second

// Every role has its suites; a validation changes nothing.
func TestValidate(t *testing.T) {
	for node, suites := range map[string][]string{
		"ncn-m001": {"ncn-healthcheck-master", "ncn-upgrade-tests-master"},
		"ncn-w001": {"ncn-healthcheck-worker", "ncn-upgrade-tests-worker"},
		"ncn-s001": {"ncn-healthcheck-storage", "ncn-upgrade-tests-storage"},
	} {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 3})
				cluster.RestrictWritesTo()
				report, err := validateWithReport(t.Context(), cluster.Site().Host(node))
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
				require.Empty(t, cluster.Calls())
			})
		})
	}
}

// A test that fails is asked again until it passes, and the wait says which it is.
func TestValidateWaitsForATest(t *testing.T) {
	for title, id := range map[string]string{ // one of each suite
		"spire-healthcheck": "spire-healthcheck", "dedicated-drive": "conlib_label_worker",
	} {
		t.Run(title, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				cluster.FailGossTest("ncn-w001", title)
				cluster.FixGossTest("ncn-w001", title, 10*time.Minute+time.Second)
				start := time.Now()
				var seen []string
				report, err := validateWithReport(t.Context(), rig.RecordWaits(cluster.Site().Host("ncn-w001"), &seen))
				require.NoError(t, err)
				require.Equal(t, 10*time.Minute+30*time.Second+nextHeartbeat, time.Since(start), "asked every 30 s")
				require.True(t, report.Passed())
				require.NotEmpty(t, seen)
				require.Contains(t, strings.Join(seen, "\n"),
					title+": Command: "+id+": exit-status: Expected 1 to equal 0")
				asked := map[string]int{}
				for _, s := range report.Suites {
					asked[s.Name] = s.Requests
				}
				want := map[string]int{"ncn-healthcheck-worker": 1, "ncn-upgrade-tests-worker": 1}
				if title == "spire-healthcheck" {
					want["ncn-healthcheck-worker"] = 22
				} else {
					want["ncn-upgrade-tests-worker"] = 22
				}
				require.Empty(t, cmp.Diff(want, asked), "what has passed is not asked again")
			})
		})
	}
}

// A test that continues failing ends the validation when its window does, in an error that says
// which, and has the report.
func TestValidateGivesUp(t *testing.T) {
	for name, c := range map[string]struct {
		opts []ncn.Option
		took time.Duration
	}{
		"after an hour":     {nil, time.Hour},
		"after two minutes": {[]ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Timeout: lifecycle.Duration(2 * time.Minute)}}}, 2 * time.Minute},
		"at once":           {[]ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}}}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				cluster.FailGossTest("ncn-w001", "spire-healthcheck")
				cluster.FailGossTest("ncn-w001", "clock-skew") // one of both suites
				start := time.Now()
				var told *ncn.Report
				report, err := validateWithReport(t.Context(), cluster.Site().Host("ncn-w001"),
					append(c.opts, ncn.WithReport(func(r *ncn.Report) { told = r }))...)
				require.Equal(t, c.took, time.Since(start))
				require.ErrorIs(t, err, lifecycle.Timeout)
				require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
				require.ErrorContains(t, err, "3 of 33 tests failed")
				require.ErrorContains(t, err,
					"ncn-upgrade-tests-worker: clock-skew: Command: check_clock_skew: "+
						"exit-status: Expected 1 to equal 0")
				var v *ncn.ValidationError
				require.ErrorAs(t, err, &v)
				require.Equal(t, c.took, time.Duration(v.RetriedFor))
				require.Same(t, report, v.Report)
				require.Same(t, report, told)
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
		})
	}
}

// Once limits the number of runs, not the time of a suite.
func TestValidateOnceWaitsForSlowSuites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.Slow(fakes.Exec.Command("csm.validate").Times(2), time.Minute)
		began := time.Now()
		_, err := validateWithReport(t.Context(), cluster.Site().Host("ncn-w001"),
			ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}})
		require.NoError(t, err)
		require.Equal(t, 2*time.Minute+nextHeartbeat, time.Since(began))
	})
}

// Up to CSM 1.6.0, a node's goss server often stays deaf after a boot (docs-csm, pulls 4610, 5503,
// 5505 and 5506). The fake nodes have no such server, and each suite runs as a command.
func TestHealthyNodeNeedsNoGossServer(t *testing.T) {
	for op, run := range map[ncn.Op]func(context.Context, ncn.Host, ...ncn.Option) error{
		ncn.OpRebuild: ncn.Rebuild, ncn.OpReboot: ncn.Reboot,
	} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3})
				site := cluster.Site()
				var suites []string
				site.Exec = suiteRunner{site.Exec, &suites}
				require.NoError(t, run(t.Context(), site.Host("ncn-w002"), ncn.Worker))
				both := []string{"ncn-healthcheck-worker", "ncn-upgrade-tests-worker"}
				require.Equal(t, slices.Repeat(both, 3), suites, "before the disruption, the return and the next node")
				node, _ := cluster.Kubernetes().Node("ncn-w002")
				require.False(t, node.Unschedulable)
			})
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
func TestSuiteThatCannotBeRunIsNoCountOfFailedTests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.Fail(fakes.Exec.Command("csm.validate"), lifecycle.Unavailable)
		report, err := validateWithReport(t.Context(), cluster.Site().Host("ncn-w001"),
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
	for name, arm := range map[string]func(*fakes.Cluster){
		"the connection is cut": func(cluster *fakes.Cluster) { cluster.LoseReply(fakes.Exec.Command("csm.validate")) },
		"the node is not reached": func(cluster *fakes.Cluster) {
			cluster.Fail(fakes.Exec.Command("csm.validate").Times(3), lifecycle.Unavailable)
		},
		"the session hangs": func(cluster *fakes.Cluster) { cluster.Hang(fakes.Exec.Command("csm.validate")) },
		"a suite takes its time": func(cluster *fakes.Cluster) {
			cluster.Slow(fakes.Exec.Command("csm.validate"), 10*time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				arm(cluster)
				report, err := validateWithReport(t.Context(), cluster.Site().Host("ncn-w001"))
				require.NoError(t, err)
				require.True(t, report.Passed())
			})
		})
	}
}

// The tests are installed late in a boot: until then the suite is not there (CASMTRIAGE-5892).
func TestValidateWaitsForTheTestsToBeInstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		site := cluster.Site()
		site.Exec = lateSuiteRunner{site.Exec, time.Now().Add(5 * time.Minute)}
		var seen []string
		_, err := validateWithReport(t.Context(), rig.RecordWaits(site.Host("ncn-w001"), &seen))
		require.NoError(t, err)
		require.Contains(t, strings.Join(seen, "\n"), "ncn-healthcheck-worker.yaml is not there")
	})
}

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
	for name, c := range map[string]struct {
		site func(*fakes.Cluster, *ncn.Site)
		opts []ncn.Option
		kind lifecycle.Kind
		says string
	}{
		"a mistyped suite": {nil, []ncn.Option{named("ncn-helthcheck-worker")}, lifecycle.NotFound, "ncn-helthcheck-worker"},
		"a name with a path": {
			nil, []ncn.Option{named("../../etc")}, lifecycle.Invalid, "is not the name of a suite",
		},
		"an option for a name": {nil, []ncn.Option{named("-g")}, lifecycle.Invalid, "is not the name of a suite"},
		"an empty name":        {nil, []ncn.Option{named("")}, lifecycle.Invalid, "is not the name of a suite"},
		"a name twice": {
			nil, []ncn.Option{named("ncn-smoke-tests", "ncn-smoke-tests")}, lifecycle.Invalid, "named twice",
		},
		"a time before now": {
			nil, []ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Timeout: lifecycle.Duration(-time.Second)}}}, lifecycle.Invalid, "positive",
		},
		"once, for a minute": {
			nil, []ncn.Option{ncn.Spec{Validate: &ncn.ValidateArgs{Timeout: lifecycle.Duration(time.Minute), Once: true}}},
			lifecycle.Invalid, "or once",
		},
		"no tests, and no other check": {
			func(_ *fakes.Cluster, s *ncn.Site) { s.Platform, s.Kube = ncn.Platform{}, nil }, nil, lifecycle.Invalid,
			"Platform.Tests",
		},
		"no tests, and a named suite": {
			func(_ *fakes.Cluster, s *ncn.Site) { s.Platform.Tests = nil }, []ncn.Option{named("ncn-smoke-tests")},
			lifecycle.Invalid, "Platform.Tests",
		},
		"no transport": {
			func(_ *fakes.Cluster, s *ncn.Site) { s.Exec = nil }, nil, lifecycle.Invalid, "Site.Exec is nil",
		},
		"another host key": {
			func(cluster *fakes.Cluster, _ *ncn.Site) {
				cluster.Fail(fakes.Exec.Command("csm.validate"), lifecycle.Denied)
			}, nil, lifecycle.Denied, "host key",
		},
		"a command that is not goss": {
			func(_ *fakes.Cluster, s *ncn.Site) { s.Exec = printing(s.Exec, "hello") }, nil, lifecycle.Internal,
			"not the output of goss",
		},
		"a suite without tests": {func(_ *fakes.Cluster, s *ncn.Site) {
			s.Exec = printing(s.Exec, `{"results":[],"summary":{"test-count":0,"failed-count":0}}`)
		}, nil, lifecycle.Internal, "none of the suite's 0 tests"},
		"a tester that tells of no test": {
			func(_ *fakes.Cluster, s *ncn.Site) { s.Platform.Tests = fixedTester{} }, nil, lifecycle.Internal,
			"none of the suite's 0 tests",
		},
		"a tester that ran none": {func(_ *fakes.Cluster, s *ncn.Site) {
			s.Platform.Tests = fixedTester{{Title: "a", Skipped: true}}
		}, nil, lifecycle.Internal,
			"none of the suite's 1 tests"},
		"the vault is closed for good": {
			func(_ *fakes.Cluster, s *ncn.Site) {
				s.Credentials = closedVault{}
			}, nil, lifecycle.Denied, "denied",
		},
		"a password of two lines": {
			func(_ *fakes.Cluster, s *ncn.Site) {
				s.Credentials = switchPassword("a\nb")
			}, nil, lifecycle.Invalid, "newline",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				site := cluster.Site()
				if c.site != nil {
					c.site(cluster, site)
				}
				start := time.Now()
				_, err := validateWithReport(t.Context(), site.Host(node), c.opts...)
				require.Equal(t, c.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, c.says)
				require.Zero(t, time.Since(start))
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.FailGossTest(node, "spire-healthcheck")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		report, err := validateWithReport(ctx, cluster.Site().Host(node))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err),
			"the caller's end is not the node's fault: %v", err)
		require.NotErrorAs(t, err, new(*ncn.ValidationError))
		require.Len(t, report.Failed(), 1)
	})
	_, err := validateWithReport(t.Context(), ncn.Host{Name: node})
	require.ErrorIs(t, err, lifecycle.Invalid)
}

// printing returns a runner on whose nodes every suite prints the output.
func printing(r lifecycle.Runner, output string) lifecycle.Runner {
	return recordingRunner{Runner: r, heard: &strings.Builder{}, says: output}
}

// fixedTester has one suite with these results.
type fixedTester []ncn.Test

func (fixedTester) Suites(ncn.Task) []string { return []string{"fixed"} }

func (f fixedTester) Run(context.Context, ncn.Task, string) ([]ncn.Test, error) { return f, nil }

// A report that went through JSON, to the client of a service, says what it said before.
func TestReportAsJSON(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		once := ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}}
		for _, passes := range []bool{true, false} {
			if !passes {
				cluster.Fail(fakes.Exec.Command("csm.validate"), lifecycle.Unavailable)
			}
			report, _ := validateWithReport(t.Context(), cluster.Site().Host("ncn-w001"), once)
			require.Equal(t, passes, report.Passed())
			text, err := json.Marshal(report)
			require.NoError(t, err)
			var read ncn.Report
			require.NoError(t, json.Unmarshal(text, &read))
			require.Equal(t, passes, read.Passed(), "%s", text)
		}
	})
}

type closedVault struct{}

func (closedVault) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{}, lifecycle.Denied
}

func switchPassword(password string) lifecycle.Credentials {
	return lifecycle.StaticCredentials{csm.SwitchAdmin: {Password: lifecycle.NewSecret(password)}}
}

// recordingRunner records the commands that are sent to nodes.
type recordingRunner struct {
	lifecycle.Runner
	heard *strings.Builder
	says  string // to standard output, in the place of goss
	fails bool
}

func (r recordingRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name != "csm.validate" {
		return r.Runner.Run(ctx, node, cmd)
	}
	fmt.Fprintln(r.heard, cmd.Name, cmd.Script, cmd.Args)
	switch {
	case r.fails:
		return lifecycle.Result{}, lifecycle.Wrap(lifecycle.Internal.Errorf("%w",
			&lifecycle.ExitError{Command: cmd.Name, Status: 2, Stderr: r.says}), node.Name)
	case r.says != "":
		_, err := io.WriteString(cmd.Stdout, r.says)
		return lifecycle.Result{Stderr: []byte(r.says)}, err
	}
	stdin, _ := io.ReadAll(cmd.Stdin)
	cmd.Stdin = strings.NewReader(string(stdin))
	return r.Runner.Run(ctx, node, cmd)
}

// The password of the switches reaches the test that wants it, and nothing else: no argument, no
// report, no error (I13).
func TestValidateKeepsTheSwitchPasswordSecret(t *testing.T) {
	const password = `can"ary pass`
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.RegisterSecret(password)
		fakeaccess.ClusterOf(cluster).RequireSwitchPassword(lifecycle.NewSecret(password))
		site := cluster.Site()
		var heard strings.Builder
		site.Exec = recordingRunner{Runner: site.Exec, heard: &heard}
		once := ncn.Spec{Validate: &ncn.ValidateArgs{Suites: []string{"ncn-upgrade-tests-worker"}, Once: true}}
		report, err := validateWithReport(t.Context(), site.Host("ncn-w001"), once)
		require.ErrorIs(t, err, lifecycle.Timeout, "without it that test fails")
		require.Len(t, report.Failed(), 1)
		require.Equal(t, "ncn-upgrade-tests-worker: bgp-neighbor", report.Failed()[0].Title)

		site.Credentials = switchPassword(password)
		_, err = validateWithReport(t.Context(), site.Host("ncn-w001"), once)
		require.NoError(t, err)
		require.NotContains(t, heard.String(), password)

		quoted, _ := json.Marshal("login with " + password + " failed")
		for _, l := range []recordingRunner{
			{
				says: fmt.Sprintf(
					`{"results":[{"successful":false,"result":1,"title":%[1]s,"resource-id":%[1]s,"summary-line":%[1]s}],"summary":{"test-count":1,"failed-count":1}}`, quoted),
			},
			{says: "panic: " + password},
			{says: "panic: " + password, fails: true},
		} {
			l.Runner, l.heard = cluster.Exec(), &heard
			site.Exec = l
			report, err := validateWithReport(t.Context(), site.Host("ncn-w001"), once)
			require.Error(t, err)
			require.ErrorContains(t, err, "[redacted]")
			text, _ := json.Marshal(report)
			require.NotContains(t, string(text)+err.Error(), "ary pass")
		}
	})
}

// goss quotes what a command wrote inside its messages, which are JSON again.
func TestPasswordQuotedByGoss(t *testing.T) {
	for _, password := range []string{`can"ary`, `can\ary`, `can'ary`, `can<ary`} {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
			cluster.RegisterSecret(password)
			site := cluster.Site()
			site.Credentials = switchPassword(password)
			line, _ := json.Marshal(fmt.Sprintf("Command: bgp: stdout: patterns not found: [%q]",
				"login with "+password+" failed"))
			site.Exec = recordingRunner{Runner: cluster.Exec(), heard: &strings.Builder{}, says: fmt.Sprintf(
				`{"results":[{"successful":false,"result":1,"title":"t","resource-id":"r","summary-line":%s}],"summary":{"test-count":1,"failed-count":1}}`,
				line,
			)}
			_, err := validateWithReport(t.Context(), site.Host("ncn-w001"),
				ncn.Spec{Validate: &ncn.ValidateArgs{Suites: []string{"ncn-upgrade-tests-worker"}, Once: true}})
			require.ErrorContains(t, err, "login with [redacted] failed")
		})
	}
}

// A rebuild ends with a validation if the site has tests. A site without tests refuses to be asked
// for a validation.
func TestRebuildValidates(t *testing.T) {
	for _, hasTests := range []bool{true, false} {
		t.Run(fmt.Sprint("has tests: ", hasTests), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				site := cluster.Site()
				host := site.Host("ncn-w001")
				if !hasTests {
					site.Platform.Tests = nil
					err := ncn.Rebuild(t.Context(), host, ncn.Worker, ncn.Spec{Validate: &ncn.ValidateArgs{}})
					require.ErrorIs(t, err, lifecycle.Invalid)
					require.Empty(t, cluster.Calls())
				}
				p, err := rig.PlanHost(t.Context(), host, ncn.OpRebuild, ncn.Worker)
				require.NoError(t, err)
				ids := rig.PlanStepIDs(p)
				beforeReturn := ids[slices.Index(ids, "wait-healthy"):slices.Index(ids, "uncordon")]
				require.Equal(t, hasTests, slices.Contains(beforeReturn, "check-validate"))
				previews, err := engine.DryRun(t.Context(), p)
				require.NoError(t, err)
				for _, f := range previews {
					require.NotEqual(t, lifecycle.OutcomeRefused, f.Verdict, "%s: %s", f.Step, f.Detail)
				}
				var reports int
				count := ncn.WithReport(func(r *ncn.Report) { reports++; require.True(t, r.Passed()) })
				require.NoError(t, ncn.Rebuild(t.Context(), host, ncn.Worker, count))
				require.Equal(t, map[bool]int{true: 3}[hasTests], reports)
			})
		})
	}
}

// A rebuild whose node fails its tests is not done, says why, and disarms the node. The time for
// the tests ends while Kubernetes is asked about other nodes, which must not count as a failure.
func TestRebuildOfAnUnhealthyNodeFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		began := sync.OnceValue(time.Now)
		var hasHung atomic.Bool
		cluster.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.KubeRead && c.By.Step == "check-validate" {
				cluster.FailGossTest("ncn-w001", "dedicated-drive")
				if age := time.Since(began()); age >= 30*time.Second && age < time.Hour { // the second run of the suite
					hasHung.Store(true)
					time.Sleep(time.Hour)
					return lifecycle.Timeout.Errorf("no response")
				}
			}
			return nil
		}, nil)
		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil)
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		var v *ncn.ValidationError
		require.ErrorAs(t, err, &v)
		require.Len(t, v.Report.Failed(), 1)
		require.True(t, hasHung.Load())
		require.ErrorContains(t, err, "check-validate: ")
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
	})
}

// A rebuild that is canceled while its node fails its tests ends within minutes, and not after the
// hour in which tests are repeated.
func TestRebuildCanceledDuringItsValidation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		var asked time.Time
		cluster.OnCall(func(c fakes.Call) error {
			if c.By.Step == "check-validate" && asked.IsZero() {
				cluster.FailGossTest("ncn-w001", "dedicated-drive")
				asked = time.Now()
				return cluster.Journal().Signal(t.Context(), c.By.Run,
					journal.Request{Action: journal.ActionCancel, Actor: "ops", Time: asked})
			}
			return nil
		}, nil)
		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil)
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), "%v", err)
		require.Less(t, time.Since(asked), 5*time.Minute)
	})
}

// validateWithReport validates a node, and returns the report even after an error.
func validateWithReport(ctx context.Context, h ncn.Host, opts ...ncn.Option) (report *ncn.Report, err error) {
	err = ncn.Validate(ctx, h,
		append(opts[:len(opts):len(opts)], ncn.WithReport(func(r *ncn.Report) { report = r }))...)
	return report, err
}

// A node that is off is refused before anything is asked of it.
func TestValidateOfANodeThatIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		bmc := power.BMC{Host: cluster.Machine("ncn-w001").BMC()}
		require.NoError(t, cluster.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, power.ActionOff))
		time.Sleep(time.Minute)
		began := time.Now()
		_, err := validateWithReport(t.Context(), cluster.Site().Host("ncn-w001"))
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "ncn-w001 is off")
		require.Less(t, time.Since(began), time.Second)
	})
}
