package clustertest

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

// rebootNightly calls the timer's command on four nights: one guest needs a reboot, none, a
// cordoned one, both.
func (c *cluster) rebootNightly(t *testing.T, web *probe) {
	const command = "unattended reboot --all --max-unavailable 2"
	n1, n2 := c.guests[0], c.guests[1]
	require.NoError(t, callAPI(t.Context(), http.MethodPost, "/api/v1/namespaces", "metadata: {name: night}"))
	c.createObject(t, "/apis/apps/v1/namespaces/night/deployments", "testdata/slow.yaml")
	c.createObject(t, "/apis/apps/v1/namespaces/night/daemonsets", "testdata/daemonset.yaml")
	c.waitFor(t, "the slow pods and the DaemonSet", func() bool {
		return len(c.listReadyPods(t, kube.PodQuery{Namespace: "night"})) == 4
	})
	c.waitForPods(t, web)
	slow := kube.PodQuery{Namespace: "night", Labels: "app=slow"}
	endWatch := c.watchForAReadyPod(t, slow)
	boots := func() []int { return []int{n1.countBoots(t), n2.countBoots(t)} }
	before := boots()

	podsOfN2 := c.listReadyPods(t, kube.PodQuery{Node: "n2"})
	c.runOn(t, n1, "sudo touch /run/reboot-required")
	out := c.runNcnctl(t, command)
	require.Contains(t, out, "check-daemonsets")
	require.Equal(t, []int{before[0] + 1, before[1]}, boots())
	require.Subset(t, c.listReadyPods(t, kube.PodQuery{Node: "n2"}), podsOfN2)
	require.Len(t, c.listReadyPods(t, slow), 2, "the job has ended before the pod was back")

	pods, jobs := c.listReadyPods(t, kube.PodQuery{}), c.runNcnctl(t, "jobs")
	c.runNcnctl(t, command)
	require.Equal(t, []int{before[0] + 1, before[1]}, boots())
	require.Equal(t, pods, c.listReadyPods(t, kube.PodQuery{}))
	require.Equal(t, jobs, c.runNcnctl(t, "jobs"))

	c.deferCordonedGuest(t, command, n2)
	require.Equal(t, []int{before[0] + 1, before[1]}, boots())

	for _, g := range c.guests {
		c.runOn(t, g, "sudo touch /run/reboot-required")
	}
	c.runNcnctl(t, "unattended reboot -l kubernetes.io/os=linux")
	require.Equal(t, []int{before[0] + 2, before[1] + 1}, boots())
	c.requireInService(t)
	require.NoError(t, endWatch())
}

func (c *cluster) deferCordonedGuest(t *testing.T, command string, g guest) {
	const exitDeferred = 7
	c.runOn(t, g, "sudo touch /run/reboot-required")
	require.NoError(t, kube.Cordon(t.Context(), c.kube, g.Name, kube.WithOwner("ops")))
	p := c.startNcnctl(t, command)
	require.Regexp(t, `WAITING.*\n`+g.Name, c.waitForEnd(t, p))
	require.Equal(t, exitDeferred, p.cmd.ProcessState.ExitCode())
	require.NoError(t, kube.Uncordon(t.Context(), c.kube, g.Name, kube.WithOwner("ops")))
}

func isServing(p kube.Pod) bool {
	isReady, _ := p.Ready()
	return isReady && p.Deleting.IsZero()
}

// listReadyPods returns UIDs.
func (c *cluster) listReadyPods(t *testing.T, q kube.PodQuery) (uids []string) {
	list, err := c.kube.Pods(t.Context(), q)
	require.NoError(t, err)
	for _, p := range list.Pods {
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
