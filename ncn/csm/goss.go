package csm

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// Goss is the [ncn.Goss] of the goss-servers of a CSM site (Cray-HPE/csm-testing,
// goss-testing/dat/goss-servers.cfg): one `goss serve` for each suite, on the node itself, at
// http://NODE.hmn:PORT/SUITE. Goss sends no token, because the goss-servers need none. Goss is safe
// for concurrent use.
//
// Config.Timeout bounds one answer, which takes as long as the suite's tests; 0 means that of HTTP,
// or else 10 minutes.
type Goss struct {
	http  *http.Client
	nodes map[string]Override
}

var _ ncn.Goss = (*Goss)(nil)

const (
	gossTimeout  = 10 * time.Minute
	maxGossBytes = 8 << 20
)

// NewGoss returns the client, and does no I/O. The zero Config is valid.
func NewGoss(cfg Config) *Goss {
	hc := http.Client{}
	if cfg.HTTP != nil {
		hc = *cfg.HTTP
	}
	switch {
	case cfg.Timeout > 0:
		hc.Timeout = cfg.Timeout
	case hc.Timeout <= 0:
		hc.Timeout = gossTimeout
	}
	hc.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Goss{http: &hc, nodes: cfg.Nodes}
}

// suiteEndpoint is the port of a suite, and the roles of the nodes that serve the suite.
type suiteEndpoint struct {
	port  int
	roles []lifecycle.Role
}

var (
	onMasters = []lifecycle.Role{lifecycle.Master}
	onWorkers = []lifecycle.Role{lifecycle.Worker}
	onStorage = []lifecycle.Role{lifecycle.Storage}
	onAll     = []lifecycle.Role{lifecycle.Master, lifecycle.Worker, lifecycle.Storage}
)

// lookupSuiteEndpoint returns the port and the roles of a suite. No goss-server serves the upgrade
// suites.
func lookupSuiteEndpoint(name string) (suiteEndpoint, bool) {
	s, ok := map[string]suiteEndpoint{
		"ncn-preflight-tests":    {8994, onAll},
		"ncn-smoke-tests":        {8995, onAll},
		"ncn-spire-healthchecks": {8996, onAll},

		"ncn-healthcheck-master":        {8997, onMasters},
		"ncn-healthcheck-worker":        {8997, onWorkers},
		"ncn-healthcheck-storage":       {8997, onStorage},
		"ncn-healthcheck-master-single": {8998, onMasters},
		"ncn-healthcheck-worker-single": {8998, onWorkers},

		"ncn-afterpitreboot-healthcheck-master":        {8999, onMasters},
		"ncn-afterpitreboot-healthcheck-worker":        {8999, onWorkers},
		"ncn-afterpitreboot-healthcheck-storage":       {8999, onStorage},
		"ncn-afterpitreboot-healthcheck-worker-single": {9000, onWorkers},

		"ncn-kubernetes-tests-master":                       {9001, onMasters},
		"ncn-kubernetes-tests-worker":                       {9001, onWorkers},
		"ncn-kubernetes-tests-master-single":                {9002, onMasters},
		"ncn-afterpitreboot-kubernetes-tests-master-single": {9003, onMasters},
		"ncn-afterpitreboot-kubernetes-tests-worker-single": {9003, onWorkers},
		"ncn-kubernetes-tests-cluster":                      {9004, onMasters},
		"ncn-storage-tests":                                 {9004, onStorage},

		"ncn-cms-tests": {
			9005, []lifecycle.Role{lifecycle.Master, lifecycle.Worker},
		},
		"ncn-hms-ct-tests":                                   {9006, onMasters},
		"ncn-post-csm-service-upgrade-tests":                 {9007, onMasters},
		"ncn-healthcheck-master-single-post-service-upgrade": {9008, onMasters},
	}[name]
	return s, ok
}

// Check runs a suite on the node (GET), and returns the test results. Failed tests are not an
// error; goss reports them with status 503. Check does not retry. Errors:
//
//   - Invalid: a bad node name, or a bad URL in Config.Nodes.
//   - NotFound: nodes of that role, or this node, do not serve the suite.
//   - Unavailable: no answer, or a server error without results. The servers start late in a node's
//     boot.
//   - Internal: the answer is not from goss, has no test, or is larger than 8 MiB.
//   - Canceled, Timeout.
func (g *Goss) Check(ctx context.Context, node lifecycle.Node, suite string) (ncn.Answer, error) {
	a, err := g.runSuite(ctx, node, suite)
	return a, lifecycle.Wrap(err, "csm.Goss.Check", node.Name)
}

