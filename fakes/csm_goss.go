package fakes

import (
	"encoding/json"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// gossState has the state of the nodes' health checks.
type gossState struct {
	failing  map[string]map[string]bool // node -> title
	password lifecycle.Secret           // required by the test of the switches
}

// gossRun is the output and exit status of one run of a suite.
type gossRun struct {
	text   []byte
	status int
}

// gossSuiteTests returns the tests of a suite (Cray-HPE/csm-testing). The upgrade suites have the
// tests of CSM 1.2, and the others a few similar ones.
func gossSuiteTests(suite string) []string {
	switch suite {
	case "ncn-upgrade-tests-master":
		return []string{
			"nodes-ready", "etcd-service", "etcd-members", "nexus-can-pull", "keycloak-healthy", "mounts-etcdlvm",
			"nodes-have-running-pods", "clock-skew", gatewayTest,
		}
	case "ncn-upgrade-tests-worker":
		return []string{
			"static-routes", "nodes-ready", "mounts-worker", "dedicated-drive", "nodes-have-running-pods",
			switchTest, "clock-skew", gatewayTest,
		}
	case "ncn-upgrade-tests-storage":
		return []string{
			"static-routes", "ceph-storage-health", "lvm-drives", "config-files", "clock-skew", "rgw-health",
		}
	case "ncn-healthcheck-master", "ncn-healthcheck-worker", "ncn-healthcheck-storage":
		return []string{"clock-skew", "disk-space", "hosts-resolve", "services-running"}
	case "ncn-healthcheck-master-single", "ncn-healthcheck-worker-single":
		return []string{"nodes-ready", "pods-running"}
	case "ncn-preflight-tests", "ncn-smoke-tests", "ncn-spire-healthchecks":
		return []string{"services-running"}
	}
	return nil
}

// switchTest is the test of the switches, which needs their password.
const switchTest = "bgp-neighbor"

// nodesReadyTest requires the status "Ready" in every line of kubectl get nodes, and so fails for
// "Ready,SchedulingDisabled" too (csm-testing 1.2 to 1.6, goss-k8s-nodes-ready.yaml).
const nodesReadyTest = "nodes-ready"

// gatewayTest fails while a pod of Istio's gateways does not run
// (goss-k8s-istio-pods-running.yaml).
const gatewayTest = "k8s-istio-pods-running"

// gossSuites is the directory of the suites on a node.
const gossSuites = "/opt/cray/tests/install/ncn/suites"

// hasGossSuite reports whether a suite is installed on the machine. One package has the suites of
// all roles, and is installed late in a boot.
func (m *Machine) hasGossSuite(suite string) bool {
	return m.bootFinished && gossSuiteTests(suite) != nil
}

// isGossSuiteFile reports whether the file of that name is one of a suite.
func (m *Machine) isGossSuiteFile(name string) bool {
	suite, yaml := strings.CutSuffix(path.Base(name), ".yaml")
	return yaml && path.Dir(name) == gossSuites && m.hasGossSuite(suite)
}

// FailGossTest makes a test fail on a node until [Cluster.HealGossTest], in all suites with a test
// of that title. If no suite has such a test, FailGossTest adds it to all suites.
func (c *Cluster) FailGossTest(node, title string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	if c.goss.failing[node] == nil {
		c.goss.failing[node] = map[string]bool{}
	}
	c.goss.failing[node][title] = true
}

// HealGossTest makes a test pass again after the given time.
func (c *Cluster) HealGossTest(node, title string, after time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	c.clock.ScheduleAfter(after, func() { delete(c.goss.failing[node], title) })
}

// RequireSwitchPassword makes the test of the switches fail unless it is run with this password.
func (c clusterInternals) RequireSwitchPassword(password lifecycle.Secret) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.goss.password = password
}

// RunGoss simulates `goss -g .../SUITE.yaml validate --format json` with SW_ADMIN_PASSWORD, and
// returns the output and exit status. ok is false for a suite that is not installed.
func (m machineInternals) RunGoss(suite string, password lifecycle.Secret) (text []byte, status int, ok bool) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.clock.RunDueTimers()
	if !m.hasGossSuite(suite) {
		return nil, 0, false
	}
	run := m.runGoss(suite, password)
	return run.text, run.status, true
}

