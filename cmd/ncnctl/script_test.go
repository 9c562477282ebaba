package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/sitefile"
)

// runExpectingExitCode implements the script command "exits CODE ARG…". It runs ncnctl, and fails
// unless ncnctl exits with CODE.
func runExpectingExitCode() {
	want, err := strconv.Atoi(os.Args[1])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}

	got := run(context.Background(), os.Args[2:], os.Stdin, os.Stdout, os.Stderr, os.Getenv)
	if got != want {
		fmt.Fprintf(os.Stderr, "exit code %d, want %d\n", got, want)
		os.Exit(1)
	}
}

type (
	labKey     struct{}
	releaseKey struct{} // the value is a *func() that "hold" sets and "release" calls
)

func TestScripts(t *testing.T) {
	all, err := filepath.Glob("testdata/script/*.txtar")
	require.NoError(t, err)
	quick := []string{"testdata/script/help.txtar", "testdata/script/refuse.txtar", "testdata/script/storage.txtar"}
	runScripts(t, level.Sample(quick, all))
}

func TestSlowScripts(t *testing.T) {
	level.SkipUnlessFull(t, "waits for nodes in real time")

	files, err := filepath.Glob("testdata/script/slow/*.txtar")
	require.NoError(t, err)
	runScripts(t, files)
}

// runScripts runs each script in the directory of its own lab, where it finds site.yaml. A file
// named "speed" in a script sets the lab's speed. BSS records boot script fetches in whole seconds,
// so at the default speed of 1000, a script must not boot the same node twice.
// A file named "nodes" sets the numbers of masters, workers and storage nodes, such as "1 4 1".
func runScripts(t *testing.T, files []string) {
	require.NotEmpty(t, files)
	testscript.Run(t, testscript.Params{
		Files:               files,
		UpdateScripts:       *update,
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Setup:               startScriptLab,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"await":      waitForJournalMatch,
			"control":    callControlAPI,
			"download":   downloadNodeFiles,
			"fault":      injectFault,
			"faultafter": injectFaultAfterMatch,
			"fetch":      fetchURL,
			"hold":       holdRuns,
			"installed":  waitUntilInstalled,
			"invariants": checkInvariants,
			"latest":     setLatestJobID,
			"node":       checkNodeState,
			"plainsite":  stripCrayServices,
			"release":    releaseRuns,
			"untouched":  checkLabUnchanged,
		},
	})
}

func startScriptLab(env *testscript.Env) error {
	cfg := lab.Config{Dir: filepath.Join(env.WorkDir, "lab"), Masters: 1, Workers: 4, Storage: 1, Speed: 1000}
	cfg.Release = fakes.CSM12 // the scripts name its images
	if text, err := os.ReadFile(filepath.Join(env.WorkDir, "speed")); err == nil {
		if _, err := fmt.Sscan(string(text), &cfg.Speed); err != nil {
			return err
		}
	}
	if text, err := os.ReadFile(filepath.Join(env.WorkDir, "nodes")); err == nil {
		if _, err := fmt.Sscan(string(text), &cfg.Masters, &cfg.Workers, &cfg.Storage); err != nil {
			return err
		}
	}

	l, err := lab.Start(context.Background(), cfg)
	if err != nil {
		return err
	}
	env.Defer(func() { _ = l.Close() })

	env.Vars = append(env.Vars, "TZ=UTC", noRaceSleep)
	env.Values[labKey{}] = l
	env.Values[releaseKey{}] = new(func())
	env.Cd = cfg.Dir
	return nil
}

func labOf(ts *testscript.TestScript) *lab.Lab { return ts.Value(labKey{}).(*lab.Lab) }

// checkInvariants implements "invariants": no invariant of the library may have been broken in the
// lab.
func checkInvariants(ts *testscript.TestScript, _ bool, _ []string) {
	if violations := labOf(ts).Violations(); len(violations) > 0 {
		ts.Fatalf("broken invariants: %v", violations)
	}
}