func (g *Goss) runSuite(ctx context.Context, node lifecycle.Node, name string) (ncn.Answer, error) {
	target, err := g.suiteURL(node, name)
	if err != nil {
		return ncn.Answer{}, err
	}
	a, err := g.fetchResults(ctx, node, target)
	// CSM 1.2 has a port for each role, and another suite at 8997 (csm-testing,
	// start-goss-servers.sh).
	oldPort := map[string]string{
		"ncn-healthcheck-master": "8994", "ncn-healthcheck-worker": "9000", "ncn-healthcheck-storage": "9001",
	}[name]
	if errors.Is(err, lifecycle.NotFound) && oldPort != "" && g.nodes[node.Name].Goss == "" {
		return g.fetchResults(ctx, node, "http://"+node.Name+".hmn:"+oldPort+"/"+name)
	}
	return a, err
}

func (g *Goss) fetchResults(ctx context.Context, node lifecycle.Node, target string) (ncn.Answer, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return ncn.Answer{}, lifecycle.Invalid.Errorf(
			"the URL of the health checks of %s is invalid: correct it in Nodes", node.Name)
	}
	req.Header.Set("Accept", "application/json")
	asked := time.Now()
	resp, err := g.http.Do(req)
	if err != nil {
		return ncn.Answer{}, newGossRequestError(ctx, target, err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxGossBytes+1))
	if err != nil {
		return ncn.Answer{}, newGossRequestError(ctx, target, err)
	}
	a, err := parseGossResponse(resp.StatusCode, body, target)
	a.Requested = requestTimeOnServer(resp.Header, asked)
	return a, err
}

// suiteURL returns the URL of a suite on a node.
func (g *Goss) suiteURL(node lifecycle.Node, name string) (string, error) {
	if err := lifecycle.CheckName(node.Name); err != nil {
		return "", err
	}
	s, known := lookupSuiteEndpoint(name)
	switch {
	case !known:
		return "", lifecycle.NotFound.Errorf(
			"no goss server of CSM serves the suite %.100q: name another, or run it over SSH", name)
	case !slices.Contains(s.roles, node.Role):
		return "", lifecycle.NotFound.Errorf("the suite %s is not served on a %s: name one of that role",
			name, node.Role)
	}
	base := g.nodes[node.Name].Goss
	if base == "" {
		return "http://" + node.Name + ".hmn:" + strconv.Itoa(s.port) + "/" + name, nil
	}
	u, err := url.Parse(base)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.RawQuery != "" ||
		u.Fragment != "" || u.User != nil {
		return "", lifecycle.Invalid.Errorf("the URL of the health checks of %s is not of the form "+
			"http://host[:port][/prefix]: correct it in Nodes", node.Name)
	}
	return strings.TrimRight(base, "/") + "/" + name, nil
}

// newGossRequestError returns the error for a missing or incomplete answer.
func newGossRequestError(ctx context.Context, target string, err error) error {
	if ctx.Err() != nil {
		return lifecycle.KindOf(ctx.Err()).Errorf("stopped while waiting for %s: %w", target, ctx.Err())
	}
	return lifecycle.Unavailable.Errorf("no answer (%w): check that goss-servers runs on the node, and that the "+
		"hardware management network is reachable", err)
}

func parseGossResponse(status int, body []byte, target string) (ncn.Answer, error) {
	if len(body) > maxGossBytes {
		return ncn.Answer{}, lifecycle.Internal.Errorf(
			"%s answered with more than 8 MiB: check which program listens there", target)
	}
	switch {
	case status == http.StatusNotFound:
		return ncn.Answer{}, lifecycle.NotFound.Errorf(
			"%s: 404: the node does not serve this suite; see the release's goss-servers.cfg", target)
	case status != http.StatusOK && status < 500:
		return ncn.Answer{}, lifecycle.Internal.Errorf(
			"%s: %d: goss answers only 200 or 503; check which program listens there", target, status)
	}
	a, err := ncn.ParseGoss(body)
	if err != nil && status >= 500 {
		return ncn.Answer{}, lifecycle.Unavailable.Errorf(
			"%s: %d without goss results: see the log of goss-servers on the node", target, status)
	}
	if err != nil {
		return ncn.Answer{}, lifecycle.Internal.Errorf("%s: %w", target, err)
	}
	return a, nil
}

// requestTimeOnServer returns the time of the request by the server's clock, to be compared with
// the times of the tests, which are by the same clock. The header Date (RFC 9110, section 6.6.1)
// has the time of the answer, rounded down to a second. Without a Date, requestTimeOnServer assumes
// that both clocks agree.
func requestTimeOnServer(h http.Header, sent time.Time) time.Time {
	date, err := http.ParseTime(h.Get("Date"))
	if err != nil {
		return sent.UTC()
	}
	return date.Add(-time.Since(sent)).UTC()
}
