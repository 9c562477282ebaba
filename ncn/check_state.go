package ncn

import (
	"context"
	"encoding/json"

	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/workload"
)

// checkedState is the state of a node when it passed its last check. The journal keeps it with the
// result of that check, for the comparison after a soak.
type checkedState struct {
	Boot     string                 `json:"boot"`
	Restarts workload.RestartCounts `json:"restarts,omitempty"`
}

func (t Task) recordCheckedState(ctx context.Context) (err error) {
	state := checkedState{Boot: t.uptime.CheckedBoot()}
	if t.Node.Role.InKubernetes() {
		state.Restarts, err = workload.ReadRestartCounts(ctx, t.site.Kube, t.Node.Name)
		if err != nil {
			return err
		}
	}

	data, err := json.Marshal(state)
	engine.SetStepData(ctx, data)
	return err
}
