package checks_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// kured reboots a node whenever it gets its own lock, without checking the other nodes.
func TestQuorumWithKuredInstalled(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.InstallKured()
		boot := f.Machine("master2").BootID()
		began := time.Now()

		err := f.Run(ncn.OpReboot, "master2")

		rig.RequireFailedCheck(t, err, "kured")
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host("master2")), lifecycle.Precondition)
		require.Less(t, time.Since(began), 5*time.Minute, "waiting does not help")
		require.Equal(t, boot, f.Machine("master2").BootID())
		require.False(t, f.IsCordoned("master2"))

		require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host("master2"), ncn.Waive("kured", "only on Sundays")))
		require.NotEqual(t, boot, f.Machine("master2").BootID())
	})
}

func TestKuredDoesNotPreventARepair(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
		rig.Subtest(t, string(op), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.InstallKured()
			f.Kubernetes().StopKubelet("worker2")
			time.Sleep(10 * time.Minute) // until the node is NotReady

			require.NoError(t, f.Run(op, "worker2"))
		})
	}
}

// daemonSetLister responds to the requests for all DaemonSets.
type daemonSetLister struct {
	kube.API
	manifest []byte
	err      error
}

func (l daemonSetLister) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q == (kube.ObjectQuery{Group: "apps", Version: "v1", Resource: "daemonsets"}) {
		return []kube.Object{{Meta: kube.Meta{Namespace: "ops", Name: "nightly"}, JSON: l.manifest}}, l.err
	}
	return l.API.Objects(ctx, q)
}

func TestKuredIsFoundUnderAnyName(t *testing.T) {
	const (
		kured    = `"image":"ghcr.io/kubereboot/kured:1.20.0"`
		observed = `"observedGeneration":2`
		running  = observed + `,"desiredNumberScheduled":3`
	)
	tests := map[string]struct {
		container, status string
		err               error
		passes            bool
	}{
		"by tag":           {container: kured, status: running},
		"by digest":        {container: `"image":"mirror:5000/kured@sha256:01"`, status: running},
		"by command":       {container: `"image":"rebooter","command":["/usr/bin/kured"]`, status: running},
		"with a stray pod": {container: kured, status: observed + `,"numberMisscheduled":1`},
		"with old status":  {container: kured, status: `"observedGeneration":1`},
		"not permitted":    {err: lifecycle.Denied},
		"unreadable":       {container: `"image":1`},
		"on no node":       {container: kured, status: observed, passes: true},
		"another program":  {container: `"image":"kured/kured-silencer:1"`, status: running, passes: true},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			manifest := fmt.Appendf(nil, `{"metadata":{"generation":2},
				"spec":{"template":{"spec":{"containers":[{%s}]}}},"status":{%s}}`, tt.container, tt.status)
			f.Site.Kube = daemonSetLister{API: f.Site.Kube, manifest: manifest, err: tt.err}

			err := ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host("worker1"))

			if tt.passes {
				require.NoError(t, err)
			} else {
				rig.RequireFailedCheck(t, err, "kured")
			}
		})
	}
}
