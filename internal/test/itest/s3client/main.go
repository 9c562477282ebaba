// Command s3client uploads one object with random content. It is a separate process, so that a test
// can kill it and measure its memory. It reads a JSON request from standard input, and prints its
// measurements as JSON.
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

// request describes the upload.
type request struct {
	Endpoint, Bucket, Key string
	Size                  int64 // bytes
	Hang                  bool  // block after Size bytes instead of ending the stream
	User, Password        string
}

// Credential implements [lifecycle.Credentials].
func (r request) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: r.User, Password: lifecycle.NewSecret(r.Password)}, nil
}

func main() {
	if err := uploadRandomObject(); err != nil {
		log.Fatal(err)
	}
}

func uploadRandomObject() error {
	var req request
	if err := json.NewDecoder(os.Stdin).Decode(&req); err != nil {
		return err
	}

	store := s3store.New(s3store.Config{
		Endpoint: req.Endpoint, Bucket: req.Bucket, PathStyle: true, PlainHTTP: true, Credentials: req,
	})
	var stream io.Reader = io.LimitReader(rand.NewChaCha8([32]byte{1}), req.Size)
	if req.Hang {
		stream = io.MultiReader(stream, blockingReader{})
	}

	began := time.Now()
	if err := store.Put(context.Background(), req.Key, stream); err != nil {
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

// blockingReader blocks forever.
type blockingReader struct{}

func (blockingReader) Read([]byte) (int, error) { select {} }
