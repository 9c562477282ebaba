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
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

// probe monitors the pods directly, and uses the API only for their addresses. Each container
// responds with a random ID that it chose at startup. Two equal responses show that it ran the
// whole time between them, so the probe misses no short gap and tolerates slow responses.
type probe struct {
	api    kube.Objects
	client *http.Client

	mu    sync.Mutex
	spans map[string]span // by ID
}

// span lasts from a container's first response to the last request to which the container
// responded.
type span struct{ from, to time.Time }

func startProbe(t *testing.T, api kube.Objects) *probe {
	p := &probe{
		api:    api,
		client: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 20 * time.Second},
		spans:  map[string]span{},
	}

	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for ctx := t.Context(); ctx.Err() == nil; time.Sleep(time.Second) {
			wg.Go(func() { p.askAllPods(ctx) })
		}
	})
	return p
}

// askAllPods asks each pod once, and returns the number of responses.
func (p *probe) askAllPods(ctx context.Context) int {
	pods, _ := p.api.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: "default"})

	var responses atomic.Int32
	var wg sync.WaitGroup
	for _, object := range pods {
		var pod struct{ Status struct{ PodIP string } }
		if json.Unmarshal(object.JSON, &pod) != nil || pod.Status.PodIP == "" {
			continue
		}
		wg.Go(func() {
			if p.askPod(ctx, pod.Status.PodIP) {
				responses.Add(1)
			}
		})
	}

	wg.Wait()
	return int(responses.Load())
}

// askPod reports whether the pod has responded.
func (p *probe) askPod(ctx context.Context, ip string) bool {
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+ip+":8080/id", nil)
	sent := time.Now()
	id, err := fetchBody(p.client, req)
	if err != nil || id == "" {
		return false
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
	return true
}

// coveredUntil returns the first moment after start at which no pod is known to have run.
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

// checkCovered returns an error unless the responses so far prove that a pod has run at every
// moment from start to end.
func (p *probe) checkCovered(start, end time.Time) error {
	if until := p.coveredUntil(start); until.Before(end) {
		return fmt.Errorf("no pod ran at %s", until.Format(time.TimeOnly))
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
