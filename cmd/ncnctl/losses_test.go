package main

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// giveReasons fills in the REASON placeholders of a suggested command.
func giveReasons(command string) string { return strings.ReplaceAll(command, "=REASON", "=ticket-7") }

// nameAllDisks returns --disk flags for all disks of the nodes, including the one with /srv/data.
func (o operator) nameAllDisks(nodes ...string) (flags string) {
	for _, node := range nodes {
		system, data := o.diskIDs(node)
		flags += " --disk " + node + "=" + system + " --disk " + node + "=" + data
	}
	return flags
}

// requireGenerations checks how often two workers were installed: 1 means never reinstalled.
func (o operator) requireGenerations(worker1, worker2 int) {
	o.t.Helper()
	require.Equal(o.t, worker1, o.Machine("worker1").Generation())
	require.Equal(o.t, worker2, o.Machine("worker2").Generation())
}

const lossesOfBoth = `(?s)Losses of worker1:\n +data:/srv/data: .*Losses of worker2:\n +data:/srv/data: `

func TestRefusalListsTheLossesOfAllNodesAndItsCommandWorks(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		command := "rebuild worker1 worker2" + o.nameAllDisks("worker1", "worker2")

		plan, _ := o.expectNoChange(exitRefused, command+" --dry-run")
		require.Regexp(o.t, lossesOfBoth, plan)

		insufficient := []string{
			"data:/srv/data", "worker1:data:/srv/data", "worker[1-3]:data:/srv/data", ":osds",
		}
		for _, name := range insufficient {
			o.expectNoChange(exitRefused, command+" --confirm lab:2 --accept "+name+"=x")
		}
		o.expectNoChange(exitOK, command+" --dry-run --accept worker[1-2]:data:/srv/data=x")

		_, stderr := o.expectNoChange(exitRefused, command+" --confirm lab:2")
		require.Regexp(o.t, lossesOfBoth, stderr)
		failure := parseFailure(o.t, stderr)
		require.NotContains(o.t, failure.nextText(), "--accept")

		advised := failure.alternatives[0][0] + " --confirm lab:2"
		o.expectNoChange(exitRefused, advised)
		_, stderr = o.expect(exitOK, giveReasons(advised))
		require.Regexp(o.t, lossesOfBoth, stderr)
		o.requireGenerations(2, 2)
	})
}

// The --accept-shown flag only works with a prompt, where an operator sees the list of losses.
func TestAcceptShownRequiresAPrompt(t *testing.T) {
	// Each function returns a command that needs consent for both workers.
	tests := map[string]func(operator) string{
		"new job": func(o operator) string {
			return "rebuild worker1 worker2" + o.nameAllDisks("worker1", "worker2")
		},
		"continued job": func(o operator) string {
			o.failJobAt("worker1", "backup", "rebuild worker1 worker2")
			o.expect(exitFailed, "continue worker1 --confirm lab:2"+o.nameAllDisks("worker1", "worker2"))
			_, stdout, _ := o.run("show", "worker1")
			require.Contains(o.t, stdout, "Losses of worker1:\n  data:/srv/data: ")
			return "continue worker1"
		},
	}
	for name, prepareCommand := range tests {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				command := prepareCommand(o) + " --accept-shown copies"

				o.expectNoChange(exitRefused, command)
				o.expectNoChange(exitRefused, command+" --confirm lab:2")
				o.answer("lab:2", exitRefused, command+" --confirm lab:2")
				require.Regexp(o.t, lossesOfBoth, o.answer("no", exitRefused, command))
				o.requireGenerations(1, 1)

				o.answer("lab:2", exitOK, command)
				o.requireGenerations(2, 2)
			})
		})
	}
}

// rebindVolume gives the local volume db of worker1 to another claim.
func (o operator) rebindVolume() {
	require.NoError(o.t, o.Kubernetes().SetObject(kube.Object{JSON: []byte(`{
		"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "db"}, "status": {"phase": "Bound"},
		"spec": {"local": {"path": "/mnt/db"}, "claimRef": {"namespace": "shop", "name": "orders"},
			"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
				{"key": "kubernetes.io/hostname", "operator": "In", "values": ["worker1"]}]}]}}}}`)}))
}

