package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func TestOnlyAHealthyNodeIsReady(t *testing.T) {
	tests := map[string]func(*ncn.NodeState){
		"ready":           func(*ncn.NodeState) {},
		"reachable":       func(state *ncn.NodeState) { state.Kubernetes = "" },
		"armed":           func(state *ncn.NodeState) { state.Armed = true },
		"no-ssh":          func(state *ncn.NodeState) { state.Reachability = ncn.NodeAlive },
		"reported-off":    func(state *ncn.NodeState) { state.Power = power.Off },
		"locked":          func(state *ncn.NodeState) { state.Lock = &ncn.MaintenanceLock{State: ncn.LockFailed} },
		"unknown":         func(state *ncn.NodeState) { state.Errors = map[string]string{"installer": "timed out"} },
		"needs-attention": func(state *ncn.NodeState) { state.Problems = []ncn.Problem{{Repair: ncn.OpDisarm}} },
		"wiped, cordoned": func(state *ncn.NodeState) { state.System, state.Kubernetes = ncn.SystemWiped, "cordoned" },
	}
	for want, change := range tests {
		t.Run(want, func(t *testing.T) {
			state := ncn.NodeState{Reachability: ncn.NodeReachable, Power: power.On, Kubernetes: "ready"}
			change(&state)

			require.Equal(t, want, formatNodeStatus(state, "ssh"))
		})
	}
}

func TestShortImagesStayDistinct(t *testing.T) {
	const uuid = "boot-images/c0ffee00-0000-4000-8000-000000000002"
	require.Equal(t, []string{"k8s/0.1.109", "debian/12", "", "c0ffee..0002", "c0ffee..0002"},
		shortenImages([]string{"ncn-images/k8s/0.1.109", "debian/12", "", uuid, uuid}))

	similar := []string{uuid, strings.Replace(uuid, "4000", "4001", 1)}
	require.Equal(t, similar, shortenImages(similar))
}

func TestListingsFitTheTerminal(t *testing.T) {
	const id = "20260102t150405-9f3c01ab"
	since := time.Now().Add(-5*time.Hour - 30*time.Minute)
	nodes := []nodeView{{Job: id, NodeState: ncn.NodeState{
		Node: "ncn-s001", Role: lifecycle.Storage, XName: "x3000c0s2b0n0", Armed: true,
		RunningImage: "boot-images/c0ffee00-0000-4000-8000-000000000002", Reachability: ncn.NodeReportedOff,
		System: ncn.SystemAwaitingRestore, Kubernetes: "cordoned",
	}}}
	status := job.Status{ID: id, Operation: "maintain", DisplayState: "needs-attention", Began: since}
	for range 100 {
		status.Hosts = append(status.Hosts, job.HostStatus{Name: "x1000c0s0b0n0", DisplayState: "not started"},
			job.HostStatus{Name: "x1000c0s0b0n1", DisplayState: "failed"})
	}

	var shown strings.Builder
	a := &app{stdout: newTerminal(&shown, 80, 24)}
	a.printNodeTable(nodes)
	a.printJobTable([]job.Status{status})
	a.printLocks([]ncn.MaintenanceLock{{
		Node: "ncn-s001", State: ncn.LockInterrupted, Job: id, Op: ncn.OpRebuild, Since: since, Heartbeat: since,
		Actions: []string{"flash-firmware"}, Checks: []string{"validate", "gpu-burn-in"},
	}})

	for line := range strings.SplitSeq(shown.String(), "\n") {
		require.LessOrEqual(t, len(line), 80, line)
	}
	require.Contains(t, shown.String(), "armed")
	require.Contains(t, shown.String(), "failed")
}

func TestDoctorPrintsASharedReasonOnceAndKeepsItsCommandWhole(t *testing.T) {
	const command = "ssh-keyscan -t ed25519 -p 22 worker1.example.org >>/home/operator/.ssh/known_hosts"
	var checks []doctorCheck
	for _, node := range []string{"worker1", "worker2"} {
		checks = append(checks,
			doctorCheck{Name: "ssh", Node: node, Field: "ssh", Status: "denied", Reason: "run `" + command + "`"})
	}

	var shown strings.Builder
	(&app{stdout: newTerminal(&shown, 80, 24)}).printCheckReasons(checks)

	require.Equal(t, 1, strings.Count(shown.String(), " "+command+"\n"))
	require.Contains(t, shown.String(), "worker1, worker2")
}

func TestHealthyNodeWithABrokenBMCIsListedAsReady(t *testing.T) {
	onCluster(t, sixNodes, func(o operator) {
		o.failCalls(fakes.PowerState, lifecycle.Denied.Errorf("injected"))

		stdout, _ := o.expect(exitOK, "nodes worker1")

		require.Regexp(o.t, `worker1 +worker +ready\n`, stdout)
		require.Contains(o.t, stdout, "BMC")
	})
}

func TestNodesCanBeListedByLabel(t *testing.T) {
	onCluster(t, sixNodes, func(o operator) {
		stdout, _ := o.expect(exitOK, "nodes -l kubernetes.io/hostname=worker2")

		require.Contains(o.t, stdout, "worker2")
		require.NotContains(o.t, stdout, "worker1")
	})
}

func TestPausedJobIsCalledPausedEverywhere(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.blockDNSEvictions()
		o.interrupt("reboot worker1 --confirm worker1")

		for _, command := range []string{"jobs", "nodes", "show worker1"} {
			stdout, _ := o.expect(exitOK, command)

			require.Contains(o.t, stdout, "paused", command)
			require.NotRegexp(o.t, `Lock: interrupted|worker1 +interrupted|job \S+ was interrupted`, stdout, command)
		}
	})
}

func TestCanaryThatFailedItsSoakIsNotListedAsReadyUntilItIsUnlocked(t *testing.T) {
	commands := map[string]string{
		"rollout": "reboot worker1 worker2 --canary 1 --soak 30m",
		"timer":   "unattended reboot worker1 worker2 --canary 1 --soak 30m",
	}
	for name, command := range commands {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withoutBMCs, func(o operator) {
				o.requestReboots("worker1", "worker2")
				time.AfterFunc(20*time.Minute, o.Machine("worker1").Reboot)
				o.runConfirmed(command)
				o.expect(exitOK, "backup worker1") // the node's newest job is now another one

				before, _ := o.expect(exitOK, "nodes")
				page, _ := o.expect(exitOK, "show worker1")
				o.expect(exitOK, o.findCommand(parseAdvice(page).next, "unlock worker1"))
				after, _ := o.expect(exitOK, "nodes")

				require.Regexp(o.t, `worker1 .* needs-attention\n`, before)
				require.Regexp(o.t, `worker1 .* ready\n`, after)
			})
		})
	}
}
