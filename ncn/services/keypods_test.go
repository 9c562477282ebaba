package services_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

func TestKeyPods(t *testing.T) {
	for name, tt := range map[string]struct {
		spoil func(*workerSite)
		says  string
	}{
		"started": {func(*workerSite) {}, ""},
		"none":    {func(s *workerSite) { s.pods = nil }, ""},
		"pending": {
			func(s *workerSite) { s.findPod("metallb-speaker-x").Phase = kube.Pending },
			"metallb-system/metallb-speaker-x on ncn-w001 is Pending",
		},
		"failed": {
			func(s *workerSite) { s.findPod("cray-bos-etcd-0").Phase = kube.Failed },
			"cray-bos-etcd-0 on ncn-w001 is Failed",
		},
		"completed": {func(s *workerSite) { s.findPod("cray-bos-etcd-0").Phase = kube.Succeeded }, ""},
		"not ready": {
			func(s *workerSite) { s.findPod("cray-bos-etcd-0").Conditions = nil }, "the Ready condition is missing",
		},
		"elsewhere":  {func(s *workerSite) { s.findPod("cray-bos-etcd-1").Phase = kube.Pending }, ""},
		"other pods": {func(s *workerSite) { s.findPod("cray-sls-postgres-0").Phase = kube.Pending }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := newWorkerSite()
			tt.spoil(s)
			ok, why, err := services.CheckKeyPods(t.Context(), s, "ncn-w001")
			require.NoError(t, err)
			require.Equal(t, tt.says == "", ok, why)
			require.Contains(t, why, tt.says)
		})
	}
}

func TestKeyPodsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newWorkerSite()
		s.findPod("metallb-speaker-x").Phase = kube.Pending
		err := services.WaitForKeyPods(t.Context(), s, "ncn-w001", services.WithTimeout(time.Minute-time.Millisecond),
			services.WithPollInterval(time.Second))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "metallb-speaker-x")
		require.Equal(t, 60, s.looks) // at once, then each second

		s.scheduleChange(7*time.Second, func() { s.findPod("metallb-speaker-x").Phase = kube.Running })
		require.NoError(t, services.WaitForKeyPods(t.Context(), s, "ncn-w001"))
	})
}

func TestKeyPodsRefused(t *testing.T) {
	s, _ := newWorkerSite()
	_, _, err := services.CheckKeyPods(t.Context(), nil, "ncn-w001")
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, _, err = services.CheckKeyPods(t.Context(), s, "") // would be all nodes
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorIs(t, services.WaitForKeyPods(t.Context(), s, ""), lifecycle.Invalid)
	require.Zero(t, s.looks)
}
