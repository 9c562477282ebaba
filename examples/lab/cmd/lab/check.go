package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle/examples/site"
)

type checkFlags struct {
	Dir string `help:"Directory of the running lab." required:"" type:"path" placeholder:"DIR"`
}

// checkInvariants asks a running lab which invariants were broken, and returns an error if any was.
func (f *checkFlags) checkInvariants(ctx context.Context, out io.Writer) error {
	s, err := site.Load(filepath.Join(f.Dir, "site.yaml"))
	if err != nil {
		return err
	}
	defer s.Close()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.File.Gateway+"/lab/check", nil)
	if err != nil {
		return err
	}
	resp, err := s.HTTP.Do(req)
	if err != nil {
		return fmt.Errorf("the lab does not answer: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s is not a lab: it answered %s", s.File.Gateway, resp.Status)
	}
	var answer struct {
		Breaches []struct{ Invariant, Detail string }
	}
	if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil {
		return fmt.Errorf("the lab's answer: %w", err)
	}
	for _, b := range answer.Breaches {
		fmt.Fprintf(out, "%s: %s\n", b.Invariant, b.Detail)
	}
	if n := len(answer.Breaches); n > 0 {
		return fmt.Errorf("broken invariants: %d", n)
	}
	fmt.Fprintln(out, "no invariant was broken")
	return nil
}
