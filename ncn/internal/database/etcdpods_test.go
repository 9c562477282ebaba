package database_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
)

func TestEtcdPods(t *testing.T) {
	two, five := 2, 5
	tests := map[string]struct {
		change     func(*stubKube)
		wantReason string // empty if healthy
	}{
		"complete":     {func(*stubKube) {}, ""},
		"none at all":  {func(s *stubKube) { s.pods = nil; clear(s.objects) }, ""},
		"no such kind": {func(s *stubKube) { clear(s.objects) }, ""},
		"five members": {func(s *stubKube) { s.addEtcdCluster("cray-hbtd-etcd", &five) }, ""},
		"a cluster of any name": {
			func(s *stubKube) { s.addEtcdCluster("mine", &two); s.findPod("mine-0").Labels = nil },
			"EtcdCluster mine has 1 of 2",
		},
		"pending": {
			func(s *stubKube) { s.findPod("cray-bos-etcd-0").Phase = kube.Pending },
			"cray-bos-etcd-0 on ncn-w001 is Pending",
		},
		"not ready": {
			func(s *stubKube) { s.findPod("cray-bos-etcd-0").Conditions = readyCondition("False") },
			"cray-bos-etcd-0 on ncn-w001 is not ready",
		},
		"terminating": {
			func(s *stubKube) { s.findPod("cray-bos-etcd-0").Deleting = time.Unix(1, 0) }, "is being deleted",
		},
		"one finished": {
			func(s *stubKube) { s.findPod("cray-bos-etcd-0").Phase = kube.Failed },
			"cray-bos-etcd has 2 of 3 pods running",
		},
		"one too few": {func(s *stubKube) {
			s.addEtcdCluster("cray-hbtd-etcd", &five)
			s.findPod("cray-hbtd-etcd-4").Labels = nil
		}, "cray-hbtd-etcd has 4 of 5"},
		"all gone":  {func(s *stubKube) { s.pods = nil }, "cray-bos-etcd has 0 of 3"},
		"elsewhere": {func(s *stubKube) { s.findPod("cray-bos-etcd-0").Namespace = "other" }, "2 of 3"},
		"by annotation": {func(s *stubKube) {
			p := runningPod("services", "cray-bss-bitnami-etcd-0", "ncn-w003", nil)
			p.Annotations["kubectl.kubernetes.io/default-container"] = "etcd"
			p.Phase = kube.Pending
			s.pods = append(s.pods, p)
		}, "cray-bss-bitnami-etcd-0 on ncn-w003 is Pending"},
		"by label, in another namespace": {func(s *stubKube) {
			p := runningPod("other", "store", "ncn-w003", map[string]string{"app": "etcd"})
			p.Phase = kube.Pending
			s.pods = append(s.pods, p)
		}, "store on ncn-w003 is Pending"},
		"by annotation, in another namespace": {func(s *stubKube) {
			p := runningPod("other", "store-0", "ncn-w003",
				map[string]string{"statefulset.kubernetes.io/pod-name": "store-0"})
			p.Annotations["kubectl.kubernetes.io/default-container"] = "etcd"
			p.Phase = kube.Pending
			s.pods = append(s.pods, p)
		}, "store-0 on ncn-w003 is Pending"},
		"a finished job": {func(s *stubKube) {
			p := runningPod("services", "etcd-defrag", "ncn-w003", map[string]string{"app": "etcd"})
			p.Phase = kube.Succeeded
			s.pods = append(s.pods, p)
		}, ""},
		"many faults are summarized": {func(s *stubKube) {
			s.addEtcdCluster("cray-hbtd-etcd", &five)
			for i := range s.pods {
				s.pods[i].Phase = kube.Pending
			}
		}, "and 5 more"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := newStubKube()
			tt.change(s)

			ok, why, err := database.CheckEtcdPods(t.Context(), s)

			require.NoError(t, err)
			if tt.wantReason == "" {
				require.True(t, ok, why)
				return
			}
			require.False(t, ok)
			require.Contains(t, why, tt.wantReason)
		})
	}
}

func TestEtcdPodsErrors(t *testing.T) {
	s := newStubKube()
	s.putObject("etcdclusters", "services", "cray-odd", nil, map[string]any{"spec": "x"})
	_, _, err := database.CheckEtcdPods(t.Context(), s)
	require.ErrorContains(t, err, "cannot decode EtcdCluster services/cray-odd")

	s.readErr = lifecycle.Denied.Errorf("no")
	_, _, err = database.CheckEtcdPods(t.Context(), s)
	require.ErrorIs(t, err, lifecycle.Denied)
}
