package services_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/services"
)

func TestConfigured(t *testing.T) {
	type answer struct {
		ok   bool
		kind lifecycle.Kind
		says string
	}
	fine := answer{ok: true}
	failed := answer{
		kind: lifecycle.Precondition,
		says: "configuration site failed after 3 attempts; see cray cfs components describe x1",
	}
	notYet := answer{says: "not enabled"}
	for name, tt := range map[string]struct {
		is            services.Component
		err           error
		before, after answer
	}{
		"configured": {
			is:     services.Component{Status: services.FullyConfigured, Enabled: true, Desired: "site"},
			before: fine, after: fine,
		},
		"pending": {
			is:     services.Component{Status: services.Configuring, Enabled: true, Desired: "site"},
			before: answer{says: "site is pending"}, after: answer{says: "site is pending"},
		},
		"failed": {
			is:     services.Component{Status: services.FailedConfig, Enabled: true, Desired: "site", Errors: 3},
			before: failed, after: failed,
		},
		"failed, disabled": {
			is: services.Component{Status: services.FailedConfig, Desired: "site", Errors: 3}, before: failed,
			after: notYet,
		},
		"nothing wanted": {
			is: services.Component{Status: services.Unconfigured, Enabled: true}, before: fine, after: fine,
		},
		"no layers": {
			is: services.Component{Status: services.Unconfigured, Enabled: true, Desired: "site"}, before: fine,
			after: answer{says: "site is unconfigured"},
		},
		"disabled": {
			is: services.Component{Status: services.FullyConfigured, Desired: "site"}, before: fine, after: notYet,
		},
		"pending, disabled": {
			is: services.Component{Status: services.Configuring, Desired: "site"}, before: fine, after: notYet,
		},
		"not known": {err: lifecycle.NotFound, before: fine, after: fine},
		"down": {
			err: lifecycle.OpErrorf(lifecycle.Unavailable, "toy", "down"), before: answer{kind: lifecycle.Unavailable},
			after: answer{kind: lifecycle.Unavailable},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := &workerSite{component: func() (services.Component, error) { return tt.is, tt.err }}
			check := func(want answer, ok bool, why string, err error) {
				t.Helper()
				require.Equal(t, want.ok, ok, why)
				if want.kind == "" {
					require.NoError(t, err)
					require.Contains(t, why, want.says)
					return
				}
				require.ErrorIs(t, err, want.kind)
				require.ErrorContains(t, err, want.says)
			}
			ok, why, err := services.CheckCFSIdle(t.Context(), s, "x1")
			check(tt.before, ok, why, err)
			ok, why, err = services.ReconfiguredNow(t.Context(), s, "x1")
			check(tt.after, ok, why, err)
		})
	}
}

func TestConfiguredRefused(t *testing.T) {
	for _, err := range []error{
		services.WaitUntilCFSIdle(t.Context(), nil, "x1"), services.WaitUntilCFSIdle(t.Context(), &workerSite{}, ""),
		services.WaitUntilReconfigured(t.Context(), nil, "x1"),
		services.WaitUntilReconfigured(t.Context(), &workerSite{}, ""),
	} {
		require.ErrorIs(t, err, lifecycle.Invalid)
	}
	_, _, err := services.CheckCFSIdle(t.Context(), nil, "x1")
	require.ErrorIs(t, err, lifecycle.Invalid)
}

// Right after a boot the service shows what it knew before, then clears it, then configures the
// node.
func TestReconfiguredWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		s := &workerSite{component: func() (services.Component, error) {
			c := services.Component{Status: services.FullyConfigured, Enabled: true, Desired: "site"}
			if at := time.Since(start); at >= 40*time.Second && at < 4*time.Minute {
				c.Status = services.Configuring
			}
			return c, nil
		}}
		require.NoError(t, services.WaitUntilReconfigured(t.Context(), s, "x1"))
		require.Equal(t, 5*time.Minute, time.Since(start), "believed what the service knew before the boot")

		s.component = func() (services.Component, error) {
			return services.Component{Status: services.FullyConfigured, Desired: "site"}, nil
		}
		err := services.WaitUntilReconfigured(t.Context(), s, "x1", services.WithTimeout(2*time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "not enabled")
	})
}

func TestConfiguredWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		now := func() services.Component {
			if time.Since(start) < time.Minute {
				return services.Component{Status: services.Configuring, Enabled: true, Desired: "site"}
			}
			return services.Component{Status: services.FullyConfigured, Enabled: true, Desired: "site"}
		}
		s := &workerSite{component: func() (services.Component, error) { return now(), nil }}
		require.NoError(t, services.WaitUntilCFSIdle(t.Context(), s, "x1"))
		require.Equal(t, time.Minute, time.Since(start))

		now = func() services.Component {
			return services.Component{Status: services.Configuring, Enabled: true, Desired: "site"}
		}
		err := services.WaitUntilCFSIdle(t.Context(), s, "x1")
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "site is pending")
	})
}
