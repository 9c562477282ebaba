package main

import (
	"io"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// operator types commands at a cluster in memory, whose waits take no real time.
type operator struct {
	*fakes.Cluster
	t    *testing.T
	site *ncn.Site
}

// inBubble is like [synctest.Test], for a test that runs commands.
func inBubble(t *testing.T, test func(*testing.T)) {
	signals := make(chan os.Signal, 1) // the runtime's handling of signals must begin outside the bubble
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	synctest.Test(t, test)
}

func asOperator(t *testing.T, release fakes.Release, test func(operator)) {
	onCluster(t, fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 4}, test)
}

func onCluster(t *testing.T, layout fakes.Layout, test func(operator)) {
	inBubble(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, layout)
		test(operator{cluster, t, cluster.Site()})
	})
}

// run runs a command line, and returns its exit code, stdout and stderr.
func (o operator) run(args ...string) (code int, out, said string) {
	return o.runOnTerminal(nil, args...)
}

// runOnTerminal is run with an operator's answers. Without a keyboard, there is no terminal.
func (o operator) runOnTerminal(keyboard io.Reader, args ...string) (code int, out, said string) {
	var stdout, stderr syncBuffer
	withSite := func(a *app) {
		a.canAsk = keyboard != nil
		own := *o.site // ncnctl sets the actor
		a.site = &site.Site{File: site.File{Cluster: "lab"}, NCN: &own, Journal: own.Journal}
		if own.Platform.Boot != nil {
			a.site.CSM = o.CSM()
			a.site.Compute = crus.Session{Groups: o.Groups(), Boot: o.BOS(), WLM: o.Slurm()}
		}
	}
	code = run(o.t.Context(), args, keyboard, &stdout, &stderr, noEnv, withSite)
	o.t.Logf("$ ncnctl %s\n%s", strings.Join(args, " "), &stderr)
	return code, stdout.String(), stderr.String()
}

// runCommand runs a command, answers its prompt, and returns its exit code and its advice.
func (o operator) runCommand(command string) (code int, next []string) {
	args := append(strings.Fields(regexp.MustCompile(`'.*'`).ReplaceAllString(command, "text")), "--quiet")
	code, _, said := o.run(args...)
	next = parseAdvice(said).commands()
	if len(next) == 1 && strings.Contains(next[0], "--confirm") && !strings.Contains(command, "--confirm") {
		return o.runCommand(next[0])
	}
	return code, next
}

func (o operator) failAt(host, step string) {
	o.OnCall(func(c fakes.Call) error {
		if c.By.Target == host && c.By.Step == step {
			return lifecycle.Internal.Errorf("injected")
		}
		return nil
	}, nil)
}

func keptFileOf(host string) string {
	return map[byte]string{
		'w': "/root/.ssh/id_rsa", 'm': "/root/.config/sat/sat.toml", 's': "/etc/ceph/own.conf",
	}[host[4]]
}

func (o operator) writeKeptFile(host, text string) {
	require.NoError(o.t, o.Machine(host).PutFile(keptFileOf(host), fakes.File{Mode: 0o600, Data: []byte(text)}))
}

func (o operator) requireInService(host, text string) {
	got, _ := o.Machine(host).ReadFile(keptFileOf(host))
	require.Equal(o.t, text, string(got))
	require.NoError(o.t, ncn.CheckHealthy(o.t.Context(), o.Site().Host(host)))
	states, err := o.Site().NodeStates(o.t.Context(), host)
	require.NoError(o.t, err)
	require.Empty(o.t, states[0].Problems)
	require.Empty(o.t, states[0].CordonedBy)
	require.Empty(o.t, o.Check())
}

// Each step of a rebuild fails in turn. After the fault, the operator types only the first advised
// command that changes something. If that command turns the node on, the operator waits for the
// boot, and types the next command that gives nothing up.
func TestAdviceBringsTheNodeBack(t *testing.T) {
	const image = "boot-images:11111111-1111-4111-8111-111111111111"
	for _, c := range []struct {
		release     fakes.Release
		host, flags string
	}{
		{fakes.CSM16, "ncn-w002", ""}, {fakes.CSM16, "ncn-m001", ""}, {fakes.CSM12, "ncn-s002", ""},
		{fakes.CSM16, "ncn-s002", "--image " + image}, {fakes.CSM12, "ncn-s002", "--accept osds=ticket-7"},
	} {
		if level.IsQuick() && c.host != "ncn-w002" {
			continue
		}
		command := "rebuild " + c.host + " " + c.flags
		var steps []string // that call anything
		asOperator(t, c.release, func(o operator) {
			o.OnCall(func(c fakes.Call) error {
				if c.By.Step != "" && !slices.Contains(steps, c.By.Step) {
					steps = append(steps, c.By.Step)
				}
				return nil
			}, nil)
			code, _ := o.runCommand(command)
			require.Equal(o.t, exitOK, code)
		})
		require.Greater(t, len(steps), 20)
		for i, step := range steps {
			if i%level.Size(8, 8, 1) != 0 && step != "boot" {
				continue
			}
			t.Run(command+" "+step, func(t *testing.T) {
				asOperator(t, c.release, func(o operator) {
					want := "before"
					o.writeKeptFile(c.host, want)
					o.failAt(c.host, step)
					code, next := o.runCommand(command)
					o.OnCall(nil, nil)
					time.Sleep(time.Hour)
					if text, _ := o.Machine(c.host).ReadFile(keptFileOf(c.host)); o.Machine(c.host).IsUp() &&
						string(text) == want {
						want = "since"
						o.writeKeptFile(c.host, want)
					}
					for typed := 0; code != exitOK || len(next) > 0; typed++ {
						next = slices.DeleteFunc(next, func(line string) bool {
							return strings.HasPrefix(line, "logs ")
						})
						require.Less(o.t, typed, 2, "commands after the failure")
						require.NotEmpty(o.t, next)
						if isOffAndIntact := strings.HasPrefix(next[0], "power on "); isOffAndIntact {
							o.requireCode(exitOK, next[0])
							time.Sleep(time.Hour)
							next = slices.DeleteFunc(next[1:], func(line string) bool {
								return strings.Contains(line, "--unreachable")
							})
						}
						code, next = o.runCommand(next[0])
					}
					o.requireInService(c.host, want)
					require.Greater(o.t, o.Machine(c.host).Generation(), 1)
				})
			})
		}
	}
}

