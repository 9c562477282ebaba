package maintenance_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// A custom plug-in whose function runs on each host while the host is out of service.
func ExampleKind() {
	renew := func(_ context.Context, t ncn.Task) error {
		fmt.Println("license", t.Params["edition"], "for", t.Node.Name)
		return nil
	}

	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site()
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

// Create, list, read and delete a session, as the /v1/maintenance endpoints do.
func ExampleSession() {
	ctx := context.Background()
	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site()
	jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{Site: site}))

	session := maintenance.Session{
		Hosts: []string{"ncn-w001"}, State: "MAINTENANCE", Workflow: "default",
		StartAt: maintenance.Time{Time: time.Now()},
	}

	id, err := jobs.Submit(ctx, session)
	if err != nil {
		log.Fatal(err)
	}

	all, _ := jobs.List(ctx, job.Filter{})
	fmt.Println("sessions:", len(all))

	if err := jobs.Execute(ctx, id); err != nil { // a server calls jobs.Serve instead
		log.Fatal(err)
	}
	status, _ := jobs.Get(ctx, id)
	fmt.Println(maintenance.StateOf(status))
	fmt.Println("delete:", jobs.Delete(ctx, id, "finished"))
	// Output:
	// sessions: 1
	// MAINTENANCE_DONE
	// delete: <nil>
}
