package job_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

func TestLocateAbbreviatedID(t *testing.T) {
	const (
		first, second = "20261231t192507-576af52b", "20261231t201500-0badcafe"
		uuid          = "3f2b8c1e-9d4a-4e6f-8a7b-1c2d3e4f5a6b"
	)
	ctx := t.Context()
	client := newTestSite().startClient(t)
	hostByJob := map[string]string{
		first: "w1", second: "w2", uuid: "w3", "worker100-ticket": "w4", "20261231t19": "w5", "other": "0badcafe",
	}
	for id, host := range hostByJob {
		client.mustSubmit(t, newFlashSpec(host), job.WithID(id))
	}

	tests := map[string]string{
		"20261231t192": first,
		"576af52b":     first,
		"20261231t2":   second,
		"3f2b8c1e":     uuid,
		"20261231t19":  "20261231t19", // a full ID wins over an abbreviation
		"0badcafe":     "other",       // and so does a host name
	}

	for name, want := range tests {
		t.Run("finds "+name, func(t *testing.T) {
			id, _, err := client.Locate(ctx, name)

			require.NoError(t, err)
			require.Equal(t, want, id)
		})
	}

	for _, name := range []string{"", "3", "3f2b8c1", "576a", "worker100", "20261230"} {
		t.Run("does not find "+name, func(t *testing.T) {
			_, _, err := client.Locate(ctx, name)
			require.ErrorIs(t, err, lifecycle.NotFound)
		})
	}

	t.Run("ambiguous", func(t *testing.T) {
		_, _, err := client.Locate(ctx, "20261231t")

		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, first)
		require.ErrorContains(t, err, second)
	})
}

func TestListAndLocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		client := newTestSite().startClient(t)
		require.NoError(t, client.Run(ctx, newFlashSpec("w1", "w2"), job.WithID("a"),
			job.WithLabels(map[string]string{"k": "v"})))
		require.NoError(t, client.Run(ctx, newFlashSpec("w2", "w3"), job.WithID("b")))
		client.mustSubmit(t, newFlashSpec("w3", "w4"), job.WithID("c"))

		filterByResult := map[string]job.Filter{
			"c b a": {},
			"c b":   {Limit: 2},
			"c":     {Open: true},
			"b a":   {Host: "w2"},
			"b":     {Host: "w2", Limit: 1},
			"a":     {Labels: map[string]string{"k": "v"}, Limit: 1},
			"":      {Kind: "other"},
		}
		for want, filter := range filterByResult {
			all, err := client.List(ctx, filter)
			require.NoError(t, err)
			var ids []string
			for _, s := range all {
				ids = append(ids, s.ID)
			}
			require.Equal(t, want, strings.Join(ids, " "), "%+v", filter)
		}

		jobAndHostByName := map[string]string{
			"a": "a ", "a-w2": "a w2", "w1": "a w1", "w2": "b w2", "w3": "c w3", "w4": "c w4",
		}
		for name, want := range jobAndHostByName {
			id, host, err := client.Locate(ctx, name)
			require.NoError(t, err)
			require.Equal(t, want, id+" "+host)
		}

		for _, name := range []string{"w5", "", "../x"} {
			_, _, err := client.Locate(ctx, name)
			require.ErrorIs(t, err, lifecycle.NotFound)
		}
	})
}

func TestLocatePrefersTheNewestJobEvenWithoutARunOnTheHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		client := newTestSite().startClient(t)
		require.NoError(t, client.Run(ctx, newFlashSpec("w1"), job.WithID("a")))
		client.mustSubmit(t, newFlashSpec("w1", "w2"), job.WithID("b"))
		require.NoError(t, client.Cancel(ctx, "b", "wrong rack"))
		require.ErrorIs(t, client.Execute(ctx, "b"), lifecycle.Canceled)
		require.NoError(t, client.Run(ctx, newFlashSpec("w3"), job.WithID("c")))

		for _, host := range []string{"w1", "w2"} {
			id, _, err := client.Locate(ctx, host)
			require.NoError(t, err)
			require.Equal(t, "b", id)
		}
	})
}
