package apitest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func TestZeroDurationIsTheDefaultAndNegativeIsInvalid(t *testing.T) {
	const node = "ncn-w001"
	type call func(context.Context, *fakes.Cluster, time.Duration) error
	cordon := func(option func(time.Duration) kube.Option) call {
		return func(ctx context.Context, c *fakes.Cluster, d time.Duration) error {
			return kube.Cordon(ctx, c.Kube(), node, option(d))
		}
	}
	cycle := func(option func(time.Duration) power.Option) call {
		return func(ctx context.Context, c *fakes.Cluster, d time.Duration) error {
			return power.Cycle(fakes.AllowUnsafe(ctx), c.Power(), power.BMC{Host: c.Machine(node).BMC()}, option(d))
		}
	}
	withFixedPollInterval := func(d time.Duration) power.Option { return power.WithPollInterval(d, d) }

	tests := map[string]call{
		"kube.WithTimeout":            cordon(kube.WithTimeout),
		"kube.WithPollInterval":       cordon(kube.WithPollInterval),
		"kube.WithRecreateDelay":      cordon(kube.WithRecreateDelay),
		"power.WithTimeout":           cycle(power.WithTimeout),
		"power.WithRetryInterval":     cycle(power.WithRetryInterval),
		"power.WithSettleTime":        cycle(power.WithSettleTime),
		"power.WithSoftShutdownFirst": cycle(power.WithSoftShutdownFirst),
		"power.WithPollInterval":      cycle(withFixedPollInterval),
		"ncn.Site": func(ctx context.Context, c *fakes.Cluster, d time.Duration) error {
			site := c.Site()
			site.Timeouts.Boot = d
			return ncn.Reboot(ctx, site.Host(node))
		},
		"crus.Session": func(ctx context.Context, c *fakes.Cluster, d time.Duration) error {
			session := newSession(c)
			session.BootTimeout = d
			return crus.Run(ctx, session)
		},
		"job.Service": func(ctx context.Context, c *fakes.Cluster, d time.Duration) error {
			session := newSession(c)
			jobs := job.New(c.Journal(), crus.Kind(session))
			jobs.PollInterval = d
			return jobs.Run(ctx, session.Spec)
		},
	}
	for name, call := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				layout := fakes.Layout{Workers: 2, Compute: 1}
				withZero, withNegative := fakes.NewCluster(t, layout), fakes.NewCluster(t, layout)

				zeroErr := call(t.Context(), withZero, 0)
				negativeErr := call(t.Context(), withNegative, -time.Second)

				require.NoError(t, zeroErr)
				require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(negativeErr), negativeErr)
				require.Empty(t, withNegative.Calls())
			})
		})
	}
}
