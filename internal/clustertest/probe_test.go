package clustertest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

// probe asks the pods themselves whether they run; the API gives only their addresses. Each
// container answers with a random ID from its start. Two equal answers prove that the container ran
// all the time between them, so no gap can hide between two requests, and a slow answer is no gap.
type probe struct {
	mu    sync.Mutex
	spans map[string]span // by ID
}

// span lasts from a container's first answer to the last request that the container answered.
type span struct{ from, to time.Time }

func startProbe(t *testing.T, api kube.Objects) *probe {
	p := &probe{spans: map[string]span{}}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 20 * time.Second}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for ctx := t.Context(); ctx.Err() == nil; time.Sleep(time.Second) {
			pods, _ := api.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: "default"})
			for _, object := range pods {
				var pod struct{ Status struct{ PodIP string } }
				if json.Unmarshal(object.JSON, &pod) == nil && pod.Status.PodIP != "" {
					wg.Go(func() { p.askPod(ctx, client, pod.Status.PodIP) })
				}
			}
		}
	})
	return p
}

func (p *probe) askPod(ctx context.Context, client *http.Client, ip string) {
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+ip+":8080/id", nil)
	sent := time.Now()
	id, err := fetchBody(client, req)
	if err != nil || id == "" {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s, seen := p.spans[id]
	if !seen {
		s.from = time.Now()
	}
	if sent.After(s.to) {
		s.to = sent
	}
	p.spans[id] = s
}

// coveredUntil returns the first moment after start at which no pod is proven to have run.
func (p *probe) coveredUntil(start time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range slices.SortedFunc(maps.Values(p.spans), func(a, b span) int { return a.from.Compare(b.from) }) {
		if !s.from.After(start) && s.to.After(start) {
			start = s.to
		}
	}
	return start
}

// checkSince returns an error unless a pod has run at every moment from start until now.
func (p *probe) checkSince(start time.Time, timeout time.Duration) error {
	for now := time.Now(); p.coveredUntil(start).Before(now); time.Sleep(100 * time.Millisecond) {
		if time.Since(now) > timeout {
			return fmt.Errorf("no pod ran at %s", p.coveredUntil(start).Format(time.TimeOnly))
		}
	}
	return nil
}

func fetchBody(client *http.Client, req *http.Request) (string, error) {
	resp, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s: %s: %s", req.URL, resp.Status, body)
	}
	return string(body), err
}

func TestProbeFindsAGapOfAMillisecond(t *testing.T) {
	at := time.UnixMilli
	p := &probe{spans: map[string]span{"a": {at(0), at(20)}, "b": {at(10), at(30)}, "c": {at(31), at(50)}}}
	require.Equal(t, at(30), p.coveredUntil(at(5)))
	require.Equal(t, at(50), p.coveredUntil(at(31)))
}