// The commands of each section of docs/troubleshooting.md run on a cluster with the section's
// symptom.
func TestRecoveryGuide(t *testing.T) {
	failJob := func(o operator, step, command string) {
		o.failAt("ncn-w002", step)
		code, _ := o.runCommand(command)
		require.NotEqual(o.t, exitOK, code)
		o.OnCall(nil, nil)
	}
	die := func(o operator, host string) {
		require.NoError(o.t, ncn.Backup(o.t.Context(), o.Site().Host(host)))
		bmc := power.BMC{Host: o.Machine(host).BMC()}
		require.NoError(o.t, power.TurnOff(fakes.AllowUnsafe(o.t.Context()), o.Power(), bmc))
		require.NoError(o.t, o.Machine(host).ReplaceDisks())
		time.Sleep(time.Hour)
	}
	const workers, badImage = "rebuild ncn-w001 ncn-w002 ncn-w003", "ncn-images/k8s/0.1.110"
	// By the commands of each block: the symptom, and the host that must be in service afterwards.
	scenes := map[string]func(o operator) (host string){
		"show logs continue": func(o operator) string { failJob(o, "power-on", workers); return "ncn-w002" },
		"skip continue":      func(o operator) string { failJob(o, "drain", workers); return "ncn-w003" },
		"show rebuild": func(o operator) string {
			failJob(o, "restore", "rebuild ncn-w002")
			return "ncn-w002"
		},
		"backups rebuild rebuild": func(o operator) string { die(o, "ncn-m002"); return "ncn-m002" },
		"rebuild":                 func(o operator) string { die(o, "ncn-s002"); return "ncn-s002" },
		"power": func(o operator) string {
			o.kill("ncn-s002")
			next := o.requireCode(exitRefused, "power on ncn-s002")
			require.Regexp(o.t, `^power on ncn-s002 --force `, next[0])
			return "ncn-s002"
		},
		"rollback": func(o operator) string {
			o.BreakBootImage(badImage)
			_, next := o.runCommand("rebuild ncn-w002 --image ncn-images/k8s:0.1.110")
			require.Contains(o.t, next, "rollback ncn-w002 --unreachable ncn-w002")
			return "ncn-w002"
		},
		"backups rebuild": func(o operator) string {
			o.writeKeptFile("ncn-w002", "older")
			failJob(o, "restore", "rebuild ncn-w002")
			o.writeKeptFile("ncn-w002", "mine")
			_, next := o.runCommand("continue ncn-w002")
			require.Regexp(o.t, `^continue \S+ --from ncn-w002=current$`, next[1], "the backup is offered first")
			return "ncn-w002"
		},
		"move": nil, // needs SSH: testdata has a script for it
	}
	guide, err := os.ReadFile("../../docs/troubleshooting.md")
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```console\n(.*?)\n```").FindAllStringSubmatch(string(guide), -1)
	require.Len(t, blocks, len(scenes))
	for _, block := range blocks {
		commands := strings.Split(strings.ReplaceAll(block[1], "$ ncnctl ", ""), "\n")
		var names []string
		for _, command := range commands {
			names = append(names, strings.Fields(command)[0])
		}
		name := strings.Join(names, " ")
		require.Contains(t, scenes, name)
		if scenes[name] == nil {
			continue
		}
		t.Run(name, func(t *testing.T) {
			asOperator(t, fakes.CSM12, func(o operator) {
				for _, host := range []string{"ncn-w002", "ncn-w003", "ncn-m002", "ncn-s002"} {
					o.writeKeptFile(host, "mine")
				}
				host := scenes[name](o)
				for _, command := range commands {
					// its code tells the job's state
					if code, _ := o.runCommand(command); !strings.HasPrefix(command, "show ") {
						require.Equal(o.t, exitOK, code, command)
					}
				}
				if name == "power" { // power on does not wait for the boot
					time.Sleep(time.Hour)
				}
				o.requireInService(host, "mine")
			})
		})
	}
}