func (o operator) addVolume(name string) {
	m := o.Machine("worker1")
	require.NoError(o.t, m.AddLocalVolume(name, "/mnt/"+name))
	require.NoError(o.t, m.PutFile("/mnt/"+name+"/rows", fakes.File{Mode: 0o600, Data: []byte("rows")}))
}

func TestAcceptShownDoesNotCoverChangesDuringThePrompt(t *testing.T) {
	tests := map[string]func(operator){
		"volume is rebound": operator.rebindVolume,
		"volume is added":   func(o operator) { o.addVolume("late") },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.addVolume("db")
				slow := typist(func() string {
					change(o)
					return "worker1"
				})

				code, _, stderr := o.runOnTerminal(slow, "rebuild", "worker1", "--accept-shown", "copies")

				require.Regexp(o.t, `(?m)^ +volume:db: .*default/db.*accepted: copies`, stderr)
				require.Equal(o.t, exitRefused, code)
				o.requireGenerations(1, 1)
			})
		})
	}
}

func TestContinueRenewsAnAcceptanceThatHasEnded(t *testing.T) {
	tests := map[string]func(o operator, refused string, advised []string) string{
		"--accept": func(o operator, _ string, advised []string) string {
			return giveReasons(o.findCommand(advised, "--accept worker1:volume:db="))
		},
		"--accept-shown": func(_ operator, refused string, _ []string) string {
			return refused + " --accept-shown ticket-7"
		},
	}
	for name, commandWithConsent := range tests {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.addVolume("db")
				command := "continue " + o.detach("rebuild worker1 --confirm worker1 --accept volume:db=a-copy")
				o.rebindVolume()
				next := o.expectConfirmed(exitRefused, command)
				o.requireGenerations(1, 1)

				prompt := o.answer("worker1", exitOK, commandWithConsent(o, command, next))

				require.Regexp(o.t, `volume:db: .*shop/orders.*accepted: ticket-7`, prompt)
				o.requireGenerations(2, 1)
			})
		})
	}
}

func TestUnattendedTakesNoConsent(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.expectNoChange(exitUsage, "unattended reboot worker1 --accept outlet=x")
		o.expectNoChange(exitUsage, "unattended reboot worker1 --accept-shown x")
		o.expectNoChange(exitRefused, "unattended reboot worker1 --waive worker1:workloads=x")
	})
}

func TestEachOperationWithLossesTakesAccept(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		for _, op := range ncn.Ops() {
			if op.UsesField("accept") {
				command := strings.Join(advice.Subcommand(op), " ")
				_, stderr := o.expect(exitRefused, command+" ncn-w001 --accept outlet=REASON")
				require.Contains(o.t, stderr, "needs a reason")
			}
		}
	})
}

func TestAdvisedFlagsAreReadBackAsTheSameConsent(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		spec := ncn.Spec{Op: ncn.OpRebuild, Waive: ncn.Waivers{"test:a: b": "x"}}
		spec.Consent = map[string]ncn.Consent{"worker1": {
			Unreachable: true, Backup: ncn.NoFiles, Disks: []string{"wwn-2", "wwn-1"},
			Accept: map[string]string{"osds": "see https://t/?id=7", "data:/srv/a=b:c, d": "x"},
			Waive:  ncn.Waivers{"test:c": "y"},
		}}

		for _, hosts := range [][]string{{"worker1"}, {"worker1", "worker2"}} {
			spec.Hosts = hosts
			flags := parseArgs(o.t, advice.Arguments(spec)...).Rebuild
			consent, err := flags.Recovery.toConsent(o.t.Context(), o.site, hosts, flags.Waive)

			require.NoError(o.t, err)
			require.Equal(o.t, spec.Consent, consent)
			require.Equal(o.t, spec.Waive, waiversWithoutNode(flags.Waive))
		}
	})
}

