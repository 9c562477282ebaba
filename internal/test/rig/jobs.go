package rig

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// HostStates returns the state of each node of a job, by name.
func HostStates(t *testing.T, jobs *job.Service, id string) map[string]job.HostState {
	status, err := jobs.Get(t.Context(), id)
	require.NoError(t, err)

	states := map[string]job.HostState{}
	for _, h := range status.Hosts {
		states[h.Name] = h.State
	}
	return states
}

// ReadPreviewDetails previews a spec, and returns the details along with any error.
func ReadPreviewDetails(ctx context.Context, site *ncn.Site, spec ncn.Spec) (*ncn.PreviewDetails, error) {
	preview, err := NewJobService(site).Preview(ctx, spec)
	return ncn.PreviewDetailsOf(preview), err
}

// NewJobService returns a service that runs the site's jobs in the site's journal.
func NewJobService(site *ncn.Site) *job.Service {
	return job.New(site.Journal, ncn.Kind(site))
}

// RebuildSpec returns a spec that rebuilds the hosts, whatever their roles.
func RebuildSpec(hosts ...string) ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.AnyRole}
}

// RunRebootJob reboots the hosts in one job, up to width at a time.
func RunRebootJob(ctx context.Context, site *ncn.Site, width int, hosts ...string) error {
	return NewJobService(site).Run(ctx, ncn.Spec{
		Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: width},
	})
}
