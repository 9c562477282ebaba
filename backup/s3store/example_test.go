package s3store_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/s3store"
)

// List a node's backups in a bucket of your own.
func ExampleNew() {
	store := s3store.New(s3store.Config{
		Endpoint: "https://s3.example.com", PathStyle: true, Bucket: "backups",
		Credentials: lifecycle.StaticCredentials{
			"s3": {Username: os.Getenv("S3_ACCESS_KEY"), Password: lifecycle.NewSecret(os.Getenv("S3_SECRET_KEY"))},
		},
	})

	backups, err := backup.List(context.Background(), store, "ncn-w001")
	if err != nil {
		log.Fatal(err)
	}
	for _, b := range backups {
		fmt.Println(b.Prefix)
	}
}