// waitForJournalMatch implements "await PATTERN": it waits until a journal of the lab has a match.
func waitForJournalMatch(ts *testscript.TestScript, _ bool, args []string) {
	pattern := regexp.MustCompile(args[0])
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		if hasJournalMatch(ts.MkAbs("journal"), pattern) {
			return
		}
	}
	ts.Fatalf("no journal has a match for %s", args[0])
}

// waitUntilInstalled implements "installed NODE": it waits until the node has a new system.
func waitUntilInstalled(ts *testscript.TestScript, _ bool, args []string) {
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for _, n := range labOf(ts).Nodes() {
			if n.Name == args[0] && n.Generation > 1 {
				return
			}
		}
	}
	ts.Fatalf("%s was not installed", args[0])
}

func hasJournalMatch(dir string, pattern *regexp.Regexp) bool {
	files, _ := filepath.Glob(filepath.Join(dir, "runs", "*.jsonl"))
	for _, f := range files {
		if text, err := os.ReadFile(f); err == nil && pattern.Match(text) {
			return true
		}
	}
	return false
}

// injectFaultAfterMatch implements "faultafter PATTERN JSON": the fault hits the first call of its
// operation after a journal has a match.
func injectFaultAfterMatch(ts *testscript.TestScript, _ bool, args []string) {
	l := labOf(ts)
	dir := ts.MkAbs("journal")
	pattern := regexp.MustCompile(args[0])
	var fault struct{ Op fakes.Op }
	ts.Check(json.Unmarshal([]byte(args[1]), &fault))

	inject := sync.OnceValue(func() error {
		l.Cluster().OnCall(nil, nil)
		return labtest.InjectFault(context.Background(), l, args[1])
	})
	l.Cluster().OnCall(func(c fakes.Call) error {
		if c.Op == fault.Op && hasJournalMatch(dir, pattern) {
			return inject()
		}
		return nil
	}, nil)
}

// injectFault implements "fault JSON": it arms a fault in the lab.
func injectFault(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(labtest.InjectFault(context.Background(), labOf(ts), args[0]))
}

// holdRuns implements "hold": until "release", it blocks every run at the end of its power-on step,
// however long the script's other commands take. It does so by making BSS hang for that node, so a
// command that queries the node in the meantime waits for its timeout.
func holdRuns(ts *testscript.TestScript, _ bool, _ []string) {
	gate := make(chan struct{})
	open := sync.OnceFunc(func() { close(gate) })
	ts.Defer(open)
	*ts.Value(releaseKey{}).(*func()) = open

	var poweredOn sync.Map // hosts
	labOf(ts).Cluster().OnCall(func(c fakes.Call) error {
		if c.Op == fakes.PowerSet && c.Detail == "on" {
			poweredOn.Store(c.Host, true)
		}
		if _, ok := poweredOn.Load(c.Host); ok && c.Op == fakes.BSSHistory {
			<-gate
		}
		return nil
	}, nil)
}

// releaseRuns implements "release": it unblocks the runs that "hold" has blocked.
func releaseRuns(ts *testscript.TestScript, _ bool, _ []string) {
	labOf(ts).Cluster().OnCall(nil, nil)
	release := *ts.Value(releaseKey{}).(*func())
	release()
}

// fetchURL implements "fetch FILE PATH STATUS TO". It waits until FILE contains a server's URL,
// requests PATH, checks the status, and saves the body as TO. With @NAME, the path is read from a
// file.
func fetchURL(ts *testscript.TestScript, _ bool, args []string) {
	urlFile, pathArg, wantStatus, outFile := args[0], args[1], args[2], args[3]

	base, err := os.ReadFile(ts.MkAbs(urlFile))
	for end := time.Now().Add(waitTimeout); err != nil && time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		base, err = os.ReadFile(ts.MkAbs(urlFile))
	}
	ts.Check(err)
	path := pathArg
	if file, ok := strings.CutPrefix(path, "@"); ok {
		path = ts.ReadFile(file)
	}

	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSpace(string(base))+path, nil)
	ts.Check(err)
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	ts.Check(err)
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(outFile), body, 0o600))
	if strconv.Itoa(resp.StatusCode) != wantStatus {
		ts.Fatalf("%s: %s, want %s:\n%s", pathArg, resp.Status, wantStatus, body)
	}
}

