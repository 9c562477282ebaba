package kubenode

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
)

func (d Drain) databaseOptions() []database.Option {
	m := d.Node.Machine
	return []database.Option{
		database.WithPollInterval(m.SitePollInterval), database.WithTimeout(m.Timeouts.Services),
		database.IgnoreFaultsOf(m.Node.Name),
	}
}

// WaitForDatabasesSteps wait until the databases that run in pods can do without a worker.
func (d Drain) WaitForDatabasesSteps() []lifecycle.Step {
	api, opts := d.Node.API, d.databaseOptions()
	timeout := d.Node.Machine.Timeouts.ForServices() + time.Minute
	return []lifecycle.Step{
		{
			ID: "etcd-pods", Effect: lifecycle.Read, Timeout: timeout,
			Summary: "wait until all etcd clusters in pods are complete",
			Help:    "Check the pod that the reason names.",
			Do:      func(ctx context.Context) error { return database.WaitForEtcdPods(ctx, api, opts...) },
		},
		{
			ID: "postgres", Effect: lifecycle.Read, Timeout: timeout,
			Summary: "wait until every Postgres is healthy: its leader, its members, their lag",
			Help:    "Check the cluster that the reason names with patronictl list.",
			Do:      func(ctx context.Context) error { return database.WaitForPostgres(ctx, api, opts...) },
		},
	}
}
