package services_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/services"
)

func TestReadProjections(t *testing.T) {
	for name, tt := range map[string]struct {
		list []services.Projector
		had  bool
	}{
		"one":        {[]services.Projector{{Node: "ncn-w001", Pod: "p", State: "running"}}, true},
		"not yet":    {[]services.Projector{{Node: "ncn-w001", Pod: "p", State: "pending"}}, true},
		"none":       {nil, false},
		"no pod":     {[]services.Projector{{Node: "ncn-w001"}}, false},
		"NA":         {[]services.Projector{{Node: "ncn-w001", Pod: "NA"}}, false},
		"other node": {[]services.Projector{{Node: "ncn-w0012", Pod: "p", State: "running"}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := services.ReadProjections(t.Context(), &workerSite{projectors: tt.list}, "ncn-w001")
			require.NoError(t, err)
			require.Equal(t, services.Projections{Node: "ncn-w001", WasProjector: tt.had}, got)
		})
	}
	got, err := services.ReadProjections(t.Context(), &workerSite{noProjection: true}, "ncn-w001")
	require.NoError(t, err)
	require.Equal(t, services.Projections{Node: "ncn-w001"}, got)

	_, err = services.ReadProjections(t.Context(), &workerSite{}, "")
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, err = services.ReadProjections(t.Context(), nil, "ncn-w001")
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestProjected(t *testing.T) {
	had := services.Projections{Node: "ncn-w001", WasProjector: true}
	for name, tt := range map[string]struct {
		list []services.Projector
		says string
	}{
		"running":   {[]services.Projector{{Node: "ncn-w001", Pod: "p", State: "Running"}}, ""},
		"pending":   {[]services.Projector{{Node: "ncn-w001", Pod: "p", State: "pending"}}, `projector p is "pending"`},
		"none":      {nil, "no projector on ncn-w001"},
		"elsewhere": {[]services.Projector{{Node: "ncn-w002", Pod: "p", State: "running"}}, "no projector on ncn-w001"},
		"NA": {
			[]services.Projector{{Node: "ncn-w001", Pod: "NA", State: "running"}}, "no projector on ncn-w001",
		},
	} {
		t.Run(name, func(t *testing.T) {
			ok, why, err := services.CheckProjected(t.Context(), &workerSite{projectors: tt.list}, had)
			require.NoError(t, err)
			require.Equal(t, tt.says == "", ok, why)
			require.Contains(t, why, tt.says)
		})
	}
	ok, _, err := services.CheckProjected(t.Context(), nil, services.Projections{Node: "ncn-w001"})
	require.NoError(t, err)
	require.True(t, ok)
	_, _, err = services.CheckProjected(t.Context(), nil, had)
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, _, err = services.CheckProjected(t.Context(), &workerSite{noProjection: true}, had)
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// flakyProjection answers a request with the errors, in turn.
type flakyProjection struct {
	*workerSite
	errs  []error
	calls int
	lost  bool // the effect of a failed request happened
}

func (f *flakyProjection) Project(ctx context.Context, node string) error {
	f.calls++
	if len(f.errs) == 0 {
		return f.workerSite.Project(ctx, node)
	}
	err := f.errs[0]
	f.errs = f.errs[1:]
	if f.lost {
		_ = f.workerSite.Project(ctx, node)
	}
	return err
}

// I9: a request whose answer was lost is looked at, and not sent again; one that did not arrive is.
func TestRestoreProjectorAfterLostResponse(t *testing.T) {
	had := services.Projections{Node: "ncn-w001", WasProjector: true}
	for name, tt := range map[string]struct {
		f     flakyProjection
		calls int
		kind  lifecycle.Kind
	}{
		"answer lost":  {flakyProjection{errs: []error{lifecycle.Unknown}, lost: true}, 1, ""},
		"request lost": {flakyProjection{errs: []error{lifecycle.Unknown}}, 1, lifecycle.Timeout},
		"down":         {flakyProjection{errs: []error{lifecycle.Unavailable, lifecycle.Unavailable}}, 3, ""},
		"refused":      {flakyProjection{errs: []error{lifecycle.Denied}}, 1, lifecycle.Denied},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tt.f.workerSite = &workerSite{}
				err := services.RestoreProjector(t.Context(), &tt.f, had)
				require.Equal(t, tt.calls, tt.f.calls)
				if tt.kind == "" {
					require.NoError(t, err)
					return
				}
				require.ErrorIs(t, err, tt.kind)
			})
		})
	}
}

func TestRestoreProjectorWithoutProjection(t *testing.T) {
	s := &workerSite{}
	require.NoError(t, services.RestoreProjector(t.Context(), s, services.Projections{Node: "ncn-w001"}))
	require.NoError(t, services.RestoreProjector(t.Context(), nil, services.Projections{}))
	require.ErrorIs(t, services.RestoreProjector(t.Context(), nil,
		services.Projections{Node: "ncn-w001", WasProjector: true}), lifecycle.Invalid)
	require.Empty(t, s.asked)
}

// A projector that starts slowly is waited for, and not asked for again.
func TestRestoreProjectorSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &workerSite{projectors: []services.Projector{{Node: "ncn-w001", Pod: "p", State: "pending"}}}
		s.scheduleChange(2*time.Minute, func() { s.projectors[0].State = "running" })
		start := time.Now()
		require.NoError(t, services.RestoreProjector(t.Context(), s,
			services.Projections{Node: "ncn-w001", WasProjector: true}))
		require.GreaterOrEqual(t, time.Since(start), 2*time.Minute)
		require.Empty(t, s.asked)
	})
}
