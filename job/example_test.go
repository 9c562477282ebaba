package job_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Greeting is the spec of a custom job kind.
type Greeting struct {
	Hosts []string `json:"hosts"`
}

func (Greeting) JobKind() string { return "greeting" }

// A custom job kind needs one function that plans a host, and one that restores that plan from the
// journal after a restart.
func ExampleDefine() {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		args, err := json.Marshal(host)
		greet := lifecycle.Step{ID: "greet", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
			_, err := fmt.Println("hello,", host)
			return err
		}}
		return &lifecycle.Plan{Kind: "greeting.host", Target: host, Args: args, Steps: []lifecycle.Step{greet}}, err
	}
	planAgain := func(ctx context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
		var host string
		if err := json.Unmarshal(args, &host); err != nil {
			return nil, err
		}
		return plan(ctx, host)
	}
	greetings := job.Define(job.Definition[Greeting, struct{}]{
		Rollout: func(_ string, spec Greeting, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: spec.Hosts, Plan: plan, Planner: planAgain}, nil
		},
	})

	ctx := context.Background()
	jobs := job.New(nil, greetings) // a real program passes a journal
	id, _ := jobs.Submit(ctx, Greeting{Hosts: []string{"n1", "n2"}})

	_, err := jobs.Submit(ctx, Greeting{Hosts: []string{"n2"}}) // the first job has claimed n2
	fmt.Println(lifecycle.KindOf(err))

	err = jobs.Execute(ctx, id)
	fmt.Println(err)
	// Output:
	// conflict
	// hello, n1
	// hello, n2
	// <nil>
}

// The preview's schedule shows the effect of a policy before anything is changed.
func ExampleService_Preview() {
	site := fakes.New(fakes.Layout{Workers: 5}).Site()
	spec := ncn.Spec{
		Op: ncn.OpReboot, Hosts: []string{"ncn-w001", "ncn-w002", "ncn-w003", "ncn-w004", "ncn-w005"},
		Policy: rollout.Policy{MaxConcurrent: 2, Canary: 1},
	}
	jobs := job.New(site.Journal, ncn.Kind(site))

	preview, err := jobs.Preview(context.Background(), spec)
	if err != nil {
		fmt.Println(err)
		return
	}

	fmt.Println("refusal:", preview.Err())
	for _, s := range preview.Schedule.Hosts {
		fmt.Println(s.Host, "wave", s.Wave)
	}
	// Output:
	// refusal: <nil>
	// ncn-w001 wave 1
	// ncn-w002 wave 2
	// ncn-w003 wave 2
	// ncn-w004 wave 2
	// ncn-w005 wave 2
}

// Serve runs the jobs of a journal, no matter which process submitted them.
func ExampleService_Serve() {
	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site()
	jobs := job.New(site.Journal, ncn.Kind(site))
	jobs.PollInterval = 10 * time.Millisecond // for the fakes

	ctx, stop := context.WithCancel(context.Background())
	served := make(chan error)
	go func() { served <- jobs.Serve(ctx) }()

	id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001", "ncn-w002"}})
	if err != nil {
		log.Fatal(err)
	}
	status, err := jobs.Wait(ctx, id)
	if err != nil {
		log.Fatal(err)
	}
	for _, host := range status.Hosts {
		fmt.Println(host.Name, host.State)
	}

	stop()
	fmt.Println("serve:", <-served)
	// Output:
	// ncn-w001 done
	// ncn-w002 done
	// serve: <nil>
}
