package job_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

func TestLocateAbbreviatedID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			first, second = "20261231t192507-576af52b", "20261231t201500-0badcafe"
			uuid          = "3f2b8c1e-9d4a-4e6f-8a7b-1c2d3e4f5a6b"
		)
		p, ctx := newTestSite().startClient(t), t.Context()
		for id, host := range map[string]string{
			first: "w1", second: "w2", uuid: "w3", "worker100-ticket": "w4", "20261231t19": "w5", "other": "0badcafe",
		} {
			p.mustSubmit(t, newFlashSpec(host), job.WithID(id))
		}

		for name, want := range map[string]string{
			"20261231t192": first, "576af52b": first, "20261231t2": second, "3f2b8c1e": uuid,
			"20261231t19": "20261231t19", "0badcafe": "other",
		} {
			id, _, err := p.Locate(ctx, name)
			require.NoError(t, err, name)
			require.Equal(t, want, id, name)
		}
		for _, name := range []string{"", "3", "3f2b8c1", "576a", "worker100", "20261230"} {
			_, _, err := p.Locate(ctx, name)
			require.ErrorIs(t, err, lifecycle.NotFound, name)
		}

		_, _, err := p.Locate(ctx, "20261231t")
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, first)
		require.ErrorContains(t, err, second)
	})
}
