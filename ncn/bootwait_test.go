package ncn

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// cannedRunner gives its answers in order. An empty answer means that the node is down.
type cannedRunner struct{ answers []string }

func (r *cannedRunner) Run(context.Context, lifecycle.Node, lifecycle.Command) (lifecycle.Result, error) {
	answer := r.answers[0]
	r.answers = r.answers[1:]
	if answer == "" {
		return lifecycle.Result{}, lifecycle.Unavailable
	}
	return lifecycle.Result{Stdout: []byte(answer)}, nil
}

func TestBootWaitNeedsOnlyARunner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runner := &cannedRunner{[]string{
			"boot old\ncloud-init finished", "", "boot new\ncloud-init running", "boot new\ncloud-init finished",
		}}
		b := newBootWaiter(&work{site: &Site{Exec: runner}, facts: Facts{Boot: "old"}})
		require.Len(t, b.steps(), 1)
		require.Empty(t, b.finalSteps())
		require.NoError(t, b.steps()[0].Do(t.Context()))
		require.Empty(t, runner.answers)
	})
}
