package passhash_test

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
)

func ExampleNew() {
	hash, err := passhash.Hash(lifecycle.NewSecret("correct horse"))
	if err != nil {
		fmt.Println(err)
		return
	}
	check := passhash.New(passhash.Config{Hash: hash})
	_ = bootsrv.New(bootsrv.Config{Password: check.Check})

	fmt.Println(check.Check(context.Background(), lifecycle.NewSecret("correct horse")))
	fmt.Println(check.Check(context.Background(), lifecycle.NewSecret("battery staple")))
	// Output:
	// true <nil>
	// false <nil>
}
