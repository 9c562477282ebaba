package ncn_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/ncn"
)

// newRecordingHook returns a hook whose steps append their IDs to done.
func newRecordingHook(done *[]string, ids ...string) func(string) []lifecycle.Step {
	return func(host string) []lifecycle.Step {
		var steps []lifecycle.Step
		for _, id := range ids {
			steps = append(steps, lifecycle.Step{ID: id, Summary: id + " of " + host, Effect: lifecycle.Idempotent,
				Do: func(context.Context) error { *done = append(*done, id+" "+host); return nil }})
		}
		return steps
	}
}

func planStepIDs(p *lifecycle.Plan) []string {
	var list []string
	for _, s := range p.Steps {
		list = append(list, s.ID)
	}
	return list
}

// Hooks stand right before the drain and right after the key pods, in the order in which they were
// given, and a resumed run has them where they were.
func TestHooks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		site := w.Site()
		var done []string
		opts := []ncn.Option{
			ncn.Before("drain", newRecordingHook(&done, "b1", "b2")),
			ncn.After("key-pods", newRecordingHook(&done, "a1", "a2")),
			ncn.Before("drain", newRecordingHook(&done, "b3")), ncn.After("key-pods", newRecordingHook(&done, "a3")),
			ncn.After("key-pods", nil),
		}
		p, err := site.Host("ncn-w001").Plan(t.Context(), ncn.OpRebuild,
			append(opts, ncn.Worker, ncn.DocsPackage(writeDocsPackage(t)))...)
		require.NoError(t, err)
		all := planStepIDs(p)
		drain, pods := slices.Index(all, "drain"), slices.Index(all, "key-pods")
		require.Equal(t, []string{"configuration", "bmc-check", "b1", "b2", "b3"}, all[drain-5:drain])
		require.Equal(t, []string{"a1", "a2", "a3", "docs", "validate", "wait-healthy", "finish"}, all[pods+1:])

		stop := make(chan struct{})
		err = lifecycle.Run(t.Context(), p, lifecycle.WithJournal(w.Journal()), lifecycle.WithStop(stop),
			lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == "b2" {
					close(stop)
				}
			}))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))

		err = lifecycle.Resume(t.Context(), p.ID, ncn.Planner(site), lifecycle.WithJournal(w.Journal()))
		require.ErrorIs(t, err, lifecycle.Conflict, "without the hooks it is another plan")
		require.ErrorContains(t, err, "b1")

		require.NoError(t, lifecycle.Resume(t.Context(), p.ID, ncn.Planner(site, opts...),
			lifecycle.WithJournal(w.Journal())))
		require.Equal(t, []string{
			"b1 ncn-w001", "b2 ncn-w001", "b3 ncn-w001", "a1 ncn-w001", "a2 ncn-w001", "a3 ncn-w001",
		}, done)
	})
}

// A hook that fails before the drain leaves the node as it was; a plan without the place refuses
// it.
func TestHookThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		broken := ncn.Before("drain", func(string) []lifecycle.Step {
			return []lifecycle.Step{
				{
					ID: "jobs", Effect: lifecycle.Read, Do: func(context.Context) error {
						return errors.New("a job runs")
					},
				},
			}
		})
		before := w.Machine("ncn-w001").BootID()
		p, err := w.Site().Host("ncn-w001").Plan(t.Context(), ncn.OpRebuild, ncn.Worker, broken)
		require.NoError(t, err)
		require.ErrorContains(t, lifecycle.Run(t.Context(), p, lifecycle.WithJournal(w.Journal())), "a job runs")
		require.Equal(t, before, w.Machine("ncn-w001").BootID())
		require.Zero(t, countCalls(w, fakes.KubeEvict, ""))
		err = ncn.Disarm(t.Context(), w.Site().Host("ncn-w001"), broken)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, `ncn.disarm has no step "drain"`)
	})
}

// A partition of the system's disk that is somebody else's refuses the rebuild: the armed boot
// would erase it.
func TestForeignPartitionOfASystemDisk(t *testing.T) {
	w := fakes.NewCluster(t, fakes.Layout{Workers: 2})
	w.Machine("ncn-w001").ChangeDisks(func(d []*blockdev.Device) []*blockdev.Device {
		d[0].Children = append(d[0].Children, &blockdev.Device{
			Name: "/dev/sda9", Type: "part", Size: 1 << 38, Signature: "ceph_bluestore",
		})
		return d
	})
	_, err := w.Site().Host("ncn-w001").Plan(t.Context(), ncn.OpRebuild, ncn.Worker)
	require.ErrorIs(t, err, lifecycle.Precondition)
	require.ErrorContains(t, err, "ceph_bluestore")
}

// A rebuild that failed between the erasing and the power-off was disarmed: its retry does not take
// the node down.
func TestRetryOfADisarmedRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		site := w.Site()
		p, err := site.Host("ncn-w001").Plan(t.Context(), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		w.Fail(fakes.PowerSetBoot.On("ncn-w001").After(triedOverrides), lifecycle.Denied)
		require.Error(t, site.Run(t.Context(), p))
		boot := w.Machine("ncn-w001").BootID()
		err = lifecycle.Retry(t.Context(), p.ID, ncn.Planner(site), lifecycle.WithJournal(w.Journal()))
		require.ErrorContains(t, err, "erased and disarmed")
		require.Equal(t, boot, w.Machine("ncn-w001").BootID())
	})
}
