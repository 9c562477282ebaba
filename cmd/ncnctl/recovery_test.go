package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// Each step of a rebuild fails in turn. The suggested commands must finish the rebuild without
// losing a file.
func TestAdviceBringsTheNodeBack(t *testing.T) {
	const image = "boot-images:11111111-1111-4111-8111-111111111111"
	tests := []struct {
		release     fakes.Release
		host, flags string
	}{
		{release: fakes.CSM16, host: "ncn-w002"},
		{release: fakes.CSM16, host: "ncn-m001"},
		{release: fakes.CSM12, host: "ncn-s002"},
		{release: fakes.CSM16, host: "ncn-s002", flags: "--image " + image},
		{release: fakes.CSM12, host: "ncn-s002", flags: "--accept osds=ticket-7"},
	}
	for _, tt := range level.Sample(tests[:1], tests) {
		command := "rebuild " + tt.host + " " + tt.flags
		steps := listStepsWithCalls(t, tt.release, command)
		require.Greater(t, len(steps), 20)

		for i, step := range steps {
			if i%level.Size(8, 8, 1) != 0 && step != "boot" {
				continue
			}
			t.Run(command+" "+step, func(t *testing.T) {
				onCSMCluster(t, tt.release, func(o operator) {
					want := "before"
					o.writeKeptFile(tt.host, want)
					o.failAt(tt.host, step)
					code, next := o.runConfirmed(command)
					o.clearFault()
					time.Sleep(time.Hour) // let a boot that has begun finish

					// If the node still has its files, a change after the failure must survive,
					// too.
					machine := o.Machine(tt.host)
					text, _ := machine.ReadFile(keptFileOf(tt.host))
					if machine.IsUp() && string(text) == want {
						want = "since"
						o.writeKeptFile(tt.host, want)
					}

					for attempts := 0; code != exitOK || len(next) > 0; attempts++ {
						require.Less(o.t, attempts, 2, "commands after the failure")
						code, next = o.runFirstRepair(next)
					}

					o.requireInService(tt.host, want)
					require.Greater(o.t, machine.Generation(), 1)
				})
			})
		}
	}
}

// listStepsWithCalls runs a command on a new cluster, and returns the steps that called the
// cluster.
func listStepsWithCalls(t *testing.T, release fakes.Release, command string) (steps []string) {
	onCSMCluster(t, release, func(o operator) {
		o.OnCall(func(c fakes.Call) error {
			if c.By.Step != "" && !slices.Contains(steps, c.By.Step) {
				steps = append(steps, c.By.Step)
			}
			return nil
		}, nil)
		o.expectConfirmed(exitOK, command)
	})
	return steps
}

// runFirstRepair runs the first suggested command that changes something. If that powers the node
// on, it waits for the boot, and then also runs the next command that loses no data.
func (o operator) runFirstRepair(suggested []string) (code int, next []string) {
	repairs := slices.DeleteFunc(suggested, func(line string) bool { return strings.HasPrefix(line, "logs ") })
	require.NotEmpty(o.t, repairs)

	if strings.HasPrefix(repairs[0], "power on ") {
		o.expectConfirmed(exitOK, repairs[0])
		time.Sleep(time.Hour)
		repairs = slices.DeleteFunc(repairs[1:], func(line string) bool {
			return strings.Contains(line, "--unreachable")
		})
	}
	return o.runConfirmed(repairs[0])
}

// The commands of each section of docs/troubleshooting.md run on a cluster with the section's
// symptom.
func TestRecoveryGuide(t *testing.T) {
	loseDisks := func(o operator, host string) {
		require.NoError(o.t, ncn.Backup(o.t.Context(), o.Site().Host(host)))
		bmc := power.BMC{Host: o.Machine(host).BMC()}
		require.NoError(o.t, power.TurnOff(fakes.AllowUnsafe(o.t.Context()), o.Power(), bmc))
		require.NoError(o.t, o.Machine(host).ReplaceDisks())
		time.Sleep(time.Hour) // until the cluster has noticed
	}
	const workers, badImage = "rebuild ncn-w001 ncn-w002 ncn-w003", "ncn-images/k8s/0.1.110"

	// The keys list the commands of a code block. Each function creates the symptom, and returns
	// the host that must be in service afterwards.
	symptoms := map[string]func(o operator) (host string){
		"show logs continue": func(o operator) string {
			o.failJobAt("ncn-w002", "power-on", workers)
			return "ncn-w002"
		},
		"skip continue": func(o operator) string {
			o.failJobAt("ncn-w002", "drain", workers)
			return "ncn-w003"
		},
		"show rebuild": func(o operator) string {
			o.failJobAt("ncn-w002", "restore", "rebuild ncn-w002")
			return "ncn-w002"
		},
		"backups rebuild rebuild": func(o operator) string { loseDisks(o, "ncn-m002"); return "ncn-m002" },
		"rebuild":                 func(o operator) string { loseDisks(o, "ncn-s002"); return "ncn-s002" },
		"power": func(o operator) string {
			o.turnOff("ncn-s002")
			next := o.expectConfirmed(exitRefused, "power on ncn-s002")
			require.Regexp(o.t, `^power on ncn-s002 --force `, next[0])
			return "ncn-s002"
		},
		"rollback": func(o operator) string {
			o.BreakBootImage(badImage)
			_, next := o.runConfirmed("rebuild ncn-w002 --image ncn-images/k8s:0.1.110")
			require.Contains(o.t, next, "rollback ncn-w002 --unreachable ncn-w002")
			return "ncn-w002"
		},
		"backups rebuild": func(o operator) string {
			o.writeKeptFile("ncn-w002", "older")
			o.failJobAt("ncn-w002", "restore", "rebuild ncn-w002")
			o.writeKeptFile("ncn-w002", "mine")
			_, next := o.runConfirmed("continue ncn-w002")
			require.Regexp(o.t, `^continue \S+ --from ncn-w002=current$`, next[1], "the backup is offered first")
			return "ncn-w002"
		},
		"move": nil, // needs SSH: testdata has a script for it
	}

	guide, err := os.ReadFile("../../docs/troubleshooting.md")
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```console\n(.*?)\n```").FindAllStringSubmatch(string(guide), -1)
	require.Len(t, blocks, len(symptoms))
	// Only a CSM cluster can have all of the symptoms, so the guide's other nodes get CSM's names.
	toArgs := strings.NewReplacer("$ ncnctl ", "", "worker2", "ncn-w002", "master2", "ncn-m002")

	for _, block := range blocks {
		commands := strings.Split(toArgs.Replace(block[1]), "\n")
		var names []string
		for _, command := range commands {
			names = append(names, strings.Fields(command)[0])
		}
		name := strings.Join(names, " ")
		require.Contains(t, symptoms, name)
		if symptoms[name] == nil {
			continue
		}

		t.Run(name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM12, func(o operator) {
				for _, host := range []string{"ncn-w002", "ncn-w003", "ncn-m002", "ncn-s002"} {
					o.writeKeptFile(host, "mine")
				}
				host := symptoms[name](o)

				for _, command := range commands {
					// The exit code of show depends on the job's state.
					if code, _ := o.runConfirmed(command); !strings.HasPrefix(command, "show ") {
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