// callControlAPI implements "control METHOD PATH JSON": a request to the lab's control endpoint.
func callControlAPI(ts *testscript.TestScript, _ bool, args []string) {
	method, path, body := args[0], args[1], args[2]

	s, err := sitefile.Load(labOf(ts).SiteFile())
	ts.Check(err)
	defer s.Close()

	req, err := http.NewRequestWithContext(context.Background(), method, s.File.Gateway+path, strings.NewReader(body))
	ts.Check(err)
	resp, err := http.DefaultClient.Do(req)
	ts.Check(err)
	defer resp.Body.Close()
	if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusNoContent {
		ts.Fatalf("%s: %s", resp.Status, text)
	}
}

// stripCrayServices implements "plainsite [FILE]": it removes Cray services, credentials, BMCs and
// backups from site.yaml, and appends FILE.
func stripCrayServices(ts *testscript.TestScript, _ bool, args []string) {
	rig.HideCSM(labOf(ts).Cluster())

	var f sitefile.File
	ts.Check(yaml.Unmarshal([]byte(ts.ReadFile("site.yaml")), &f))
	for name, n := range f.Nodes {
		f.Nodes[name] = sitefile.Node{Addr: n.Addr}
	}

	text, err := yaml.Marshal(sitefile.File{
		Cluster: f.Cluster, Kubeconfig: f.Kubeconfig, SSH: f.SSH, Journal: f.Journal, Nodes: f.Nodes, Poll: f.Poll,
		Settle: f.Settle,
	})
	ts.Check(err)
	for _, file := range args {
		text = append(text, ts.ReadFile(file)...)
	}
	ts.Check(os.WriteFile(ts.MkAbs("site.yaml"), text, 0o600))
}

// downloadNodeFiles implements "download NODE DIR TO": it copies the files below a directory of a
// node.
func downloadNodeFiles(ts *testscript.TestScript, _ bool, args []string) {
	node, dir, localDir := args[0], args[1], args[2]

	m := labOf(ts).Cluster().Machine(node)
	ts.Check(copyNodeFiles(m, dir, ts.MkAbs(localDir)))
}

func copyNodeFiles(m *fakes.Machine, dir, localDir string) error {
	for _, name := range m.ListPathsUnder(dir) {
		text, err := m.ReadFile(name)
		if err != nil {
			continue // a directory
		}
		to := localDir + strings.TrimPrefix(name, dir)
		if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(to, text, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// checkLabUnchanged implements "untouched": the lab must not have recorded any write.
func checkLabUnchanged(ts *testscript.TestScript, _ bool, _ []string) {
	if writes := labOf(ts).Cluster().Calls(); len(writes) > 0 {
		c := writes[0]
		ts.Fatalf("%s %s on %s: %s", c.Op, c.Name, c.Host, c.Detail)
	}
}

// checkNodeState implements "node NAME GENERATION armed|disarmed": the node must be in that state.
func checkNodeState(ts *testscript.TestScript, _ bool, args []string) {
	name, generation, armedState := args[0], args[1], args[2]

	for _, n := range labOf(ts).Nodes() {
		if n.Name != name {
			continue
		}
		if want := generation + " " + armedState; formatNodeState(n) != want {
			ts.Fatalf("%s is %s, want %s", n.Name, formatNodeState(n), want)
		}
		return
	}
	ts.Fatalf("there is no node %s", name)
}

func formatNodeState(n lab.Node) string {
	if n.Armed {
		return fmt.Sprintf("%d armed", n.Generation)
	}
	return fmt.Sprintf("%d disarmed", n.Generation)
}

// setLatestJobID implements "latest NAME": it puts the ID of the newest job into the variable NAME.
func setLatestJobID(ts *testscript.TestScript, _ bool, args []string) {
	jobs, err := job.New(journal.NewDir(ts.MkAbs("journal"))).List(context.Background(), job.Filter{Limit: 1})
	ts.Check(err)
	if len(jobs) == 0 {
		ts.Fatalf("there is no job")
	}
	ts.Setenv(args[0], jobs[0].ID)
}
