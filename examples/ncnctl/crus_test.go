package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
)

func TestStoppedComputeUpgradeSaysHowToReturnDrainedNodes(t *testing.T) {
	hosts := []job.HostStatus{{Name: "cn1", State: job.HostRunning}}
	next := new(app).suggestCommandsForJob(t.Context(),
		job.Status{ID: "j", Kind: crus.JobKind, State: lifecycle.StateOpen, Hosts: hosts})
	require.Contains(t, strings.Join(next, "\n"), "ncnctl cancel j --reason")
}
