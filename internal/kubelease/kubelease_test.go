package kubelease_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/kube"
)

const here = "ncn-w001"

func withFakeCluster(t *testing.T, test func(t *testing.T, w *fakes.Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, fakes.NewCluster(t, fakes.Layout{Workers: 3})) })
}

func TestLockSurvivesLostAnswersAndTime(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		ctx, api, first := t.Context(), w.Kube(), kubelease.Holder{Owner: "run-1", Node: here}
		w.Fail(fakes.KubeCreateObject.On(""), lifecycle.Unknown)
		_, err := kubelease.TryLock(ctx, api, "masters", first)
		require.ErrorIs(t, err, lifecycle.Unknown)

		w.LoseReply(fakes.KubeCreateObject.On(""))
		for _, asking := range []kubelease.Holder{first, {Owner: "run-2"}, first} {
			holder, err := kubelease.TryLock(ctx, api, "masters", asking)
			require.NoError(t, err)
			require.Equal(t, first, holder)
			time.Sleep(24 * time.Hour)
		}

		w.Fail(fakes.KubeDeleteObject.On(""), lifecycle.Denied)
		require.ErrorIs(t, kubelease.Unlock(ctx, api, "masters", first.Owner), lifecycle.Denied)
		w.LoseReply(fakes.KubeDeleteObject.On(""))
		require.NoError(t, kubelease.Unlock(ctx, api, "masters", first.Owner))
		require.NoError(t, kubelease.Unlock(ctx, api, "masters", first.Owner))
		require.Len(t, w.Calls(), 2)
	})
}

// deleteHookAPI calls before ahead of each deletion.
type deleteHookAPI struct {
	kube.API
	before func()
}

func (l deleteHookAPI) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	l.before()
	return l.API.DeleteObject(ctx, q, uid)
}

func TestLateUnlockKeepsTheNextHolder(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		ctx, api := t.Context(), w.Kube()
		lock := func(owner string) string {
			holder, err := kubelease.TryLock(ctx, api, "masters", kubelease.Holder{Owner: owner})
			require.NoError(t, err)
			return holder.Owner
		}
		lock("run-1")
		require.NoError(t, kubelease.Unlock(ctx, deleteHookAPI{api, func() {
			require.NoError(t, kubelease.Unlock(ctx, api, "masters", "run-1"))
			lock("run-2")
		}}, "masters", "run-1"))
		require.Equal(t, "run-2", lock("run-3"))
	})
}

func TestHeartbeatFollowsTheKubelet(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		age := func() time.Duration {
			beat, err := kubelease.LastHeartbeat(t.Context(), w.Kube(), here)
			require.NoError(t, err)
			return time.Since(beat)
		}
		time.Sleep(25 * time.Second)
		require.Equal(t, 5*time.Second, age())
		w.Kubernetes().StopKubelet(here)
		time.Sleep(30 * time.Second)
		require.Equal(t, 35*time.Second, age())
		fakeaccess.MachineOf(w.Machine(here)).ReportUp("boot-2", "", false)
		require.Equal(t, 35*time.Second, age())
		time.Sleep(time.Minute)
		require.Less(t, age(), 10*time.Second)

		w.Kubernetes().RemoveNode(here)
		_, err := kubelease.LastHeartbeat(t.Context(), w.Kube(), here)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}
