package maintenance_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// A plug-in of one's own: its function runs on each host while the host is out of service.
func ExampleKind() {
	renew := func(_ context.Context, t ncn.Task) error {
		fmt.Println("license", t.Params["edition"], "for", t.Node.Name)
		return nil
	}

	site := fakes.New(fakes.Layout{Workers: 2, Pace: 1000}).Site()
	site.SettleTime, site.PollInterval = time.Millisecond, 10*time.Millisecond
	site.Actions = []ncn.Action{{Name: "license", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: ncn.Func(renew)}}
	jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{Site: site}))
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
