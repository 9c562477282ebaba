package clustertest

import (
	"context"
	"errors"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

const exitDeferred = 7

// readNightlyCommand returns the arguments of the shipped unit, adapted to a test: they use the
// test's site file, have no window, and soak for only a second.
func readNightlyCommand(t *testing.T) string {
	unit := readFile(t, "../../../cmd/ncnctl/deploy/ncnctl-nightly.service")
	match := regexp.MustCompile(`(?m)^ExecStart=\S+ --site \S+ (.*)$`).FindStringSubmatch(unit)
	require.NotNil(t, match, "the unit's ExecStart")
	return shortenNightly(match[1])
}

// shortenNightly removes the window from the timer's command, and makes it soak for a second.
func shortenNightly(text string) string {
	text = regexp.MustCompile(`--window "[^"]*"`).ReplaceAllString(text, "")
	return regexp.MustCompile(`--soak \S+`).ReplaceAllString(text, "--soak 1s")
}

func (c *cluster) markRebootRequired(t *testing.T, guests ...guest) {
	for _, g := range guests {
		c.runOn(t, g, "sudo touch /run/reboot-required")
	}
}

// rebootNightly runs the timer's command on three nights: two guests need a reboot, then none, then
// a cordoned one.
func (c *cluster) rebootNightly(t *testing.T) {
	command := readNightlyCommand(t)
	c.deployApp(t, "slow", "deployments", "testdata/slow.yaml", 2)
	slow := kube.PodQuery{Namespace: "slow"}
	endWatch := c.watchForAReadyPod(t, slow)

	podsOfN1 := c.listReadyPods(t, kube.PodQuery{Node: "n1"})
	c.markRebootRequired(t, c.guests[1:]...)
	require.Contains(t, c.runNcnctl(t, command), "check-daemonsets")
	require.Subset(t, c.listReadyPods(t, kube.PodQuery{Node: "n1"}), podsOfN1)
	require.Len(t, c.listReadyPods(t, slow), 2, "the job has ended before the pod was back")
	listReboots := c.trackReboots(t)

	pods := c.listReadyPods(t, kube.PodQuery{})
	jobs := c.runNcnctl(t, "jobs -o json")
	c.runNcnctl(t, "unattended reboot -l kubernetes.io/os=linux")
	require.Equal(t, pods, c.listReadyPods(t, kube.PodQuery{}))
	require.Equal(t, jobs, c.runNcnctl(t, "jobs -o json"))

	c.deferCordonedGuest(t, command, c.guests[1])
	require.Empty(t, listReboots())
	require.NoError(t, endWatch())
	c.removeApp(t, "slow")
}

func (c *cluster) deferCordonedGuest(t *testing.T, command string, g guest) {
	c.markRebootRequired(t, g)
	require.NoError(t, kube.Cordon(t.Context(), c.kube, g.Name, kube.WithOwner("ops")))

	p := c.startNcnctl(t, command)
	require.Contains(t, c.waitForEnd(t, p), "still waiting: "+g.Name)
	require.Equal(t, exitDeferred, p.cmd.ProcessState.ExitCode())

	require.NoError(t, kube.Uncordon(t.Context(), c.kube, g.Name, kube.WithOwner("ops")))
}

// The blocked node is the first of the job, so the job has to continue past it.
func (c *cluster) deferNodeWithABlockingBudget(t *testing.T) {
	c.deployApp(t, "singleton", "deployments", "testdata/singleton.yaml", 1)
	c.createObject(t, "/apis/policy/v1/namespaces/singleton/poddisruptionbudgets", "testdata/singleton-budget.yaml")
	c.waitFor(t, "the PodDisruptionBudget's status", func() bool { return c.countHealthyPods(t, "singleton") == 1 })
	podsOfN1 := c.listReadyPods(t, kube.PodQuery{Node: "n1"})
	c.markRebootRequired(t, c.guests...)

	p := c.startNcnctl(t, readNightlyCommand(t))
	c.waitForEnd(t, p)

	require.Equal(t, exitDeferred, p.cmd.ProcessState.ExitCode())
	require.Subset(t, c.listReadyPods(t, kube.PodQuery{Node: "n1"}), podsOfN1, "a blocked drain evicts nothing")
	c.removeApp(t, "singleton")
}

// The update reaches every node, but takes effect only at the reboot.
func (c *cluster) stopAtACrashLoopingDaemonSet(t *testing.T) {
	c.writeSite(t, "{minReady: 20s, services: 30s}")
	for _, g := range c.guests {
		c.runOn(t, g, "sudo touch /etc/agent/broken /run/reboot-required")
	}
	listReboots := c.trackReboots(t)

	out := c.waitForFailure(t, c.startNcnctl(t, readNightlyCommand(t)))

	require.Contains(t, out, "check-daemonsets: failed", "the step that stopped the job")
	rebooted := listReboots()
	require.Len(t, rebooted, 1)
	for _, g := range c.guests {
		isBroken := g.Name == rebooted[0]
		require.Equal(t, isBroken, c.isCordoned(t, g.Name), "the cordon of %s", g.Name)
		if !isBroken {
			require.Len(t, c.listReadyPods(t, kube.PodQuery{Namespace: "agent", Node: g.Name}), 1)
		}
	}
}

func isServing(p kube.Pod) bool {
	isReady, _ := p.Ready()
	return isReady && p.Deleting.IsZero()
}

// listReadyPods returns the UIDs of the pods that are ready and not terminating.
func (c *cluster) listReadyPods(t *testing.T, q kube.PodQuery) (uids []string) {
	for _, p := range c.listPods(t, q) {
		if isServing(p) {
			uids = append(uids, p.UID)
		}
	}
	return uids
}

// watchForAReadyPod sees every change of the pods. end returns an error if none was ready at some
// moment.
func (c *cluster) watchForAReadyPod(t *testing.T, q kube.PodQuery) (end func() error) {
	list, err := c.kube.Pods(t.Context(), q)
	require.NoError(t, err)
	serving := map[string]bool{}
	for _, p := range list.Pods {
		if isServing(p) {
			serving[p.UID] = true
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		var err error
		for version := list.Version; err == nil; { // the server ends a watch after some minutes
			err = c.kube.WatchPods(ctx, q, version, func(change kube.PodChange) error {
				version = change.Pod.Version
				delete(serving, change.Pod.UID)
				if !change.Deleted && isServing(change.Pod) {
					serving[change.Pod.UID] = true
				}
				if len(serving) == 0 {
					return errors.New("no pod was ready after a change of " + change.Pod.Name)
				}
				return nil
			})
		}
		if ctx.Err() != nil {
			err = nil
		}
		result <- err
	}()

	return func() error {
		cancel()
		return <-result
	}
}
