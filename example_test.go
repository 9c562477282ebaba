package lifecycle_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// A custom plan with two steps, and a Finally step that runs however the run ends.
func ExampleRun() {
	door := "closed"
	set := func(want string) func(context.Context) error {
		return func(context.Context) error { door = want; return nil }
	}
	is := func(want string) func(context.Context) (bool, error) {
		return func(context.Context) (bool, error) { return door == want, nil }
	}
	plan := &lifecycle.Plan{
		ID: "run-1", Kind: "visit", Target: "hall",
		Steps: []lifecycle.Step{
			{ID: "open", Summary: "open the door", Effect: lifecycle.Idempotent, Done: is("open"), Do: set("open")},
			{ID: "enter", Summary: "go in", Effect: lifecycle.OneShot, Do: func(context.Context) error {
				return lifecycle.Wrap(lifecycle.Denied.Errorf("the guard says no; ask for a pass"), "hall")
			}},
		},
		Finally: []lifecycle.Step{
			{
				ID: "close", Summary: "close the door", Effect: lifecycle.Idempotent, Done: is("closed"),
				Do: set("closed"),
			},
		},
	}
	journal := journal.NewMemory()
	err := lifecycle.Run(context.Background(), plan, lifecycle.WithJournal(journal))
	fmt.Println(lifecycle.StateOf(err), errors.Is(err, lifecycle.Denied), door)

	status, _ := lifecycle.StatusOf(context.Background(), journal, "run-1")
	for _, step := range status.Steps {
		fmt.Println(step.ID, step.Outcome)
	}
	// Output:
	// failed true closed
	// open done
	// enter failed
	// close done
}

// The planner makes the steps again, from the journal, when a run is resumed.
func ExampleResume() {
	ctx := context.Background()
	planner := func(_ context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
		return &lifecycle.Plan{
			ID: "run-1", Kind: kind, Target: "hall", Args: args, Facts: facts,
			Steps: []lifecycle.Step{{ID: "greet", Summary: "greet", Effect: lifecycle.OneShot,
				Do: func(context.Context) error {
					fmt.Println("hello", string(facts))
					return nil
				}}},
		}, nil
	}
	plan, _ := planner(ctx, "greeting", nil, json.RawMessage(`"world"`))
	journal := journal.NewMemory()
	stop := make(chan struct{})
	close(stop)
	err := lifecycle.Run(ctx, plan, lifecycle.WithJournal(journal), lifecycle.WithStop(stop))
	fmt.Println(lifecycle.StateOf(err))
	fmt.Println(lifecycle.Resume(ctx, "run-1", planner, lifecycle.WithJournal(journal)))
	// Output:
	// open
	// hello "world"
	// <nil>
}

// A dry run tells what a run would do with each step, and changes nothing.
func ExampleDryRun() {
	plan := &lifecycle.Plan{
		ID: "run-1", Kind: "visit", Target: "hall",
		Steps: []lifecycle.Step{
			{ID: "open", Summary: "open the door", Effect: lifecycle.Idempotent,
				Done: func(context.Context) (bool, error) { return true, nil },
				Do:   func(context.Context) error { return nil }},
			{ID: "enter", Summary: "go in", Effect: lifecycle.OneShot,
				Precondition: func(context.Context) error {
					return lifecycle.Wrap(lifecycle.Precondition.Errorf("nobody is at home"), "hall")
				},
				Do: func(context.Context) error { return nil }},
		},
	}
	forecast, _ := lifecycle.DryRun(context.Background(), plan)
	for _, f := range forecast {
		fmt.Printf("%s: %s (%s)\n", f.Step, f.Verdict, f.Detail)
	}
	// Output:
	// open: in place already ()
	// enter: refused (hall: nobody is at home)
}

// Programs decide by an error's kind; people read the message.
func ExampleError() {
	err := lifecycle.Wrap(lifecycle.NotFound.Errorf("the inventory has no such node; look at its spelling"), "ncn-w009")
	fmt.Println(errors.Is(err, lifecycle.NotFound), lifecycle.KindOf(err).HTTPStatus())
	fmt.Println(err)
	// Output:
	// true 404
	// ncn-w009: the inventory has no such node; look at its spelling
}

// Printing a secret shows a placeholder.
func ExampleSecret() {
	s := lifecycle.NewSecret("hunter2")
	fmt.Println(s, len(s.Reveal()))
	// Output: [redacted] 7
}
