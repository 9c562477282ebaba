package clustertest

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// serviceClient sends ten requests per second to a Service. The cluster has no kube-proxy, so the
// client follows the EndpointSlices itself, half a second behind.
type serviceClient struct {
	sent, failed atomic.Int64
	stop         func()
}

func (c *cluster) startServiceClient(t *testing.T, namespace, service string) *serviceClient {
	var addresses atomic.Pointer[[]string]
	refresh := func(ctx context.Context) {
		if current, err := c.readEndpoints(ctx, namespace, service); err == nil {
			addresses.Store(&current)
		}
	}
	addresses.Store(&[]string{})
	c.waitFor(t, "an endpoint of "+service, func() bool {
		refresh(t.Context())
		return len(*addresses.Load()) > 0
	})

	s := &serviceClient{}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 20 * time.Second}
	stopRefreshing := repeat(t, 500*time.Millisecond, refresh)
	stopSending := repeat(t, 100*time.Millisecond, func(ctx context.Context) {
		s.sent.Add(1)
		if !askOneOf(context.WithoutCancel(ctx), client, *addresses.Load()) {
			s.failed.Add(1)
		}
	})
	s.stop = func() {
		stopSending()
		stopRefreshing()
	}
	return s
}

func askOneOf(ctx context.Context, client *http.Client, addresses []string) bool {
	if len(addresses) == 0 {
		return false
	}
	address := addresses[rand.N(len(addresses))]
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+":8080/id", nil)
	_, err := fetchBody(client, req)
	return err == nil
}

// readEndpoints returns the addresses that kube-proxy would use: those of the ready pods or, if
// there are none, those of terminating pods that still serve.
func (c *cluster) readEndpoints(ctx context.Context, namespace, service string) ([]string, error) {
	objects, err := c.kube.Objects(ctx, kube.ObjectQuery{
		Group: "discovery.k8s.io", Version: "v1", Resource: "endpointslices",
		Namespace: namespace, Labels: "kubernetes.io/service-name=" + service,
	})
	if err != nil {
		return nil, err
	}

	var ready, serving []string
	for _, object := range objects {
		var slice struct {
			Endpoints []struct {
				Addresses  []string
				Conditions struct{ Ready, Serving bool }
			}
		}
		if err := json.Unmarshal(object.JSON, &slice); err != nil {
			return nil, err
		}
		for _, e := range slice.Endpoints {
			if e.Conditions.Ready {
				ready = append(ready, e.Addresses[0])
			}
			if e.Conditions.Serving {
				serving = append(serving, e.Addresses[0])
			}
		}
	}
	if len(ready) > 0 {
		return ready, nil
	}
	return serving, nil
}

// repeat calls f with pauses, until stop is called or the test ends.
func repeat(t *testing.T, pause time.Duration, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(pause) {
			f(ctx)
		}
	})
	t.Cleanup(wg.Wait)
	return func() {
		cancel()
		wg.Wait()
	}
}
