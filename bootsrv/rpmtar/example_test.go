package rpmtar_test

import (
	"context"
	"log"
	"os"

	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
)

// Convert an rpm of your own: go run . <agent.rpm >agent.tar.gz
func ExampleNew() {
	converter := rpmtar.New(rpmtar.Config{MaxBytes: 1 << 30})
	if err := converter.Convert(context.Background(), os.Stdin, os.Stdout); err != nil {
		log.Fatal(err)
	}
}
