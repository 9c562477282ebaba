package gitsource_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/gitsource"
)

func ExampleNew() {
	git := gitsource.New(gitsource.Config{
		Egress: bootsrv.Egress{Hosts: []string{"git.example.com", ".git.example.com"}},
	})
	cfg := bootsrv.Config{Sources: map[string]bootsrv.Source{"git+https": git}}

	// An attribute of a node cannot make this server contact another host, or read anything but
	// files of a repository.
	for _, url := range []string{
		"git+https://127.0.0.1/site/configs.git//compute.butane?ref=main",
		"git+https://git.example.com/site/configs.git//../../etc/passwd",
	} {
		_, _, err := cfg.Sources["git+https"].Fetch(context.Background(), url, 1<<20)
		fmt.Println(errors.Is(err, lifecycle.Denied), errors.Is(err, lifecycle.Invalid))
	}
	// Output:
	// true false
	// false true
}
