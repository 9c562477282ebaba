package job_test

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Greeting is a request of a user's own kind.
type Greeting struct {
	Hosts []string `json:"hosts"`
}

func (Greeting) JobKind() string { return "greeting" }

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
	jobs := job.New(nil, greetings) // a real program gives a journal
	id, _ := jobs.Submit(ctx, Greeting{Hosts: []string{"n1", "n2"}})
	_, err := jobs.Submit(ctx, Greeting{Hosts: []string{"n2"}})
	fmt.Println(lifecycle.KindOf(err))
	err = jobs.Drive(ctx, id)
	fmt.Println(err)
	// Output:
	// conflict
	// hello, n1
	// hello, n2
	// <nil>
}
