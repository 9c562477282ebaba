package advice

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// CheckSoaks updates the hosts of each listed job that may be soaking, because a job records a
// failed soak only at the soak's end. It leaves a job as it is if it cannot check it in time.
func CheckSoaks(ctx context.Context, jobs *job.Service, list []job.Status) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	for i, s := range list {
		has := func(state job.HostState) bool {
			return slices.ContainsFunc(s.Hosts, func(h job.HostStatus) bool { return h.State == state })
		}
		isBetweenWaves := s.State == lifecycle.StateOpen && has(job.HostDone) && !has(job.HostRunning)
		if !isBetweenWaves || s.Policy.Waves.Soak == 0 {
			continue
		}
		if checked, err := jobs.Get(ctx, s.ID, job.WithOverview); err == nil {
			list[i].Hosts = checked.Hosts
		}
	}
}
