package s3content_test

import (
	"context"
	"fmt"
	"io"
	"net/http/httptest"
	"time"

	"github.com/ncnkit/lifecycle/bootsrv/s3content"
)

func ExampleNew() {
	ctx := context.Background()
	store := newFakeS3() // stands for the bucket that the site has
	srv := httptest.NewServer(store)
	defer srv.Close()
	store.putObject("boot/kickstarts/compute.ks", "lang en_US.UTF-8\n")

	content := s3content.New(s3content.Config{
		Endpoint: srv.URL, PlainHTTP: true, PathStyle: true, Bucket: bucket, Prefix: "boot",
		Credentials: &rotatingCredentials{}, HTTP: srv.Client(), Timeout: time.Minute,
	})
	names, err := content.List(ctx, "kickstarts")
	fmt.Println(names, err)
	f, err := content.Open(ctx, "kickstarts/compute.ks")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer f.Body.Close()
	text, err := io.ReadAll(f.Body)
	fmt.Printf("%q %v\n", text, err)
	// Output:
	// [compute.ks] <nil>
	// "lang en_US.UTF-8\n" <nil>
}
