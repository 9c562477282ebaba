package crus_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// The node has the image, but neither its reason nor a journal shows that it failed its check.
func TestComputeNodeThatNeverPassedIsNotUpgraded(t *testing.T) {
	for _, order := range []crus.Order{crus.OrderAsFree, crus.OrderSteps} {
		for _, how := range []string{"resumed", "drained"} {
			t.Run(string(order)+"/"+how, func(t *testing.T) {
				runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
					healthy, sick := c.nodes[0], c.nodes[1]
					faults := map[string]error{sick: errors.New("a GPU is missing")}
					c.s.Order = order
					c.s.Image = func(_ context.Context, x string) (string, error) { return c.LastBootedImage(x), nil }
					c.s.Health = func(_ context.Context, x string) error { return faults[x] }
					run := func() error {
						time.Sleep(time.Hour)
						c.CreateGroup("failed")
						return crus.Run(t.Context(), c.s)
					}
					if how == "drained" {
						c.Drain(sick, "ticket 4711")
					}
					requireFailed(t, run(), sick)
					if how == "resumed" {
						require.NoError(t, c.s.WLM.Resume(t.Context(), []string{sick}))
					}
					requireFailed(t, run(), sick)
					require.Equal(t, []string{sick}, c.outOfServiceNodes())

					clear(faults)
					require.NoError(t, run())
					c.requireBoots(1, healthy)
					require.Equal(t, how == "drained", len(c.outOfServiceNodes()) == 1)
				})
			})
		}
	}
}

func TestUnhealthyNodesWithTheImageDoNotStopTheOthers(t *testing.T) {
	for _, order := range []crus.Order{crus.OrderAsFree, crus.OrderSteps} {
		runWithBMCs(t, 4, 1, func(t *testing.T, c *scenario) {
			c.s.Order, c.s.UpgradeTemplateID = order, "v2"
			c.s.Image = func(_ context.Context, x string) (string, error) {
				if x == c.nodes[0] || c.BootCount(x) > 0 {
					return "v2", nil
				}
				return "v1", nil
			}
			c.s.Health = func(ctx context.Context, x string) error {
				if x == c.nodes[0] {
					<-ctx.Done()
				}
				return ctx.Err()
			}
			for _, x := range c.nodes[1:] {
				c.RunJobs(x, time.Hour)
			}
			selection, err := previewSelection(t.Context(), c.s)
			require.NoError(t, err)
			require.Equal(t, []crus.Exception{
				{Node: c.nodes[0], Condition: crus.Unhealthy, Detail: context.DeadlineExceeded.Error()},
			}, selection.Exceptions)
			requireFailed(t, c.runSession(), c.nodes[0])
			c.requireBoots(1, c.nodes...)
		})
	}
}

func TestOneFailedCallRebootsNoCurrentNode(t *testing.T) {
	failOnce := func(next error) func() error {
		return func() (err error) {
			err, next = next, nil
			return err
		}
	}
	for _, fault := range []error{lifecycle.Unavailable, errors.New("the load is high")} {
		runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
			image, health := failOnce(fault), failOnce(fault)
			c.s.Order, c.s.UpgradeTemplateID = crus.OrderAsFree, "v2"
			c.s.Image = func(context.Context, string) (string, error) { return "v2", image() }
			c.s.Health = func(context.Context, string) error { return health() }
			require.NoError(t, crus.Run(t.Context(), c.s))
			c.requireBoots(0, c.nodes...)
		})
	}
}

func TestSessionBootsOnlyTheNodesOfItsPreview(t *testing.T) {
	runWithBMCs(t, 2, 1, func(t *testing.T, c *scenario) {
		c.s.Order, c.s.UpgradeTemplateID = crus.OrderAsFree, "v2"
		c.s.Image = func(context.Context, string) (string, error) { return "v2", nil }
		c.s.Health = func(_ context.Context, x string) error {
			if x == c.nodes[1] && c.BootCount(x) == 0 {
				return errors.New("no GPU")
			}
			return nil
		}
		for _, shown := range [][]string{{}, c.nodes[:1]} {
			c.s.ExpectedNodes = shown
			require.ErrorIs(t, crus.Run(t.Context(), c.s), lifecycle.Conflict)
			c.requireBoots(0, c.nodes...)
		}
		c.s.ExpectedNodes = c.nodes
		require.NoError(t, crus.Run(t.Context(), c.s))
		c.requireBoots(0, c.nodes[0])
		c.requireBoots(1, c.nodes[1])
	})
}
