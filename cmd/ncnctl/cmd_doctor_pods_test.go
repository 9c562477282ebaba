package main

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/podrun"
	"github.com/ncnkit/lifecycle/sitefile"
)

type forbiddenExec struct{}

func (forbiddenExec) Exec(context.Context, kube.PodRef, []string, io.Reader, io.Writer, io.Writer) error {
	return lifecycle.Denied.Errorf(`User "ops" cannot create resource "pods/exec"`)
}

// waitingPods reports a reason why no container has started.
type waitingPods struct {
	kube.API
	reason string
}

func (w waitingPods) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := w.API.Pods(ctx, q)
	for i := range list.Pods {
		list.Pods[i].Containers = []kube.Container{{Image: "busybox:0", Waiting: w.reason}}
	}
	return list, err
}

func TestDoctorNamesWhatASiteWithPodsLacks(t *testing.T) {
	tests := map[string]struct {
		hasDaemonSet  bool
		waiting, want string
	}{
		"the DaemonSet":  {want: "kubectl apply -f lifecycle-shell.yaml"},
		"the image":      {true, "ImagePullBackOff", "cannot get the image busybox:0"},
		"the permission": {true, "", "bind the Role lifecycle-shell"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 2}, func(o operator) {
				if tt.hasDaemonSet {
					o.Kubernetes().AddWorkload(memkube.Workload{
						Kind: "DaemonSet", Namespace: podrun.Namespace, Name: podrun.Namespace,
						Labels: map[string]string{"app.kubernetes.io/name": podrun.Namespace},
					})
				}
				o.site.Kube = waitingPods{o.site.Kube, tt.waiting}
				o.site.Exec = podrun.New(o.site.Kube, forbiddenExec{})

				require.Contains(o.t, o.failThroughPods("doctor"), tt.want)
			})
		})
	}
}

func TestSiteWithPodsIsToldNothingAboutSSH(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}, func(o operator) {
		o.site.Exec = podrun.New(o.site.Kube, forbiddenExec{})
		o.Machine("worker2").Crash()
		time.Sleep(10 * time.Minute) // until the node is NotReady

		for _, command := range []string{
			"doctor", "nodes", "nodes -o wide", "show worker1", "show worker2", "unattended",
			"reboot worker1 --confirm worker1", "reboot worker2 --confirm worker2",
			"maintain worker1 --action p --confirm worker1",
		} {
			_, output := o.runThroughPods(command)

			require.NotRegexp(o.t, `(?i)\bssh`, output, command)
		}
	})
}

func TestSiteWithPodsIsNotAdvisedToMove(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}, func(o operator) {
		o.site.LocalNode = "worker1"

		output := o.failThroughPods("reboot worker1 --confirm worker1")

		require.Contains(o.t, output, "run it on another node")
		require.NotContains(o.t, output, "ncnctl move")
	})
}

// runThroughPods runs a command at a site with "exec: pods", and returns its output as one line.
func (o operator) runThroughPods(command string) (code int, output string) {
	var out syncBuffer
	code = run(o.t.Context(), strings.Fields(command), nil, &out, &out, noEnv, func(a *app) {
		file := sitefile.File{Cluster: "lab", Kubeconfig: "kubeconfig", Exec: sitefile.ThroughPods}
		a.site = &sitefile.Site{File: file, NCN: new(*o.site), Journal: o.site.Journal}
	})
	o.t.Logf("$ ncnctl %s\n%s", command, &out)
	return code, strings.Join(strings.Fields(out.String()), " ")
}

func (o operator) failThroughPods(command string) (output string) {
	code, output := o.runThroughPods(command)
	require.NotEqual(o.t, exitOK, code)
	return output
}
