package reboot_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// Each reboot adds one to a pod's restart count, so most DaemonSet pods have several restarts.
func TestSoakWatchesAPodThatWasBrieflyUnreadyBeforeTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.addAgent()
		for range 2 {
			require.NoError(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")))
			time.Sleep(24 * time.Hour) // until the restart is old
		}
		// A readiness probe that fails briefly changes only the time of the Ready condition.
		for _, pod := range cluster.podsIn("network") {
			cluster.k8s.ChangePod(pod.Ref(), func(p *kube.Pod) { p.Conditions[0].Since = time.Now() })
		}
		time.Sleep(20 * time.Minute) // recent enough for a crash loop
		listUpdated := cluster.installUpdate(func(node string) {
			cluster.setCrashLoop("network", node, 90*time.Second)
		})

		err := cluster.jobs.Run(t.Context(), canaryReboot())

		require.Equal(t, []string{"worker1"}, listUpdated(), err)
	})
}

func TestSoakWatchesAPodWhoseNodeHasJustRebooted(t *testing.T) {
	postTimes := map[string]time.Duration{
		"the Node was NotReady": 2 * time.Minute,
		"the Node stayed Ready": time.Second,
	}

	for name, post := range postTimes {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, fakes.Layout{
					Kubeadm: true, Masters: 1, Workers: 3, POST: post, Boot: 10 * time.Second, Pace: 1,
				})
				cluster.addAgent()
				for range 2 {
					require.NoError(t, ncn.Reboot(t.Context(), cluster.site.Host("worker1")))
					time.Sleep(20 * time.Minute) // recent enough for a crash loop
				}
				listUpdated := cluster.installUpdate(func(node string) {
					cluster.setCrashLoop("network", node, 5*time.Minute)
				})

				err := cluster.jobs.Run(t.Context(), canaryReboot())

				require.Equal(t, []string{"worker1"}, listUpdated(), err)
			})
		})
	}
}
