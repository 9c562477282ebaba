package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// clusterWords must not appear in the output for standalone hosts.
const clusterWords = `(?i)\bpods?\b|cordon|drain|evict|kube|etcd|\bOSD|worker|master`

// hostOperator works on three standalone hosts that run nginx behind a load balancer.
type hostOperator struct {
	operator
	nginx map[string]*fakes.Service
}

func onHosts(t *testing.T, test func(hostOperator)) {
	onCluster(t, fakes.Layout{Standalone: 3}, func(o operator) {
		nothing := ncn.Func(func(context.Context, ncn.Task) error { return nil })
		o.site.Actions = []ncn.Action{
			{Name: "leave", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Do: nothing},
			{Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: nothing},
			{Name: "rejoin", Phase: ncn.Returned, Applies: ncn.Always, Do: nothing},
		}
		nginx := map[string]*fakes.Service{}
		for _, m := range o.Machines() {
			nginx[m.Name()] = m.AddService("nginx.service", "/var/www")
		}
		test(hostOperator{o, nginx})
	})
}

// expectHostOutput runs and confirms a command, checks its exit code, and returns its output, which
// must not match clusterWords.
func (o hostOperator) expectHostOutput(want int, command string) string {
	o.t.Helper()
	var args []string
	for i, part := range strings.Split(command, "'") {
		if isQuoted := i%2 == 1; isQuoted {
			args = append(args, part)
		} else {
			args = append(args, strings.Fields(part)...)
		}
	}

	code, stdout, stderr := o.run(args...)
	next := parseAdvice(stderr).next
	if len(next) == 1 && strings.Contains(next[0], "--confirm") && !slices.Contains(args, "--confirm") {
		return o.expectHostOutput(want, next[0])
	}

	require.Equal(o.t, want, code, "%s\n%s", command, stdout)
	for line := range strings.Lines(stdout + stderr) {
		assert.NotRegexp(o.t, clusterWords, line, command)
	}
	return stdout + stderr
}

func (o hostOperator) listBootIDs() (ids []string) {
	for _, m := range o.Machines() {
		ids = append(ids, m.BootID())
	}
	return ids
}

// hang makes a host unreachable until its next boot.
func (o hostOperator) hang(host string) {
	var isCycled atomic.Bool
	o.OnCall(func(c fakes.Call) error {
		if c.Host == host && c.Op == fakes.PowerSet {
			isCycled.Store(true)
		}
		if c.Host == host && c.Op == fakes.Exec && !isCycled.Load() {
			return lifecycle.Unavailable.Errorf("no route to host")
		}
		return nil
	}, nil)
}

func TestCommandsOnStandaloneHosts(t *testing.T) {
	// Each sequence of commands must succeed, and boot the given number of hosts.
	tests := map[string]int{
		"doctor --write; nodes -o wide --role standalone; status; show host1; jobs; power status": 0,

		"reboot --all --dry-run; reboot --all --dry-run -v":               0,
		"reboot host1 -v; show host1 -v; logs host1; jobs":                1,
		"reboot --all --role standalone --canary 1 --soak 5m":             3,
		"reboot --all --max-concurrent 2 --check services":                3,
		"reboot --all --if reboot-required":                               1,
		"maintain --all --action patch -v":                                0,
		"unattended reboot --all --dry-run; unattended reboot --all":      1,
		"unattended maintain --all --action patch":                        0,
		"power off host1 -v; nodes; power on host1 -v; unlock host1 -v":   1,
		"power off host1; reboot host1":                                   1,
		"power off host1 --force hot; power on host1":                     1,
		"power cycle host1 -v; show host1; unlock host1 --force spare -v": 1,
		"step validate --all -v; backup --all -v; backups host1":          0,

		"reboot --all --detach; pause host1 --reason r; skip JOB host2 --reason r; continue JOB": 2,
		"reboot --all --detach; cancel JOB --reason r":                                           0,
	}
	for commands, wantBoots := range tests {
		t.Run(commands, func(t *testing.T) {
			onHosts(t, func(o hostOperator) {
				o.requestReboots("host2")
				before := o.listBootIDs()

				for command := range strings.SplitSeq(commands, "; ") {
					if prefix, rest, needsID := strings.Cut(command, "JOB"); needsID {
						command = prefix + o.newestJob().ID + rest
					}
					o.expectHostOutput(exitOK, command)
					time.Sleep(time.Hour) // power commands do not wait for the boot
				}

				isOld := func(id string) bool { return slices.Contains(before, id) }
				require.Len(o.t, slices.DeleteFunc(o.listBootIDs(), isOld), wantBoots)
				require.Empty(o.t, o.locks())
			})
		})
	}
}