func TestWaiverAtContinueIsForFailedAndNamedNodes(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		fail := func(context.Context, ncn.Task) error { return lifecycle.Precondition.Errorf("the link is down") }
		o.site.Checks = []ncn.Check{{Name: "fabric", Timeout: time.Minute, Run: fail}}
		o.runConfirmed("reboot worker1 worker2 worker3 --check fabric")

		_, stderr := o.expect(exitPartial, "continue worker1 --confirm lab:3 --waive fabric=a --waive worker2:fabric=b")

		require.Contains(o.t, stderr, "Waived for worker1: fabric (a)")
		require.Contains(o.t, stderr, "Waived for worker2: fabric (b)")
		failed := listFailedHosts(o.newestJob())
		require.Len(o.t, failed, 1)
		require.Equal(o.t, "worker3", failed[0].Name)
	})
}

func TestDryRunSuggestsDisposablePathsThatWork(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		for _, node := range []string{"worker1", "worker2"} {
			require.NoError(o.t, o.Machine(node).PutFile("/opt/agent: [1]/state", fakes.File{Data: []byte("x")}))
		}
		const command = "rebuild worker1 worker2 --dry-run"

		plan, _ := o.expectNoChange(exitRefused, command)
		lines := regexp.MustCompile(`# disposable:\n(#.*\n)+`).FindString(plan)
		require.Equal(o.t, 1, strings.Count(lines, "/opt/agent"))

		var file sitefile.File
		require.NoError(o.t, yaml.Unmarshal([]byte(strings.ReplaceAll(lines, "# ", "")), &file))
		o.site.DisposablePaths = file.Disposable
		o.expectNoChange(exitOK, command)
	})
}

// The confirmation is the only consent to these losses, so the prompt and the dry run must state
// them.
func TestPromptStatesTheLossesThatHaveNoID(t *testing.T) {
	const (
		unsaved   = "Files on erased disks are lost unless backed up"
		rescued   = "A rescue copy will keep /etc"
		unscanned = "not scanned for unsaved files"
		reverted  = "not in the restored backup will be lost"
	)
	requireStates := func(o operator, command string, want ...string) {
		o.t.Helper()
		dryRun, _ := o.expectNoChange(exitOK, command+" --dry-run")
		_, prompt := o.expectNoChange(exitRefused, command)
		for _, text := range []string{dryRun, prompt} {
			text = strings.Join(strings.Fields(text), " ")
			var stated []string
			for _, loss := range []string{unsaved, rescued, unscanned, reverted} {
				if strings.Contains(text, loss) {
					stated = append(stated, loss)
				}
			}
			require.ElementsMatch(o.t, want, stated, text)
		}
	}

	t.Run("kubeadm", func(t *testing.T) {
		onKubeadmCluster(t, withBMCs, func(o operator) {
			requireStates(o, "reboot worker1")
			requireStates(o, "rebuild worker1", rescued)

			o.site.DisposablePaths = []string{"/"}
			requireStates(o, "rebuild worker1", unsaved, unscanned)
		})
	})

	t.Run("CSM", func(t *testing.T) {
		onCluster(t, fakes.Layout{Masters: 3, Workers: 3}, func(o operator) {
			requireStates(o, "reboot ncn-w002")
			requireStates(o, "rebuild ncn-w002", rescued)

			o.expect(exitOK, "drain ncn-w002 --confirm ncn-w002")
			time.Sleep(10 * time.Minute) // until the evicted pods run again
			requireStates(o, "step wipe ncn-w002", rescued)

			o.expect(exitOK, "backup ncn-w002")
			o.turnOff("ncn-w002")
			requireStates(o, "rebuild ncn-w002 --unreachable ncn-w002", unsaved, unscanned, reverted)
		})
	})
}

func TestPromptOfAComputeUpgradeWarnsAgainstAResume(t *testing.T) {
	var text strings.Builder

	new(crusCmd).printUpgradePreview(&console{w: &text}, crus.Selection{Nodes: []string{"cn1"}})

	require.Contains(t, text.String(), "could kill a new job")
}
