// Command s3client stores one object of random content, in a process of its own, so that a test can
// kill it and measure its memory. It reads its orders from standard input, and responds on standard
// output.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/s3store"
)

// request are what standard input holds, as JSON.
type request struct {
	Endpoint, Bucket, Key string
	Size                  int64 // bytes; what comes after is never given, when Hang is set
	Hang                  bool
	User, Password        string
}

// Credential responds for the store.
func (r request) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: r.User, Password: lifecycle.NewSecret(r.Password)}, nil
}

func main() {
	if err := uploadRandomObject(); err != nil {
		log.Fatal(err)
	}
}

func uploadRandomObject() error {
	var o request
	if err := json.NewDecoder(os.Stdin).Decode(&o); err != nil {
		return err
	}
	store := s3store.New(s3store.Config{
		Endpoint: o.Endpoint, Bucket: o.Bucket, PathStyle: true, PlainHTTP: true, Credentials: o,
	})
	var stream io.Reader = io.LimitReader(rand.NewChaCha8([32]byte{1}), o.Size)
	if o.Hang {
		stream = io.MultiReader(stream, blockingReader{})
	}
	began := time.Now()
	if err := store.Put(context.Background(), o.Key, stream); err != nil {
		return err
	}
	took := time.Since(began)
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return err
	}
	var peak int64 // KiB
	_, rest, _ := bytes.Cut(status, []byte("VmHWM:"))
	if _, err := fmt.Sscan(string(rest), &peak); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"peakKiB": peak, "seconds": took.Seconds()})
}

// blockingReader is a stream that yields nothing more.
type blockingReader struct{}

func (blockingReader) Read([]byte) (int, error) { select {} }
