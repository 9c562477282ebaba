package csm

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// cfsClient implements [Configuration] with the Configuration Framework Service
// (Cray-HPE/config-framework-service, api/openapi.yaml). It calls GET
// {gateway}/apis/cfs/v3/components/{xname}, or v2, which has the same fields in camelCase.
//
// The client tries v3 and then v2, and remembers the version that responded. It is safe for
// concurrent use.
type cfsClient struct {
	http            *httpx.Client
	detectedVersion atomic.Int32 // the version that responded; 0 until then
}

var _ Configuration = (*cfsClient)(nil)

// newCFSClient does no I/O. If cfg is invalid, the first request returns Invalid.
func newCFSClient(cfg Config) *cfsClient {
	return &cfsClient{http: cfg.newServiceClient("CFS", "/apis/cfs", 1<<20)}
}

// Component returns the CFS state of the node at xname. Errors:
//
//   - NotFound: CFS itself does not know the component.
//   - Invalid: xname is not a node's xname, or the gateway has no CFS.
//   - Internal: the response violates the CFS API, for example with an unknown status. A guess
//     could mistake an unconfigured node for a configured one.
//   - Unauthenticated, Denied, Unavailable, Canceled, Timeout.
func (c *cfsClient) Component(ctx context.Context, xname string) (Component, error) {
	comp, err := c.getComponent(ctx, xname)
	return comp, lifecycle.Wrap(err, "")
}

func (c *cfsClient) getComponent(ctx context.Context, xname string) (Component, error) {
	if !nodeXNamePattern.MatchString(xname) { // xname becomes part of the URL path
		return Component{}, lifecycle.Invalid.Errorf(
			"%q is not the xname of a node: specify one such as x3000c0s7b0n0", xname)
	}

	versions := []int{3, 2}
	if detected := c.detectedVersion.Load(); detected != 0 {
		versions = []int{int(detected)}
	}
	for _, version := range versions {
		comp, err := c.getComponentViaAPIVersion(ctx, version, xname)
		if errors.Is(err, errNoRoute) {
			continue
		}
		if err == nil || lifecycle.KindOf(err) == lifecycle.NotFound {
			c.detectedVersion.Store(int32(version))
		}
		return comp, err
	}
	return Component{}, lifecycle.Invalid.Errorf("no CFS API responds at the gateway (tried version %s): "+
		"check that CFS is installed, and the gateway's URL", formatCFSVersions(versions))
}

func formatCFSVersions(versions []int) string {
	if len(versions) == 1 {
		return strconv.Itoa(versions[0])
	}
	return "3 and 2"
}

// errNoRoute means that CFS does not serve the request path. The component itself may exist.
var errNoRoute = errors.New("CFS has no such version of its API")

func (c *cfsClient) getComponentViaAPIVersion(ctx context.Context, version int, xname string) (Component, error) {
	var response componentV3
	var err error
	if version == 2 {
		var v2 componentV2
		_, err = c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: "/v2/components/" + xname}, &v2)
		response = componentV3(v2)
	} else {
		_, err = c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: "/v3/components/" + xname}, &response)
	}

	switch {
	case lifecycle.KindOf(err) == lifecycle.NotFound && !isComponentNotFound(err, xname):
		return Component{}, errNoRoute
	case err != nil:
		return Component{}, err
	}
	return response.toComponent(xname)
}

// isComponentNotFound reports whether a 404 refers to the component rather than to the path. CFS
// names a missing component ("Component x… could not be found"); a 404 from its web framework or
// from a gateway does not.
func isComponentNotFound(err error, xname string) bool {
	var status *httpx.StatusError
	return errors.As(err, &status) && strings.HasPrefix(status.Detail, "Component "+xname+" ")
}

// componentV3 holds the needed fields of a component in version 3 of the API (V3ComponentData).
// Optional fields are pointers.
type componentV3 struct {
	ID      string  `json:"id"`
	Status  *string `json:"configuration_status"`
	Enabled *bool   `json:"enabled"`
	Desired *string `json:"desired_config"`
	Errors  *int    `json:"error_count"`
}

// componentV2 holds the same fields in version 2 of the API (V2ComponentState).
type componentV2 struct {
	ID      string  `json:"id"`
	Status  *string `json:"configurationStatus"`
	Enabled *bool   `json:"enabled"`
	Desired *string `json:"desiredConfig"`
	Errors  *int    `json:"errorCount"`
}

// toComponent validates a response and converts it.
func (v componentV3) toComponent(xname string) (Component, error) {
	fail := func(format string, args ...any) (Component, error) {
		return Component{}, lifecycle.Internal.Errorf("CFS responded for %s "+format,
			append([]any{xname}, args...)...)
	}
	switch {
	case v.ID != xname:
		return fail("with the component %.64q: check the proxies between this program and CFS", v.ID)
	case v.Status == nil:
		return fail("without a configuration status: see `cray cfs components describe %s`", xname)
	case v.Enabled == nil:
		return fail("without saying whether it is enabled: see `cray cfs components describe %s`", xname)
	case v.Errors != nil && *v.Errors < 0:
		return fail("with %d errors", *v.Errors)
	}

	comp := Component{Status: ComponentStatus(*v.Status), Enabled: *v.Enabled}
	switch comp.Status {
	case Unconfigured, Configuring, FailedConfig, FullyConfigured:
	default:
		return fail("with the unknown status %.64q: set the component's desired configuration again, or update "+
			"this program", *v.Status)
	}

	if v.Desired != nil {
		comp.Desired = *v.Desired
	}
	if v.Errors != nil {
		comp.Errors = *v.Errors
	}
	return comp, nil
}

// CheckConfiguration returns nil if the named configuration exists (GET /configurations/NAME), and
// NotFound if it does not. Other errors are the same as for Component.
func (c *cfsClient) CheckConfiguration(ctx context.Context, name string) error {
	if !configurationName.MatchString(name) {
		return lifecycle.Invalid.Errorf("%.100q is not the name of a configuration", name)
	}
	_, err := c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: "/v3/configurations/" + name}, nil)
	if errors.Is(err, lifecycle.NotFound) {
		_, err = c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: "/v2/configurations/" + name}, nil)
	}
	return lifecycle.Wrap(err, "")
}

// SetDesired sets a node's desired configuration and enables or disables its component (PATCH
// /components/XNAME). Booting the node also enables the component. Errors are the same as for
// Component.
func (c *cfsClient) SetDesired(ctx context.Context, xname, name string, enabled bool) error {
	if _, err := c.getComponent(ctx, xname); err != nil { // detects the API version
		return lifecycle.Wrap(err, "")
	}

	path := "/v3/components/"
	body := map[string]any{"enabled": enabled, "desired_config": name}
	if c.detectedVersion.Load() == 2 {
		path = "/v2/components/"
		body = map[string]any{"enabled": enabled, "desiredConfig": name}
	}
	request := httpx.Request{Method: http.MethodPatch, Path: path + xname, JSON: body, Repeatable: true}
	_, err := c.http.Do(ctx, request, nil)
	return lifecycle.Wrap(err, "")
}
