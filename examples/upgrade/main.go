// Command upgrade rebuilds workers with another image, two at a time, and has a step of its own in
// each rebuild: it silences the node's alerts before the node is drained. An upgrade that was
// interrupted continues when the same command is run again: its ID is in the journal.
//
//	go run ./upgrade /tmp/lab/site.yaml http://127.0.0.1:9093 upgrade-1 ncn-images/k8s 0.2.99 ncn-w001 ncn-w002
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func main() {
	if len(os.Args) < 7 {
		log.Fatal("usage: upgrade SITE.yaml ALERTMANAGER ID IMAGE-PATH VERSION NODE…")
	}
	s, err := site.Load(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop, done := lifecycle.StopOnInterrupt(context.Background())
	jobs := newJobServiceWithSilencing(s.NCN, newAlertSilencer(os.Args[2])).With(stop,
		lifecycle.WithObserver(func(e lifecycle.Event) { log.Print(e) }))
	err = jobs.Run(ctx, newWorkerRebuildSpec(os.Args[4], os.Args[5], os.Args[6:]), job.WithID(os.Args[3]))
	done()
	if err = errors.Join(err, s.Close()); err != nil {
		log.Fatal(err)
	}
}

func newWorkerRebuildSpec(path, version string, nodes []string) ncn.Spec {
	return ncn.Spec{
		Op: ncn.OpRebuild, Hosts: nodes, Role: ncn.Worker, Image: &bss.Image{Path: path, Version: version},
		Policy: rollout.Policy{MaxConcurrent: 2, Canary: 1},
	}
}

func newJobServiceWithSilencing(s *ncn.Site, silence func(ctx context.Context, node string) error) *job.Service {
	own := func(node string) []lifecycle.Step {
		return []lifecycle.Step{{
			ID: "silence", Effect: lifecycle.Idempotent, Summary: "silence the alerts of " + node,
			Do: func(ctx context.Context) error { return silence(ctx, node) },
		}}
	}
	return job.New(s.Journal, ncn.Kind(s, ncn.Before("drain", own)))
}

// newAlertSilencer asks an Alertmanager to be silent about a node for two hours.
func newAlertSilencer(url string) func(context.Context, string) error {
	return func(ctx context.Context, node string) error {
		const form = `{"matchers":[{"name":"instance","value":%q,"isRegex":false}],"startsAt":%q,"endsAt":%q,"createdBy":"upgrade","comment":"rebuild"}`
		now := time.Now().UTC()
		body := fmt.Appendf(nil, form, node, now.Format(time.RFC3339), now.Add(2*time.Hour).Format(time.RFC3339))
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/api/v2/silences", bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/json")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return lifecycle.Errorf(lifecycle.Unavailable, "upgrade", node, "Alertmanager does not answer: %w", err)
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return lifecycle.Errorf(lifecycle.Unavailable, "upgrade", node, "Alertmanager answers %s", resp.Status)
		}
		return nil
	}
}
