package maintenance

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// The states of a session, as OpenStack Fenix names them.
const (
	StateWaiting  = "MAINTENANCE"          // before the first host
	StateStarted  = "START_MAINTENANCE"    // hosts are being maintained
	StateComplete = "MAINTENANCE_COMPLETE" // the post actions are running
	StateDone     = "MAINTENANCE_DONE"
	StateFailed   = "MAINTENANCE_FAILED" // also for a canceled session, or one with deferred hosts
)

// StateOf returns the Fenix state of a session's job.
func StateOf(s job.Status) string {
	var hasBegunHost, hasBegunPost bool
	for _, h := range s.Hosts {
		if h.Attempts <= 0 {
			continue
		}
		hasBegunHost = hasBegunHost || !rollout.IsJobPhase(h.Name)
		hasBegunPost = hasBegunPost || h.Name == rollout.AfterJob
	}

	switch {
	case s.State == lifecycle.StateDone:
		return StateDone
	case s.State != lifecycle.StateOpen:
		return StateFailed
	case hasBegunPost:
		return StateComplete
	case hasBegunHost:
		return StateStarted
	}
	return StateWaiting
}
