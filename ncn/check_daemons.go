package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
)

// clusterDaemonsCheck returns the check that a standalone host belongs to neither Ceph nor Slurm.
// It can be waived, because a site's own actions may take the host out of those clusters. The test
// for a kubelet cannot be waived, so it is in package gate.
func clusterDaemonsCheck() Check {
	return Check{
		Name: "cluster-daemons", Roles: []lifecycle.Role{lifecycle.Standalone}, Waiver: Waivable,
		Run:     runsNoClusterDaemon,
		Summary: "the node runs neither Ceph daemons nor slurmd",
		Help:    "If the site's actions take the node out of that cluster, waive this check.",
	}
}

func runsNoClusterDaemon(ctx context.Context, t Task) error {
	m := t.site.newMachine(t.Node)
	id, err := m.Inspect(ctx)
	if err != nil {
		return err
	}
	if id.Ceph != "" {
		return Permanent(lifecycle.Precondition.Errorf(
			"the machine runs Ceph daemons, and Ceph may not tolerate their loss"))
	}
	if id.LacksSlurmd {
		return nil
	}

	runsSlurmd, err := hostservice.IsUnitActive(ctx, m, "slurmd.service")
	if err != nil {
		return err
	}
	if runsSlurmd {
		return Permanent(lifecycle.Precondition.Errorf("the machine runs slurmd, and its jobs would be killed"))
	}
	return nil
}
