package lifecycle_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// A step that is safe to repeat. A site adds its steps to the procedure with ncn.Steps.
func ExampleStep() {
	clockIsSet := false
	step := lifecycle.Step{
		ID: "set-clock", Summary: "set the clock", Effect: lifecycle.Idempotent,
		Done: func(context.Context) (bool, error) { return clockIsSet, nil },
		Do: func(context.Context) error {
			clockIsSet = true
			return nil
		},
	}
	fmt.Println(step.ID, "is", step.Effect)
	// Output: set-clock is idempotent
}

// Wait polls a condition, and names the blocker if the time runs out.
func ExampleWait() {
	hasNoPods := func(context.Context) (ok bool, why string, err error) { return false, "web-0 is still running", nil }
	err := lifecycle.Wait(context.Background(), "the pods to end", time.Millisecond, 20*time.Millisecond, hasNoPods)
	fmt.Println(lifecycle.KindOf(err), strings.Contains(err.Error(), "web-0"))
	// Output: timeout true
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
