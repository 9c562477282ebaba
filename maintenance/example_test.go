package maintenance_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
)

// A plug-in of one's own: its step runs on each host while the host is out of service.
func ExampleKind() {
	license := maintenance.Plugin{Steps: func(t maintenance.Task) ([]lifecycle.Step, error) {
		return []lifecycle.Step{{
			ID: t.Action.Plugin, Summary: "renew the license", Effect: lifecycle.Idempotent,
			Do: func(context.Context) error {
				fmt.Println("license", t.Action.Metadata["edition"], "for", t.Host.Name)
				return nil
			},
		}}, nil
	}}

	site := fakes.New(fakes.Layout{Workers: 2, Pace: 1000}).Site()
	site.SettleTime, site.PollInterval = time.Millisecond, 10*time.Millisecond
	jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{
		Site: site, Plugins: map[string]maintenance.Plugin{"license": license},
	}))
	err := jobs.Run(context.Background(), maintenance.Session{
		Hosts: []string{"ncn-w001", "ncn-w002"}, State: "MAINTENANCE", StartAt: maintenance.Time{Time: time.Now()},
		Workflow: "default",
		Actions: []maintenance.Action{
			{Plugin: "license", Type: maintenance.ActionHost, Metadata: map[string]any{"edition": "2027"}},
		},
	})
	fmt.Println(err)
	// Output:
	// license 2027 for ncn-w001
	// license 2027 for ncn-w002
	// <nil>
}
