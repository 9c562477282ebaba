package bss_test

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
)

// fakeService is the boot script service of package fakes, with hooks around its calls. Set
// the hooks before use.
type fakeService struct {
	bss.API
	cluster *fakes.Cluster

	mu     sync.Mutex
	writes []bss.Patch // in the order of arrival
	gets   int

	losePatches int                                         // number of patches to acknowledge without storing
	onPatch     func(n int, apply func() error) error       // intercepts patch n, counted from 1
	onGet       func(n int, e bss.Entry) (bss.Entry, error) // intercepts get n, counted from 1
}

func newFakeService(entries ...bss.Entry) *fakeService {
	cluster := fakes.New(fakes.Layout{})
	service := &fakeService{API: cluster.BSS(), cluster: cluster}
	for _, e := range entries {
		_ = service.Put(context.Background(), e) // a test fails without its entry
	}
	return service
}

// Lock never blocks, as if each caller had its own process.
func (*fakeService) Lock(context.Context, string) (func(), error) { return func() {}, nil }

func (s *fakeService) Get(ctx context.Context, host string) (bss.Entry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.gets++
	e, err := s.API.Get(ctx, host)
	if err == nil && s.onGet != nil {
		return s.onGet(s.gets, e)
	}
	return e, err
}

func (s *fakeService) Patch(ctx context.Context, p bss.Patch) error {
	s.mu.Lock()
	s.writes = append(s.writes, p)
	n := len(s.writes)
	lost := s.losePatches > 0
	s.losePatches--
	s.mu.Unlock()

	apply := func() error {
		if lost {
			return nil
		}
		return s.API.Patch(ctx, p)
	}
	if s.onPatch != nil {
		return s.onPatch(n, apply)
	}
	return apply()
}

func (s *fakeService) storedEntry(host string) bss.Entry {
	e, _ := s.API.Get(context.Background(), host)
	return e
}

// newHandler returns the service's HTTP API, whose calls bypass the hooks.
func (s *fakeService) newHandler() http.Handler {
	return fakehttp.New(fakehttp.Config{Cluster: s.cluster})
}

// countPatches returns the number of patches that have reached the cluster.
func (s *fakeService) countPatches() int {
	return len(slices.DeleteFunc(s.cluster.Calls(), func(c fakes.Call) bool { return c.Op != fakes.BSSPatch }))
}

// copyEntry returns a deep copy, made through JSON. On failure, Params has the error.
func copyEntry(e bss.Entry) bss.Entry {
	b, err := json.Marshal(e)
	if err != nil {
		return bss.Entry{Params: err.Error()}
	}

	dec := json.NewDecoder(bytes.NewReader(b))
	dec.UseNumber()
	var out bss.Entry
	if err := dec.Decode(&out); err != nil {
		return bss.Entry{Params: err.Error()}
	}
	return out
}

// inMemoryTransport is a transport without sockets, so that a client works on the clock of a
// synctest bubble.
type inMemoryTransport struct{ h http.Handler }

func (m inMemoryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r.Body = http.NoBody
	}
	rec := httptest.NewRecorder()
	m.h.ServeHTTP(rec, r)
	return rec.Result(), nil
}

func newClientForHandler(h http.Handler) bss.API {
	return bss.New(bss.Config{URL: "http://gw.test/apis/bss", HTTP: &http.Client{Transport: inMemoryTransport{h}}})
}

const xname = "x3000c0s7b0n0"

func newWorkerEntry() bss.Entry {
	return bss.Entry{
		Hosts: []string{xname},
		Params: "ip=mgmt1:auto6 ip=mgmt0:auto6 console=tty0 metal.server=http://rgw-vip.nmn/ncn-images/k8s/0.1.109 " +
			"metal.no-wipe=1 root=live:LABEL=SQFSRAID rd.luks append quiet",
		Kernel: "s3://ncn-images/k8s/0.1.109/kernel",
		Initrd: "s3://ncn-images/k8s/0.1.109/initrd",
		CloudInit: bss.CloudInit{
			MetaData: map[string]any{
				"shasta-role": "ncn-worker", "xname": xname, "mtu": 1376, "nested": map[string]any{"a": "1", "b": "2"},
			},
			UserData: map[string]any{"hostname": "ncn-w001", "runcmd": []any{"one"}},
		},
	}
}
