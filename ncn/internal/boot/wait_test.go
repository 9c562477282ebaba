package boot

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// cannedRunner gives its responses in order. An empty response means that the node is down.
type cannedRunner struct{ responses []string }

func (r *cannedRunner) Run(context.Context, lifecycle.Node, lifecycle.Command) (lifecycle.Result, error) {
	response := r.responses[0]
	r.responses = r.responses[1:]
	if response == "" {
		return lifecycle.Result{}, lifecycle.Unavailable
	}
	return lifecycle.Result{Stdout: []byte(response)}, nil
}

func (*cannedRunner) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*cannedRunner) JumpHostBootIDs(context.Context) []string                    { return nil }

func TestBootWaitNeedsOnlyARunner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runner := &cannedRunner{[]string{"boot old\ncloud-init finished", "", "boot new\ncloud-init running"}}
		b := &Restart{Machine: machine.Machine{Exec: runner, BootID: "old"}, Timeout: time.Hour}

		require.Len(t, b.WaitForBootSteps(), 1)
		require.Empty(t, b.FinalStoreHostKeySteps())

		require.NoError(t, b.WaitForBootSteps()[0].Do(t.Context()))
		require.Empty(t, runner.responses)
	})
}
