package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// account is a client with the given results of RBAC and admission control.
type account struct {
	kube.API
	getDeployment, updatePod, changeImage, createPod error
}

func (a account) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Resource == "deployments" && a.getDeployment != nil {
		return nil, a.getDeployment
	}
	return a.API.Objects(ctx, q)
}

func (a account) DryRun() kube.DryRunner { return accountDryRunner{a.API.DryRun(), a} }

type accountDryRunner struct {
	kube.DryRunner
	account account
}

func (d accountDryRunner) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	switch {
	case d.account.updatePod != nil:
		return d.account.updatePod
	case d.account.changeImage != nil && bytes.Contains(manifest, []byte(`-other"`)):
		return d.account.changeImage
	}
	return d.DryRunner.UpdateObject(ctx, q, manifest)
}

func (d accountDryRunner) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if d.account.createPod != nil && q.Namespace == "kube-system" {
		return d.account.createPod
	}
	return d.DryRunner.CreateObject(ctx, q, manifest)
}

func TestDoctorTestsThePermissionsOfStartFirst(t *testing.T) {
	rbac := lifecycle.Denied.Errorf("forbidden")
	policy := lifecycle.Invalid.Errorf("ValidatingAdmissionPolicy denied request")
	noDryRun := lifecycle.Invalid.Errorf("%w", errors.ErrUnsupported)
	tests := map[string]struct {
		account account
		code    int
		want    string
	}{
		"the role and the policy": {account{changeImage: policy, createPod: rbac}, exitOK, `start first[ -]+good`},
		"an administrator":        {account{}, exitOK, `start first[ -]+good`},
		"no policy":               {account{createPod: rbac}, exitFailed, `changing a pod's image.*start-first.yaml`},
		"no update of pods":       {account{updatePod: rbac}, exitFailed, `forbidden.*start-first.yaml`},
		"no get of Deployments":   {account{getDeployment: rbac}, exitFailed, `forbidden.*start-first.yaml`},
		"a policy against all":    {account{updatePod: policy}, exitFailed, `lending pod`},
		"a webhook without dry runs": {
			account{changeImage: noDryRun, createPod: rbac}, exitOK, `start first[ -]+warning`,
		},
		"a failure that is no denial": {
			account{changeImage: lifecycle.Internal.Errorf("broken")}, exitFailed, `start first[ -]+FAILED`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 2}, func(o operator) {
				o.Kubernetes().AddWorkload(
					memkube.Workload{Kind: "Deployment", Namespace: "a", Name: "web", Replicas: 1},
				)
				tt.account.API = o.site.Kube
				o.site.Kube = tt.account
				o.site.Drain.StartFirst = lifecycle.Duration(5 * time.Minute)

				stdout, _ := o.expectNoChange(tt.code, "doctor")

				require.Regexp(o.t, tt.want, stdout)
			})
		})
	}
}

func TestNodesAndDoctorSuggestACommandThatSettlesALentPod(t *testing.T) {
	tests := map[string]struct {
		afterKill func(operator)
		want      string
	}{
		"still cordoned": {func(operator) {}, "cancel move.worker1"},
		"uncordoned":     {func(o operator) { o.Kubernetes().Uncordon("worker1") }, "cancel move.worker1"},
		"uncordoned, and the journal is lost": {
			func(o operator) {
				o.Kubernetes().Uncordon("worker1")
				o.site.Journal = journal.NewMemory()
				time.Sleep(5 * time.Minute)
			},
			"uncordon worker1",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}, func(o operator) {
				rig.StartMove(o.t, o.Cluster, o.site, ncn.OpReboot, "worker1")()
				tt.afterKill(o)

				for _, command := range []string{"nodes", "doctor"} {
					_, stdout, _ := o.run(command)
					require.Contains(o.t, stdout, "extra pod shop/worker1-", command)
					require.Regexp(o.t, `(?s)extra pod.*ncnctl `+regexp.QuoteMeta(tt.want), stdout, command)
				}
				o.expectConfirmed(exitOK, tt.want)

				require.False(o.t, rig.HasLentPod(o.Cluster))
				stdout, _ := o.expect(exitOK, "nodes")
				require.NotContains(o.t, stdout, "extra pod")
			})
		})
	}
}
