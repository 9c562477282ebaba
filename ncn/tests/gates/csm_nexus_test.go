package gates_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// failPullsOn makes every pull on the nodes fail with the given kinds.
func failPullsOn(cluster *fakes.Cluster, kinds map[string]lifecycle.Kind) {
	cluster.OnCall(func(c fakes.Call) error {
		if kind, ok := kinds[c.Host]; ok && c.Name == "csm.pull-image" {
			return kind.Errorf("injected failure")
		}
		return nil
	}, nil)
}

// pinWrongHostKey makes the controller refuse the node's host key, and returns the repair.
func pinWrongHostKey(f *rig.Fixture, name string) (repair func()) {
	node, err := f.Site.Inventory.Node(f.T.Context(), name)
	require.NoError(f.T, err)
	pinKeyOf := func(owner string) {
		keys := []string{f.Machine(owner).PublicHostKey()}
		require.NoError(f.T, f.Exec().SetHostKeys(f.T.Context(), node, keys))
	}
	pinKeyOf("ncn-m001")
	return func() { pinKeyOf(name) }
}

func TestNexusImagesFailAtOnceOnARefusedHostKey(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		pinWrongHostKey(f, "ncn-w003")
		began := time.Now()

		err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w001"), ncn.Worker)

		require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), err)
		require.ErrorContains(t, err, "the host key of ncn-w003")
		require.NotContains(t, err.Error(), "try crictl")
		require.Less(t, time.Since(began), time.Minute)
	})
}

func TestNexusImagesFailAtOnceOnARefusedLoginDuringAnOutage(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		failPullsOn(f.Cluster, map[string]lifecycle.Kind{
			"ncn-w002": lifecycle.Unavailable, "ncn-w003": lifecycle.Unauthenticated,
		})
		began := time.Now()

		err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w001"), ncn.Worker)

		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), err)
		require.ErrorContains(t, err, "ncn-w003")
		require.Less(t, time.Since(began), time.Minute)
	})
}

// A rebuilt worker may be ready in Kubernetes before its run has stored the new host key.
func TestNexusImagesWaitForTheHostKeyOfAWorkerWithAnOpenRun(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		rig.StopOpAfter(t, "wait-capacity", ncn.Reboot, f.Site.Host("ncn-w003"))

		repair := pinWrongHostKey(f, "ncn-w003")
		repaired := time.Now().Add(10 * time.Minute)
		f.OnCall(func(c fakes.Call) error {
			if c.Name == "csm.pull-image" && time.Now().After(repaired) {
				repair()
			}
			return nil
		}, nil)

		require.NoError(t, ncn.Rebuild(t.Context(), f.Site.Host("ncn-w001"), ncn.Worker))
	})
}

func TestNexusImagesWaitNamesTheFailureAndCanBeStopped(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		failPullsOn(f.Cluster, map[string]lifecycle.Kind{"ncn-w003": lifecycle.Unavailable})
		began := time.Now()
		stop := make(chan struct{})
		time.AfterFunc(10*time.Minute, func() { close(stop) })
		var lastWait string
		jobs := f.Jobs().With(lifecycle.WithStop(stop), lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait && e.Step != "" {
				lastWait = e.Detail
			}
		}))

		err := jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker})

		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), err)
		require.Less(t, time.Since(began), 12*time.Minute)
		require.Regexp(t, `^[^\n]*ncn-w003: cannot pull [^\n]*injected failure[^\n]*$`, lastWait)
	})
}
