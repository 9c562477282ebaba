package rig

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func HostStates(t *testing.T, jobs *job.Service, id string) map[string]job.HostState {
	status, err := jobs.Get(t.Context(), id)
	require.NoError(t, err)
	states := map[string]job.HostState{}
	for _, h := range status.Hosts {
		states[h.Name] = h.State
	}
	return states
}

func ReadPreviewDetails(ctx context.Context, site *ncn.Site, spec ncn.Spec) (*ncn.PreviewDetails, error) {
	preview, err := NewJobService(site).Preview(ctx, spec)
	return ncn.PreviewDetailsOf(preview), err
}

func NewJobService(site *ncn.Site) *job.Service {
	return job.New(site.Journal, ncn.Kind(site))
}
