package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// denyPods responds to each creation of a pod as RBAC does.
func (o operator) denyPods() {
	o.OnCall(func(call fakes.Call) error {
		if call.Op != fakes.KubeCreatePod {
			return nil
		}
		return lifecycle.Denied.Errorf(`pods is forbidden: User "ncnctl" cannot create resource "pods"`)
	}, nil)
}

func TestDoctorPrintsTheGuidesCommandsThatEnableTheProbe(t *testing.T) {
	guide, err := os.ReadFile("../../docs/guides/kubernetes-reboots.md")
	require.NoError(t, err)
	onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 3}, func(o operator) {
		o.denyPods()

		out, _ := o.expectNoChange(exitOK, "doctor")

		for _, start := range []string{"kubectl apply ", "kubectl -n lifecycle-probe "} {
			_, rest, isInGuide := strings.Cut(string(guide), start)
			require.True(t, isInGuide)
			args, _, _ := strings.Cut(rest, "\n")
			require.Contains(t, out, start+args)
		}
	})
}

func TestMaintainWarnsIfItCannotProbe(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 3}, func(o operator) {
		permitted, _ := o.expectNoChange(exitOK, "maintain worker1 --action p --dry-run")
		o.denyPods()

		preview, _ := o.expectNoChange(exitOK, "maintain worker1 --action p --dry-run")
		out, said := o.expect(exitOK, "maintain worker1 --action p --confirm worker1")

		require.NotContains(t, permitted, "WARNING")
		require.Contains(t, preview, "WARNING")
		require.Regexp(t, `check-new-pods.*did not check`, out+said)
	})
}
