package rest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/restapi"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestJobsAreSearchedAndPaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newEmbeddedServer(t, fakes.Layout{Standalone: 1})
		reboot := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1"}}
		for _, id := range []string{"big-1", "small-1", "big-2", "big-deleted"} {
			require.NoError(t, srv.Jobs.Run(t.Context(), reboot, job.WithID(id)))
			time.Sleep(time.Minute) // jobs are ordered by time
		}
		require.NoError(t, srv.Jobs.Delete(t.Context(), "big-deleted", "test"))
		reboot.Policy = rollout.Policy{NotBefore: time.Now().Add(time.Hour)}
		_, err := srv.Jobs.Submit(t.Context(), reboot, job.WithID("big-3"))
		require.NoError(t, err)

		for query, want := range map[string][]string{
			"search=BIG":                  {"big-3", "big-2", "big-1"},
			"search=-1":                   {"small-1", "big-1"},
			"search=big&limit=2":          {"big-3", "big-2"},
			"search=big&after=big-2":      {"big-1"},
			"search=big&open=true":        {"big-3"},
			"search=big&state=done":       {"big-2", "big-1"},
			"search=host1":                nil, // the IDs of the nodes' runs are not searched
			"after=big-3&limit=2":         {"big-2", "small-1"},
			"after=big-1":                 nil,
			"after=big-3&state=failed":    nil,
			"name=small-1&search=ignored": {"small-1"},
		} {
			var ids []string
			for _, summary := range getJSON[restapi.JobSummaries](t, srv, "/jobs?"+query).Jobs {
				ids = append(ids, summary.ID)
			}
			assert.Equal(t, want, ids, query)
		}
		assert.Contains(t, string(srv.expect(t, 404, "GET /jobs?after=pruned", "")), "start at the first page")
	})
}
