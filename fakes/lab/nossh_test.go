package lab_test

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/kube/kubeexec"
	"github.com/ncnkit/lifecycle/ncn/podrun"
	"github.com/ncnkit/lifecycle/ncn/runnertest"
)

var noSSHConfig = lab.Config{Kubeadm: true, NoSSH: true, Masters: 1, Workers: 2, Speed: 1000}

func TestLabWithoutSSHMeetsTheRunnerContract(t *testing.T) {
	l, s := startLab(t, noSSHConfig)
	node, machine := lifecycle.Node{Name: "worker1"}, l.Cluster().Machine("worker1")
	l.Cluster().Machine("worker2").Crash()

	runnertest.Run(t, runnertest.Harness{
		Runner: s.NCN.Exec, Node: node, Unreachable: lifecycle.Node{Name: "worker2"},
		Disconnect: func(ctx context.Context) error {
			boots := machine.BootCount()
			machine.Reboot()
			require.Eventually(t, func() bool {
				if machine.BootCount() == boots {
					return false
				}
				_, err := s.NCN.Exec.Run(ctx, node, lifecycle.Command{Name: "test", Script: "true"})
				return err == nil
			}, time.Minute, 10*time.Millisecond)
			return nil
		},
	})
}

func TestLabWithoutSSHAnswersAnExecLikeTheAPIServer(t *testing.T) {
	tests := map[string]struct {
		fault func(*fakes.Cluster, kube.PodRef)
		want  string
	}{
		"the shell gets no script": {func(*fakes.Cluster, kube.PodRef) {}, "command terminated with exit code 1"},
		"the node is down": {
			func(c *fakes.Cluster, _ kube.PodRef) { c.Machine("worker1").Crash() },
			"dial tcp worker1:10250: connect: connection refused",
		},
		"the kubelet is stopped": {
			func(c *fakes.Cluster, _ kube.PodRef) { c.Kubernetes().StopKubelet("worker1") },
			"dial tcp worker1:10250: connect: connection refused",
		},
		"the container is not running": {
			func(c *fakes.Cluster, pod kube.PodRef) {
				c.Kubernetes().ChangePod(pod, func(p *kube.Pod) { p.Phase = kube.Failed })
			},
			`Internal error occurred: unable to upgrade connection: container not found ("shell")`,
		},
		"the pod is gone": {func(c *fakes.Cluster, pod kube.PodRef) { c.Kubernetes().RemovePod(pod) }, `" not found`},
		"a fault refuses the command": {
			func(c *fakes.Cluster, _ kube.PodRef) { c.Fail(fakes.Exec.Command("test"), lifecycle.Unavailable) },
			"Internal error occurred: the connection to the container has ended",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l, s := startLab(t, noSSHConfig)
			pods := l.Cluster().Kubernetes().Pods()
			i := slices.IndexFunc(pods, func(p kube.Pod) bool {
				return p.Namespace == podrun.Namespace && p.Node == "worker1"
			})
			tt.fault(l.Cluster(), pods[i].Ref())
			client := kubeexec.New(kubeclient.Config{Kubeconfig: s.File.Kubeconfig})

			err := client.Exec(t.Context(), pods[i].Ref(), []string{"nsenter", "test"},
				strings.NewReader(""), io.Discard, io.Discard)

			require.ErrorContains(t, err, tt.want)
		})
	}
}

func TestLabWithoutSSHRefusesOptionsThatNeedIt(t *testing.T) {
	tests := map[string]lab.Config{"CSM": {}, "standalone": {Standalone: 1}, "Redfish": {Kubeadm: true, Redfish: true}}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			cfg.Dir, cfg.NoSSH = t.TempDir(), true

			_, err := lab.Start(t.Context(), cfg)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "no-ssh")
		})
	}
}
