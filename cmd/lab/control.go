package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

// controlFlags identify a running lab.
type controlFlags struct {
	Dir string `help:"Directory of the running lab." required:"" type:"path" placeholder:"DIR"`
}

type nodeFlags struct {
	Lab   controlFlags `embed:""`
	Nodes []string     `arg:"" help:"Node names."`
}

// callLab sends a request to the control endpoint and decodes the response if there is one.
func (f *controlFlags) callLab(ctx context.Context, method, path string, body []byte, response any) error {
	url, err := os.ReadFile(filepath.Join(f.Dir, "control-url"))
	if err != nil {
		return fmt.Errorf("no lab was started in %s: %w", f.Dir, err)
	}

	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, string(bytes.TrimSpace(url))+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return fmt.Errorf("the lab is unreachable: %w", err)
	}
	defer resp.Body.Close()

	decoder := json.NewDecoder(resp.Body)
	var refusal struct{ Error string }
	switch {
	case resp.StatusCode == http.StatusNoContent && response == nil:
		return nil
	case resp.StatusCode == http.StatusOK && decoder.Decode(response) == nil:
		return nil
	case resp.StatusCode == http.StatusBadRequest && decoder.Decode(&refusal) == nil:
		return errors.New(refusal.Error)
	}
	return fmt.Errorf("%s is not a lab: it returned %s", req.URL.Host, resp.Status)
}

func (f *nodeFlags) postNodes(ctx context.Context, path string) error {
	body, err := json.Marshal(map[string][]string{"nodes": f.Nodes})
	if err != nil {
		return err
	}
	return f.Lab.callLab(ctx, http.MethodPost, path, body, nil)
}

// checkInvariants prints a running lab's invariant violations and returns an error if there are
// any.
func (f *controlFlags) checkInvariants(ctx context.Context, out io.Writer) error {
	var response struct {
		Breaches []struct{ Invariant, Detail string }
	}
	if err := f.callLab(ctx, http.MethodGet, "/lab/check", nil, &response); err != nil {
		return err
	}

	for _, b := range response.Breaches {
		fmt.Fprintf(out, "%s: %s\n", b.Invariant, b.Detail)
	}
	if n := len(response.Breaches); n > 0 {
		return fmt.Errorf("broken invariants: %d", n)
	}
	fmt.Fprintln(out, "no invariant was broken")
	return nil
}
