package lifecycle_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// This example defines a step that is safe to repeat. A site adds its steps to the procedure with
// ncn.Steps.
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

// Wait polls a condition. If it times out, the error includes the last reason.
func ExampleWait() {
	pods := 3
	hasNoPods := func(context.Context) (ok bool, why string, err error) {
		pods--
		return pods == 0, fmt.Sprint(pods, " pods are running"), nil
	}

	err := lifecycle.Wait(context.Background(), "the pods to end", time.Millisecond, time.Minute, hasNoPods)
	fmt.Println(pods, err)
	// Output: 0 <nil>
}

// Programs handle an error by its kind; the message is for operators.
func ExampleError() {
	err := lifecycle.Wrap(lifecycle.NotFound.Errorf("the inventory has no such node; check its spelling"), "ncn-w009")

	fmt.Println(errors.Is(err, lifecycle.NotFound), lifecycle.KindOf(err).HTTPStatus())
	fmt.Println(err)
	// Output:
	// true 404
	// ncn-w009: the inventory has no such node; check its spelling
}

// Printing a secret shows a placeholder.
func ExampleSecret() {
	s := lifecycle.NewSecret("hunter2")
	fmt.Println(s, len(s.Reveal()))
	// Output: [redacted] 7
}

// This example reboots a worker in a simulated cluster. The error reports how far the operation got
// and why it ended.
func Example_reboot() {
	ctx := context.Background()
	site := fakes.New(fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Fast: true}).Site()

	err := ncn.Reboot(ctx, site.Host("worker1"))
	fmt.Println(lifecycle.StateOf(err))

	err = ncn.Reboot(ctx, site.Host("worker9"))
	fmt.Printf("%s: %s\n", lifecycle.StateOf(err), lifecycle.KindOf(err))
	// Output:
	// done
	// refused: not found
}

// A credentials file maps names to logins, and must be accessible only to its owner.
func ExampleNewCredentialsFile() {
	path := filepath.Join(os.TempDir(), fmt.Sprintf("credentials-%d.json", os.Getpid()))
	defer os.Remove(path)
	_ = os.WriteFile(path, []byte(`{"bmc/x3000c0s7b0":{"username":"root","password":"secret"}}`), 0o600)

	cred, err := lifecycle.NewCredentialsFile(path).Credential(context.Background(), "bmc/x3000c0s7b0")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: root [redacted] <nil>
}

// The file is not read until a token is needed.
func ExampleNewTokenFile() {
	tokens := lifecycle.NewTokenFile("/nowhere/token")

	const fresh = false
	_, err := tokens.Token(context.Background(), fresh)
	fmt.Println(lifecycle.KindOf(err))
	// Output: not found
}
