package lifecycle_test

import (
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
)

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
