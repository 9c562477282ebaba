package maintenance_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
)

// A plug-in of one's own: its step runs on each host while the host is out of service.
func ExampleService() {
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
	site.Poll = 10 * time.Millisecond
	jobs := &rollout.Jobs{Journal: site.Journal, Poll: site.Poll}
	service := &maintenance.Service{Site: site, Jobs: jobs, Plugins: map[string]maintenance.Plugin{"license": license}}
	jobs.Make = service.Make
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() { _ = jobs.Serve(ctx) }()

	id, err := service.Create(ctx, maintenance.Session{
		Hosts: []string{"ncn-w001", "ncn-w002"}, State: "MAINTENANCE", At: maintenance.Time{Time: time.Now()}, Workflow: "default",
		Actions: []maintenance.Action{{Plugin: "license", Type: maintenance.Host, Metadata: map[string]any{"edition": "2027"}}},
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	_ = jobs.Watch(ctx, id, func(rollout.Status) error { return nil }) // until the session has ended
	state, _ := service.Get(ctx, id)
	fmt.Println(state)
	// Output:
	// license 2027 for ncn-w001
	// license 2027 for ncn-w002
	// MAINTENANCE_DONE
}
