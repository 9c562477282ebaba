package bss

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/hostlock"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Config configures a client.
type Config struct {
	// URL is the part before /boot/v1, such as "https://api-gw-service-nmn.local/apis/bss".
	URL string
	// HTTP sets the CA bundle, proxy, tracing, and the timeout of each request attempt. Default: a
	// plain client, and 30 s.
	HTTP   *http.Client
	Tokens lifecycle.TokenSource // default: no token is sent
}

// client is the API of [New].
type client struct {
	hostlock.Locks
	http *httpx.Client
}

var _ API = (*client)(nil)

// New returns an [API] over HTTP, for Cray-HPE/hms-bss and OpenCHAMI/bss, and does no I/O. With an
// invalid Config, every call returns Invalid. Share one client in a process, so that its updates
// are serialized.
//
// Errors have these kinds: Unauthenticated for 401, after a retry with a fresh token; Denied for
// 403; NotFound for 404; Conflict for 400 "Already exists"; Invalid for other 4xx, and for
// responses that are not from the API, such as 200 "Hello World!" for an unknown path; Unavailable
// for 5xx and for no response; Unknown for a write whose response was lost. Reads are retried a few
// times; writes are retried only if nothing was sent.
func New(cfg Config) API {
	return &client{http: httpx.New(httpx.Config{
		Service: "BSS", URL: cfg.URL, HTTP: cfg.HTTP, Tokens: cfg.Tokens, MaxBytes: 8 << 20,
	})}
}

// validHostOrEmpty returns host if it is a valid name, and otherwise "", so that arbitrary text
// cannot garble the prefix of an error.
func validHostOrEmpty(host string) string {
	if CheckHostName(host) != nil {
		return ""
	}
	return host
}

const bootParametersPath = "/boot/v1/bootparameters"

// Get returns the entry of host, or a NotFound error (GET /boot/v1/bootparameters?name=).
func (c *client) Get(ctx context.Context, host string) (Entry, error) {
	e, err := c.getEntry(ctx, host)
	return e, lifecycle.Wrap(err, validHostOrEmpty(host))
}

func (c *client) getEntry(ctx context.Context, host string) (Entry, error) {
	if err := CheckHostName(host); err != nil {
		return Entry{}, err
	}

	var entries []Entry
	r := httpx.Request{Method: http.MethodGet, Path: bootParametersPath, Query: url.Values{"name": {host}}}
	if _, err := c.http.Do(ctx, r, &entries); err != nil {
		return Entry{}, err
	}

	// The response may be null, or contain other hosts, whose entries must not be edited.
	for _, e := range entries {
		if slices.ContainsFunc(e.Hosts, func(h string) bool { return strings.EqualFold(h, host) }) {
			return e, nil
		}
	}
	return Entry{}, lifecycle.NotFound.Errorf("BSS has no entry for this xname: check the xname")
}

// Patch changes parts of the entry of p.Host, or returns a NotFound error (PATCH
// /boot/v1/bootparameters). The request is sent once.
func (c *client) Patch(ctx context.Context, p Patch) error {
	return lifecycle.Wrap(c.patchEntry(ctx, p), validHostOrEmpty(p.Host))
}

func (c *client) patchEntry(ctx context.Context, p Patch) error {
	if err := CheckHostName(p.Host); err != nil {
		return err
	}

	body := struct {
		Hosts     []string        `json:"hosts"`
		Params    string          `json:"params,omitempty"`
		Kernel    string          `json:"kernel,omitempty"`
		Initrd    string          `json:"initrd,omitempty"`
		CloudInit json.RawMessage `json:"cloud-init,omitempty"`
	}{[]string{p.Host}, p.Params, p.Kernel, p.Initrd, p.CloudInit}
	_, err := c.http.Do(ctx, httpx.Request{Method: http.MethodPatch, Path: bootParametersPath, JSON: body}, nil)
	return err
}

// Put creates or replaces a whole entry (PUT /boot/v1/bootparameters; OpenCHAMI refuses POST for
// Global). The request is sent once. The service gives the entry a new referral token, which
// disturbs running BOS sessions: prefer [Update].
func (c *client) Put(ctx context.Context, e Entry) error {
	host := ""
	if len(e.Hosts) > 0 {
		host = e.Hosts[0]
	}
	return lifecycle.Wrap(c.putEntry(ctx, e), validHostOrEmpty(host))
}

func (c *client) putEntry(ctx context.Context, e Entry) error {
	// For an entry without hosts, the service returns 200 and stores nothing.
	if len(e.Hosts) != 1 {
		return lifecycle.Invalid.Errorf("the entry has %d hosts: specify exactly one", len(e.Hosts))
	}
	if err := CheckHostName(e.Hosts[0]); err != nil {
		return err
	}

	_, err := c.http.Do(ctx, httpx.Request{Method: http.MethodPut, Path: bootParametersPath, JSON: e}, nil)
	var status *httpx.StatusError
	if errors.As(err, &status) && status.Status == http.StatusBadRequest &&
		strings.Contains(status.Detail, "Already exists") {
		return lifecycle.Conflict.Errorf("%w", err)
	}
	return err
}

// LastFetchTime returns when host last fetched the endpoint, in Unix seconds; 0 means never (GET
// /boot/v1/endpoint-history).
func (c *client) LastFetchTime(ctx context.Context, host, endpoint string) (int64, error) {
	at, err := c.readLastFetchTime(ctx, host, endpoint)
	return at, lifecycle.Wrap(err, validHostOrEmpty(host))
}

func (c *client) readLastFetchTime(ctx context.Context, host, endpoint string) (int64, error) {
	if err := CheckHostName(host); err != nil {
		return 0, err
	}
	// For any other endpoint, the service returns [], which would mean "never".
	if endpoint != BootScript && endpoint != UserData {
		return 0, lifecycle.Invalid.Errorf(
			"%q is not recorded by BSS: must be %s or %s", endpoint, BootScript, UserData)
	}

	var history []struct {
		Name     string `json:"name"`
		Endpoint string `json:"endpoint"`
		Last     int64  `json:"last_epoch"`
	}
	r := httpx.Request{
		Method: http.MethodGet, Path: "/boot/v1/endpoint-history",
		Query: url.Values{"name": {host}, "endpoint": {endpoint}},
	}
	if _, err := c.http.Do(ctx, r, &history); err != nil {
		return 0, err
	}

	var last int64
	for _, h := range history {
		if strings.EqualFold(h.Name, host) && h.Endpoint == endpoint {
			last = max(last, h.Last)
		}
	}
	return last, nil
}
