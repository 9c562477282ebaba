package s3content_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/s3content"
)

// List the kickstart files in a bucket of your own. Give the content to bootsrv.Config to serve it.
func ExampleNew() {
	content := s3content.New(s3content.Config{
		Endpoint: "https://s3.example.com", PathStyle: true, Bucket: "site", Prefix: "boot",
		Credentials: lifecycle.StaticCredentials{
			"s3": {Username: os.Getenv("S3_ACCESS_KEY"), Password: lifecycle.NewSecret(os.Getenv("S3_SECRET_KEY"))},
		},
	})

	names, err := content.List(context.Background(), "kickstarts")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(names)
}
