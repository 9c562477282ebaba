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
	tests := map[string]struct {
		isDrainedBefore  bool // by an administrator, whose drain the session keeps
		isResumedAfter   bool
		wantOutOfService int
	}{
		"resumed": {isResumedAfter: true, wantOutOfService: 0},
		"drained": {isDrainedBefore: true, wantOutOfService: 1},
	}

	for _, order := range []crus.Order{crus.OrderAsFree, crus.OrderSteps} {
		for name, tt := range tests {
			t.Run(string(order)+"/"+name, func(t *testing.T) {
				runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
					healthy, sick := sc.nodes[0], sc.nodes[1]
					faults := map[string]error{sick: errors.New("a GPU is missing")}
					sc.session.Order = order
					sc.session.Image = func(_ context.Context, node string) (string, error) { return sc.LastBootedImage(node), nil }
					sc.session.Health = func(_ context.Context, node string) error { return faults[node] }
					run := func() error {
						time.Sleep(time.Hour)    // until Slurm has settled
						sc.CreateGroup("failed") // a session needs an empty group
						return crus.Run(t.Context(), sc.session)
					}

					if tt.isDrainedBefore {
						sc.Drain(sick, "ticket 4711")
					}
					requireFailed(t, run(), sick)

					if tt.isResumedAfter {
						require.NoError(t, sc.session.WLM.Resume(t.Context(), []string{sick}))
					}
					requireFailed(t, run(), sick)
					require.Equal(t, []string{sick}, sc.outOfServiceNodes())

					clear(faults)
					require.NoError(t, run())
					sc.requireBoots(1, healthy)
					require.Len(t, sc.outOfServiceNodes(), tt.wantOutOfService)
				})
			})
		}
	}
}

func TestUnhealthyNodesWithTheImageDoNotStopTheOthers(t *testing.T) {
	for _, order := range []crus.Order{crus.OrderAsFree, crus.OrderSteps} {
		t.Run(string(order), func(t *testing.T) {
			runWithBMCs(t, size{nodes: 4, step: 1}, func(t *testing.T, sc *scenario) {
				sc.session.Order = order
				sc.session.UpgradeTemplateID = "v2"
				sc.session.Image = func(_ context.Context, node string) (string, error) {
					if node == sc.nodes[0] || sc.BootCount(node) > 0 {
						return "v2", nil
					}
					return "v1", nil
				}
				sc.session.Health = func(ctx context.Context, node string) error {
					if node == sc.nodes[0] {
						<-ctx.Done()
					}
					return ctx.Err()
				}
				for _, node := range sc.nodes[1:] {
					sc.RunJobs(node, time.Hour)
				}

				selection, err := previewSelection(t.Context(), sc.session)
				require.NoError(t, err)
				require.Equal(t, []crus.Exception{
					{Node: sc.nodes[0], Condition: crus.Unhealthy, Detail: context.DeadlineExceeded.Error()},
				}, selection.Exceptions)

				requireFailed(t, sc.runSession(), sc.nodes[0])
				sc.requireBoots(1, sc.nodes...)
			})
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
		t.Run(fault.Error(), func(t *testing.T) {
			runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
				image, health := failOnce(fault), failOnce(fault)
				sc.session.Order = crus.OrderAsFree
				sc.session.UpgradeTemplateID = "v2"
				sc.session.Image = func(context.Context, string) (string, error) { return "v2", image() }
				sc.session.Health = func(context.Context, string) error { return health() }

				require.NoError(t, crus.Run(t.Context(), sc.session))

				sc.requireBoots(0, sc.nodes...)
			})
		})
	}
}

func TestSessionBootsOnlyTheNodesOfItsPreview(t *testing.T) {
	runWithBMCs(t, size{nodes: 2, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.Order = crus.OrderAsFree
		sc.session.UpgradeTemplateID = "v2"
		sc.session.Image = func(context.Context, string) (string, error) { return "v2", nil }
		sc.session.Health = func(_ context.Context, node string) error {
			if node == sc.nodes[1] && sc.BootCount(node) == 0 {
				return errors.New("no GPU")
			}
			return nil
		}

		for _, shown := range [][]string{{}, sc.nodes[:1]} {
			sc.session.ExpectedNodes = shown
			require.ErrorIs(t, crus.Run(t.Context(), sc.session), lifecycle.Conflict)
			sc.requireBoots(0, sc.nodes...)
		}

		sc.session.ExpectedNodes = sc.nodes
		require.NoError(t, crus.Run(t.Context(), sc.session))
		sc.requireBoots(0, sc.nodes[0])
		sc.requireBoots(1, sc.nodes[1])
	})
}