func TestOnlyLogsAndVerboseOutputHaveStepIDs(t *testing.T) {
	codeByStep := map[string]int{
		"safe-to-stop": exitDeferred, "up-after-patch": exitFailed, "check-services": exitFailed,
		"settle-healthy": exitFailed,
	}
	for step, code := range codeByStep {
		t.Run(step, func(t *testing.T) {
			onHosts(t, func(o hostOperator) {
				o.failAt("host1", step)

				progress := o.expectHostOutput(code, "reboot host1 host2 --action patch")
				id := o.newestJob().ID

				require.NotContains(o.t, progress, step)
				require.NotContains(o.t, o.expectHostOutput(exitOK, "show "+id), step)
				require.NotContains(o.t, o.expectHostOutput(exitOK, "show host1"), step)
				require.Contains(o.t, o.expectHostOutput(exitOK, "show host1 --verbose"), step)
				require.Contains(o.t, o.expectHostOutput(exitOK, "logs host1"), step)
			})
		})
	}
}

func TestCommandsThatRefuseStandaloneHosts(t *testing.T) {
	commands := []string{
		"rebuild host1", "upgrade host1", "rollback host1", "drain host1", "uncordon host1", "restore host1",
		"crus host1 --max-booting 1", "step boot-parameters host1 --image debian/13",
		"reboot -l pool=web", "reboot host1 --role worker", "reboot host1 --no-drain", "reboot host1 --drain-skip a",
		"reboot host1 --zone-by-zone", "reboot host1 --max-per-zone 1", "reboot host1 --check new-pods",
	}
	for _, step := range stepSubcommandNames() {
		if step != "validate" {
			commands = append(commands, "step "+step+" host1")
		}
	}

	for _, command := range commands {
		t.Run(command, func(t *testing.T) {
			onHosts(t, func(o hostOperator) {
				o.expectNoChange(exitRefused, command+" --dry-run")
				_, stderr := o.expectNoChange(exitRefused, command+" --confirm host1")

				failure := parseFailure(o.t, stderr)
				require.NotRegexp(o.t, `Site\.|\bnil\b`, failure.cause)
				for _, next := range failure.next {
					o.expectNoChange(exitOK, next)
				}
			})
		})
	}
}

func TestScreenOfAStandaloneReboot(t *testing.T) {
	onHosts(t, func(o hostOperator) {
		o.site.NewID = func() string { return "20000101t000000-1a2b3c4d" }

		requireGolden(o.t, "reboot-standalone", o.watchScreen(exitOK, "reboot host1", "host1"))
	})
}