// gossResult is a result in the form of goss v0.4.10.
type gossResult struct {
	Successful bool        `json:"successful"`
	Skipped    bool        `json:"skipped"`
	ID         string      `json:"resource-id"`
	Type       string      `json:"resource-type"`
	Property   string      `json:"property"`
	Title      string      `json:"title"`
	Meta       any         `json:"meta"`
	Result     int         `json:"result"`
	Err        any         `json:"err"`
	Matcher    gossMatcher `json:"matcher-result"`
	Start      time.Time   `json:"start-time"`
	End        time.Time   `json:"end-time"`
	Duration   int64       `json:"duration"`
	Line       string      `json:"summary-line"`
	Compact    string      `json:"summary-line-compact"`
}

type gossMatcher struct {
	Actual   int    `json:"actual"`
	Expected int    `json:"expected"`
	Message  string `json:"message"`
}

// gossTestDuration is the duration that results report. The simulated tests take no time.
const gossTestDuration = 100 * time.Millisecond

func (m *Machine) runGoss(suite string, password lifecycle.Secret) gossRun {
	titles := gossSuiteTests(suite)
	failing := m.c.goss.failing[m.node.Name]
	for title, fails := range failing {
		if fails && !isKnownGossTest(title) {
			titles = append(titles, title)
		}
	}
	slices.Sort(titles)
	at := m.c.clock.Now().UTC()
	results := []gossResult{}
	failed := 0
	for _, title := range titles {
		r := gossResult{Successful: true, ID: title, Type: "Command", Property: "exit-status", Title: title,
			Matcher: gossMatcher{Message: "to equal"}, Start: at, End: at.Add(gossTestDuration),
			Duration: int64(gossTestDuration)}
		head := "Command: " + title + ": exit-status:"
		r.Line, r.Compact = head+" matches expectation: 0", head+" matches expectation: 0"
		if title == nodesReadyTest {
			r.ID = "k8s_nodes_ready"
		}
		if failing[title] || title == nodesReadyTest && !m.c.kube.AreAllNodesReady(m.node.Name) ||
			title == gatewayTest && m.c.kube.HasPendingPod("istio-ingressgateway") ||
			title == switchTest && password.Reveal() != m.c.goss.password.Reveal() {
			failed++
			r.Successful, r.Result, r.Matcher.Actual = false, 1, 1
			r.Line = head + "\nExpected\n    1\nto equal\n    0"
			r.Compact = head + " Expected 1 to equal 0"
		}
		results = append(results, r)
	}
	took := gossTestDuration * time.Duration(len(results))
	text, _ := json.Marshal(map[string]any{"results": results, "summary": map[string]any{
		"test-count": len(results), "failed-count": failed, "skipped-count": 0, "total-duration": took,
		"summary-line": fmt.Sprintf("Count: %d, Failed: %d, Skipped: 0, Duration: %.3fs", len(results), failed,
			took.Seconds()),
	}})
	return gossRun{text: append(text, '\n'), status: min(failed, 1)}
}

func isKnownGossTest(title string) bool {
	for _, suite := range []string{
		"ncn-upgrade-tests-master", "ncn-upgrade-tests-worker", "ncn-upgrade-tests-storage", "ncn-healthcheck-worker",
		"ncn-healthcheck-worker-single",
	} {
		if slices.Contains(gossSuiteTests(suite), title) {
			return true
		}
	}
	return false
}

// runValidateScript simulates validate.sh.
func (m *Machine) runValidateScript(args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	line, _ := io.ReadAll(stdin)
	suite := args[0]
	if !m.hasGossSuite(suite) {
		fmt.Fprintf(stderr, "%s/%s.yaml is not there\n", gossSuites, suite)
		if m.bootFinished {
			return &exitError{66}
		}
		return &exitError{69}
	}
	run := m.runGoss(suite, lifecycle.NewSecret(strings.TrimSuffix(string(line), "\n")))
	_, _ = stdout.Write(run.text)
	return nil
}
