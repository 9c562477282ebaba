package ncn

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// An unencrypted bucket must not leave a node stranded, whichever record of the erase has survived.
func TestEachSignOfAnEraseIsEnough(t *testing.T) {
	interrupted := pastRun{Status: journal.Status{Steps: []journal.StepStatus{{ID: stepid.Wipe, Begun: true}}}}
	signs := map[string]func(*planner){
		"permit":           func(p *planner) { p.permit.Stage = permit.Erased },
		"interrupted wipe": func(p *planner) { p.earlier = history{interrupted} },
		"mark on the node": func(p *planner) { p.facts.State.System = SystemWiped },
		"left disrupted":   func(p *planner) { p.facts.LeftDisrupted = true },
	}
	for name, addSign := range signs {
		t.Run(name, func(t *testing.T) {
			var p planner
			require.False(t, p.hasBegunErasing())

			addSign(&p)

			require.True(t, p.hasBegunErasing())
		})
	}
}
