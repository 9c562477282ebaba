package main

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// A job of any kind has an exit code and a next command in every state but success.
func TestExitCodeAndAdviceOfAJob(t *testing.T) {
	for _, c := range []struct {
		state lifecycle.State
		hosts []job.HostState
		code  int
		next  string
	}{
		{lifecycle.StateDone, []job.HostState{job.HostDone, job.HostSkipped}, exitOK, ""},
		{lifecycle.StateDone, []job.HostState{job.HostDone, job.HostFailed}, exitPartial, "logs j-b"},
		{lifecycle.StateFailed, []job.HostState{job.HostRefused, job.HostWaiting}, exitRefused, "continue j"},
		{lifecycle.StateFailed, []job.HostState{job.HostRefused, job.HostFailed}, exitFailed, "continue j"},
		{lifecycle.StateFailed, []job.HostState{job.HostDone, job.HostRefused}, exitPartial, "continue j"},
		{lifecycle.StateFailed, []job.HostState{job.HostDone, job.HostNeedsHuman}, exitNeedsHuman, "logs j-b"},
		{lifecycle.StateFailed, []job.HostState{job.HostFailed, job.HostUnknown}, exitNeedsHuman, "logs j-b"},
		{lifecycle.StateFailed, []job.HostState{job.HostWaiting, job.HostWaiting}, exitFailed, "continue j"},
		{lifecycle.StateCanceled, []job.HostState{job.HostCanceled, job.HostWaiting}, exitFailed, "continue j"},
		{lifecycle.StateOpen, []job.HostState{job.HostRunning, job.HostWaiting}, exitFailed, "continue j"},
		{lifecycle.StateOpen, []job.HostState{job.HostDone, job.HostRunning}, exitPartial, "continue j"},
	} {
		status := job.Status{ID: "j", Kind: "firmware", Spec: []byte("{}"), State: c.state}
		for i, state := range c.hosts {
			h := job.HostStatus{Name: "ab"[i : i+1], Run: "j-" + "ab"[i:i+1], State: state}
			if state.IsFailure() {
				step := lifecycle.StepRecord{ID: "flash", Help: "check the console"}
				h.Steps = []lifecycle.StepStatus{{StepRecord: step, Outcome: lifecycle.OutcomeFailed}}
			}
			status.Hosts = append(status.Hosts, h)
		}
		var said syncBuffer
		a := newApp(globalFlags{}, nil, strings.NewReader(""), io.Discard, &said, noEnv)
		require.Equal(t, c.code, a.printErrorReturnExitCode(
			a.jobErrorWithAdvice(t.Context(), status, errors.New("stopped"))), c)
		if c.next == "" {
			require.Empty(t, said.String())
			continue
		}
		require.Contains(t, said.String(), "next: ncnctl "+c.next, c)
		require.Equal(t, min(1, len(listFailedHosts(status))),
			strings.Count(said.String(), "hint: flash: check the console"), c)
	}
}

// Without the finished storage node, the new upgrade would be refused for an unused image.
func TestAdviceToUpgradeAnewKeepsANodeForEachImage(t *testing.T) {
	status := job.Status{
		ID: "j", Kind: "ncn", State: lifecycle.StateFailed,
		Spec: []byte(`{"op": "upgrade", "hosts": ["ncn-s001", "ncn-w001", "ncn-w002"],
			"workerImage": {"path": "k8s", "version": "2"}, "storageImage": {"path": "ceph", "version": "3"}}`),
		Hosts: []job.HostStatus{
			{Name: "ncn-s001", State: job.HostDone},
			{Name: "ncn-w001", State: job.HostFailed, Attempts: 2},
			{Name: "ncn-w002", State: job.HostSkipped},
		},
	}
	require.Equal(t, "upgrade ncn-s001 ncn-w001 --worker-image k8s:2 --storage-image ceph:3",
		strings.Join(argsForRemainingHosts(status), " "))
}