func TestPrintedCommandsReturnAStandaloneHost(t *testing.T) {
	const patch = "maintain --all --action patch"
	noop := func(hostOperator) {}
	awaitBoot := func(hostOperator) { time.Sleep(time.Hour) }
	hang := func(o hostOperator) { o.hang("host1") }
	breakNginx := func(o hostOperator) {
		var once sync.Once
		o.site.Actions[1].Do = ncn.Func(func(context.Context, ncn.Task) error {
			once.Do(o.nginx["host1"].Stop)
			return nil
		})
	}
	startNginx := func(o hostOperator) { require.NoError(o.t, o.nginx["host1"].Start()) }
	failYesterday := func(o hostOperator) {
		breakNginx(o)
		o.expectHostOutput(exitFailed, patch)
		o.requestReboots("host2")
	}

	tests := map[string]struct {
		arrange func(hostOperator)
		command string
		code    int
		repair  func(hostOperator)
		next    string
	}{
		"power cycle":            {noop, "power cycle host1", exitOK, awaitBoot, "unlock host1"},
		"cycle of a hung host":   {hang, "power cycle host1", exitRefused, noop, "power cycle host1 --force"},
		"dry run of that cycle":  {hang, "power cycle host1 --dry-run", exitRefused, noop, "host1 --force"},
		"reboot of a hung host":  {hang, "reboot host1", exitRefused, noop, "power cycle host1 --force"},
		"broken service":         {breakNginx, patch, exitFailed, startNginx, "continue"},
		"blocked timer":          {failYesterday, "unattended reboot --all", exitNeedsAttention, startNginx, ""},
		"state of a failed host": {failYesterday, "show host1", exitOK, startNginx, ""},
		"interruption":           {noop, "reboot --all --timeout 2m", exitFailed, noop, "continue"},
		"balancer is down": {
			func(o hostOperator) {
				o.site.Actions[2].Do = ncn.Script{Run: "true"}
				o.HandleCommand("action.rejoin", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
					return nil
				})
				o.failAt("host1", "action-rejoin")
			}, patch, exitFailed,
			func(o hostOperator) { o.clearFault() }, "",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onHosts(t, func(o hostOperator) {
				tt.arrange(o)

				printed := parseAdvice(o.expectHostOutput(tt.code, tt.command))
				tt.repair(o)
				for _, command := range slices.Concat(printed.details, printed.next) {
					o.expectHostOutput(exitOK, command)
				}
				time.Sleep(time.Hour) // let a boot that has begun finish

				require.Contains(o.t, printed.nextText(), tt.next)
				require.Empty(o.t, o.locks())
				o.expectHostOutput(exitOK, "doctor")
			})
		})
	}
}

func TestDoctorFindsFaultsOfStandaloneHosts(t *testing.T) {
	tests := map[string]struct {
		arrange func(hostOperator)
		want    string
	}{
		"no login": {func(o hostOperator) { o.hang("host1") }, "ssh: FAILED for host1"},
		"a kubelet": {func(o hostOperator) {
			require.NoError(o.t, o.Machine("host1").PutFile("/etc/kubernetes/kubelet.conf", fakes.File{Mode: 0o600}))
		}, "may go down: no for host1"},
		"slurmd": {func(o hostOperator) {
			o.Machine("host1").AddService("slurmd.service", "/var/spool/slurmd")
		}, "may go down: no for host1"},
		"an unusable lock file": {func(o hostOperator) {
			o.site.LockFile = filepath.Join(os.DevNull, "locks.json")
		}, "locks: FAILED"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onHosts(t, func(o hostOperator) {
				tt.arrange(o)

				stdout, _ := o.expectNoChange(exitFailed, "doctor")

				require.Contains(o.t, stdout, tt.want)
			})
		})
	}
}

func TestDoctorAcceptsTheWaiverThatItSuggests(t *testing.T) {
	onHosts(t, func(o hostOperator) {
		o.Machine("host1").AddService("slurmd.service", "/var/spool/slurmd")

		o.expectHostOutput(exitOK, "doctor --waive cluster-daemons=login-node")
	})
}

func TestDoctorRefusesAnImageForStandaloneHosts(t *testing.T) {
	onHosts(t, func(o hostOperator) { o.expectHostOutput(exitRefused, "doctor --image debian/13") })
}

func TestStandaloneHostsBesideKubernetes(t *testing.T) {
	for _, command := range []string{"reboot --all --confirm lab:5", "unattended reboot --all"} {
		t.Run(command, func(t *testing.T) {
			onCluster(t, fakes.Layout{Masters: 1, Workers: 2, Standalone: 2, NoBMC: true}, func(o operator) {
				all := []string{"master1", "worker1", "worker2", "host1", "host2"}
				o.requestReboots(all...)

				o.expect(exitOK, "doctor")
				o.expect(exitOK, command+" --check services")

				require.ElementsMatch(o.t, all, o.listRebooted())
				logs, _ := o.expect(exitOK, "logs worker1")
				require.Contains(o.t, logs, "worker1 check-services: done")
			})
		})
	}
}
