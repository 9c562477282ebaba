package advice

import (
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// DeferredHosts returns the hosts that a job has deferred, or that a dry run would defer.
func DeferredHosts(s job.Status) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(s.Hosts), func(h job.HostStatus) bool { return h.State != job.HostDeferred })
}

// CheckNoneDeferred returns [lifecycle.Deferred] if the job of a preview would defer a host.
func CheckNoneDeferred(p job.Preview) error {
	deferred := DeferredHosts(p.Job)
	if len(deferred) == 0 {
		return nil
	}
	first := deferred[0]
	return lifecycle.Deferred.Errorf("the job would defer %d of %d nodes; %s: %s", len(deferred), len(p.Job.Hosts),
		first.Name, first.Message)
}
