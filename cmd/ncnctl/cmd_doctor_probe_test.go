package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// denyPods simulates a missing RBAC permission to create pods.
func (o operator) denyPods() {
	err := lifecycle.Denied.Errorf(`pods is forbidden: User "ncnctl" cannot create resource "pods"`)
	o.failCalls(fakes.KubeCreatePod, err)
}

func TestDoctorPrintsTheGuidesCommandsThatEnableTheProbe(t *testing.T) {
	guide, err := os.ReadFile("../../docs/guides/nightly.md")
	require.NoError(t, err)
	onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 3}, func(o operator) {
		o.denyPods()

		stdout, _ := o.expectNoChange(exitOK, "doctor")

		for _, start := range []string{"kubectl apply -f deploy/clusterrole", "kubectl -n lifecycle-probe "} {
			_, rest, isInGuide := strings.Cut(string(guide), start)
			require.True(o.t, isInGuide)
			args, _, _ := strings.Cut(rest, "\n")
			require.Contains(o.t, stdout, start+args)
		}
	})
}

func TestDoctorSuggestsARoleBindingOnlyForAnRBACDenial(t *testing.T) {
	tests := map[string]struct{ denial, wantUser string }{
		"quota":            {denial: `pods "probe" is forbidden: exceeded quota: none, requested: pods=1`},
		"admission policy": {denial: `pods "probe" is forbidden: ValidatingAdmissionPolicy 'images' denied request`},
		"user with special characters": {
			denial:   `pods is forbidden: User "CORP\\ops team" cannot create resource "pods"`,
			wantUser: `'CORP\ops team'`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, sixNodes, func(o operator) {
				o.failCalls(fakes.KubeCreatePod, lifecycle.Denied.Errorf("%s", tt.denial))

				stdout, _ := o.expectNoChange(exitOK, "doctor")

				require.Contains(o.t, stdout, tt.denial)
				_, rest, _ := strings.Cut(stdout, "--user ")
				user, _, _ := strings.Cut(rest, "`")
				require.Equal(o.t, tt.wantUser, user)
			})
		})
	}
}

func TestMaintainIsRefusedIfItCannotProbe(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 3}, func(o operator) {
		permitted, _ := o.expectNoChange(exitOK, "maintain worker1 --action p --dry-run")
		o.denyPods()

		_, stderr := o.expectNoChange(exitRefused, "maintain worker1 --action p --confirm worker1")

		require.NotContains(o.t, permitted, "WARNING")
		require.Contains(o.t, stderr, "--waive new-pods")
		o.expect(exitOK, "maintain worker1 --action p --confirm worker1 --waive new-pods=untested")
	})
}
