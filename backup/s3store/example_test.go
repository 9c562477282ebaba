package s3store_test

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/s3store"
)

// site stands for Vault, a Kubernetes Secret, or a file.
type site struct{}

func (site) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: "access-key-of-" + name, Password: lifecycle.NewSecret("secret-key")}, nil
}

func startExampleServer() (s3store.Config, func()) {
	srv := httptest.NewServer(&fakeS3{
		objects: map[string]storedObject{}, uploads: map[string]*pendingUpload{}, faults: map[string][]fault{},
	})
	return s3store.Config{
		Endpoint: srv.URL, PlainHTTP: true, PathStyle: true, Bucket: bucket, Credentials: site{}, HTTP: srv.Client(),
	}, srv.Close
}

func ExampleNew() {
	ctx := context.Background()
	cfg, done := startExampleServer() // Endpoint, Bucket, Credentials, HTTP
	defer done()

	store := s3store.New(cfg)
	fmt.Println(store.Put(ctx, "notes/one.txt", strings.NewReader("kept\n")))
	err := store.Put(ctx, "notes/one.txt", strings.NewReader("lost\n"))
	fmt.Println(errors.Is(err, lifecycle.Conflict))
	objects, err := store.List(ctx, "notes/")
	fmt.Println(objects[0].Key, objects[0].Size, err)
	// Output:
	// <nil>
	// true
	// notes/one.txt 5 <nil>
}

func ExampleStore_SweepStaleUploads() {
	cfg, done := startExampleServer()
	defer done()

	n, err := s3store.New(cfg).SweepStaleUploads(context.Background(), 24*time.Hour)
	fmt.Println(n, err)
	// Output: 0 <nil>
}
