package fakes

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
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

// gossSuites is the directory of the suites on a node.
const gossSuites = "/opt/cray/tests/install/ncn/suites"

// hasGossSuite reports whether a suite is installed on the machine. One package has the suites of
// all roles, and is installed late in a boot.
func (m *Machine) hasGossSuite(suite string) bool {
	return m.bootFinished && gossSuiteBits[suite] != 0
}

// isGossSuiteFile reports whether name is the path of an installed suite.
func (m *Machine) isGossSuiteFile(name string) bool {
	suite, yaml := strings.CutSuffix(path.Base(name), ".yaml")
	return yaml && path.Dir(name) == gossSuites && m.hasGossSuite(suite)
}

// FailGossTest makes a test fail on a node in every suite that has a test with that title, until
// [Cluster.FixGossTest] is called. If the release has no such test, FailGossTest adds it to all
// suites. Titles are short names of HPE's test files, such as "bgp-neighbor", "clock-skew" and
// "nodes-ready".
func (c *Cluster) FailGossTest(node, title string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	if c.goss.failing[node] == nil {
		c.goss.failing[node] = map[string]bool{}
	}
	c.goss.failing[node][title] = true
}

// FixGossTest makes a test pass again after the given time.
func (c *Cluster) FixGossTest(node, title string, after time.Duration) {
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
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	if !m.hasGossSuite(suite) {
		return nil, 0, false
	}
	run := m.runGoss(suite, password)
	return run.text, run.status, true
}

// gossResult has the fields of a goss v0.4.10 result that describe the outcome. The other fields
// would slow down every simulated run.
type gossResult struct {
	Successful bool   `json:"successful"`
	ID         string `json:"resource-id"`
	Type       string `json:"resource-type"`
	Property   string `json:"property"`
	Title      string `json:"title"`
	Result     int    `json:"result"`
	Line       string `json:"summary-line,omitempty"`
}

func (t gossTest) render(passed bool) []byte {
	r := gossResult{Successful: passed, ID: t.id, Type: "Command", Property: "exit-status", Title: t.title}
	if parts := strings.Split(t.id, ": "); len(parts) == 3 {
		r.Type, r.ID, r.Property = parts[0], parts[1], parts[2]
	}
	if !passed {
		r.Result = 1
		r.Line = fmt.Sprintf("%s: %s: %s:\nExpected\n    1\nto equal\n    0", r.Type, r.ID, r.Property)
	}

	text, _ := json.Marshal(r)
	return text
}

// passedGossResults has the JSON of each of gossTests when the test passes.
var passedGossResults = sync.OnceValue(func() (results [][]byte) {
	for _, t := range gossTests {
		results = append(results, t.render(true))
	}
	return results
})

func (m *Machine) runGoss(suite string, password lifecycle.Secret) gossRun {
	failing := m.cluster.goss.failing[m.node.Name]
	unknown := maps.Clone(failing) // failing tests that the release does not have
	bit := gossSuiteBits[suite]

	var results [][]byte
	failed := 0
	for i, t := range gossTests {
		if !t.existsIn(m.cluster.Release()) {
			continue
		}
		delete(unknown, t.title)
		switch {
		case t.suites&bit == 0:
		case failing[t.title] || !m.passesGossTest(t.title, password):
			failed++
			results = append(results, t.render(false))
		default:
			results = append(results, passedGossResults()[i])
		}
	}
	for _, title := range slices.Sorted(maps.Keys(unknown)) {
		failed++
		results = append(results, gossTest{title: title, id: title}.render(false))
	}

	text := fmt.Appendf(nil, `{"results":[%s],"summary":{"test-count":%d,"failed-count":%d}}`+"\n",
		bytes.Join(results, []byte(",")), len(results), failed)
	return gossRun{text: text, status: min(failed, 1)}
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
