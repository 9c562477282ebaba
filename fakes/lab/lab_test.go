package lab_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestMain(m *testing.M) {
	// After a canceled exec, client-go's heartbeat ends only with its next ping.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("k8s.io/client-go/tools/remotecommand.(*heartbeat).start"))
}

// startLab starts a lab for a test, and loads its site file as a program would.
func startLab(t *testing.T, cfg lab.Config) (*lab.Lab, *sitefile.Site) {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}
	l, err := lab.Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	s, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return l, s
}

// callControlAPI sends a request to the lab's control endpoint, and decodes the response.
func callControlAPI(t *testing.T, s *sitefile.Site, method, path, body string, out any) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, s.File.Gateway+path, strings.NewReader(body))
	require.NoError(t, err)
	transport := &http.Transport{DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	require.NoError(t, err)
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	if out != nil {
		require.NoError(t, json.Unmarshal(text, out), "%s", text)
	}
	return resp.StatusCode
}

func fetchViolations(t *testing.T, s *sitefile.Site) []string {
	t.Helper()
	var out struct {
		Breaches []struct{ Invariant, Detail string }
	}
	require.Equal(t, http.StatusOK, callControlAPI(t, s, http.MethodGet, "/lab/check", "", &out))
	require.NotNil(t, out.Breaches)

	var found []string
	for _, b := range out.Breaches {
		found = append(found, b.Invariant+": "+b.Detail)
	}
	return found
}

func fetchNode(t *testing.T, s *sitefile.Site, name string) lab.Node {
	t.Helper()
	var out struct{ Nodes []lab.Node }
	require.Equal(t, http.StatusOK, callControlAPI(t, s, http.MethodGet, "/lab/nodes", "", &out))
	for _, n := range out.Nodes {
		if n.Name == name {
			return n
		}
	}
	require.Fail(t, "no such node", "%s in %v", name, out.Nodes)
	return lab.Node{}
}

// logEvents writes a run's events to the test log.
func logEvents(t *testing.T) lifecycle.Option {
	return lifecycle.WithObserver(func(e lifecycle.Event) {
		t.Log(e.Time.Format("15:04:05.000"), e.Type, e.Step, e.Outcome, e.State, e.Detail)
	})
}

// rebuildWorker returns the ID of the node's run.
func rebuildWorker(
	ctx context.Context,
	s *sitefile.Site,
	node string,
	opts ...lifecycle.Option,
) (run string, err error) {
	jobs := s.Jobs(opts...)
	id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{node}, Role: ncn.Worker})
	if err != nil {
		return "", err
	}
	return rollout.RunID(id, node), jobs.Execute(ctx, id)
}

// A rebuild hits all faults that were injected through the control endpoint, and still succeeds.
func TestFaultsFromOutside(t *testing.T) {
	const target = "ncn-w002"
	_, s := startLab(t, lab.Config{Workers: 3, Speed: 1000})
	faults := []string{
		`{"op":"power.set","host":"ncn-w002","kind":"late","duration":"100ms"}`,
		`{"op":"bss.patch","host":"ncn-w002","kind":"lose"}`,
		`{"op":"exec","name":"ncn.wipe-status","after":1,"kind":"fail","error":"unavailable"}`,
		`{"op":"exec","name":"ncn.restore","kind":"lose"}`,
		`{"op":"bss.history","kind":"slow","duration":"30ms"}`,
		`{"op":"kube.evict","name":"services/cray-bos-etcd-1","kind":"lose"}`,
		`{"op":"kube.patch-node","host":"ncn-w002","kind":"fail"}`,
		`{"op":"kube.watch","name":"pods","kind":"fail"}`,
		`{"op":"kube.delete-node","host":"ncn-w002","kind":"lose"}`,
		`{"op":"kube.read","name":"postgresqls","kind":"fail"}`,
		`{"op":"cfs.read","host":"ncn-w002","after":1,"kind":"fail"}`,
		`{"op":"cps.read","kind":"slow","duration":"30ms"}`,
	}
	for _, fault := range faults {
		require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/fault", fault, nil), fault)
	}
	var armed struct{ Unfired []string }
	require.Equal(t, http.StatusOK, callControlAPI(t, s, http.MethodGet, "/lab/fault", "", &armed))
	require.Len(t, armed.Unfired, len(faults))

	_, err := rebuildWorker(t.Context(), s, target, logEvents(t))

	require.NoError(t, err)
	require.Equal(t, http.StatusOK, callControlAPI(t, s, http.MethodGet, "/lab/fault", "", &armed))
	require.Empty(t, armed.Unfired)
	require.Empty(t, fetchViolations(t, s))
	require.Equal(t, 2, fetchNode(t, s, target).Generation)
}

// The gateway, SSH and the BMCs all require the credentials that the site file refers to.
func TestUnknownClientsAreRefused(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	dir := filepath.Dir(l.SiteFile())
	require.Equal(t, http.StatusUnauthorized,
		callControlAPI(t, s, http.MethodGet, "/apis/bss/boot/v1/bootparameters", "", nil))
	node, err := s.NCN.Inventory.Node(t.Context(), "ncn-w001")
	require.NoError(t, err)

	_, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	block, err := ssh.MarshalPrivateKey(key, "")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "id_ed25519"), pem.EncodeToMemory(block), 0o600))
	_, err = s.NCN.Exec.Run(t.Context(), node, lifecycle.Command{Name: "test", Script: "true"})
	require.ErrorIs(t, err, lifecycle.Unauthenticated)

	bmc := power.BMC{Name: strings.TrimSuffix(node.XName, "n0"), Host: node.BMC}
	wrong := fmt.Sprintf(`{"bmc/%s":{"username":"root","password":"initial0"}}`, bmc.Name)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "credentials.json"), []byte(wrong), 0o600))
	_, err = s.NCN.Power.State(t.Context(), bmc)
	require.ErrorIs(t, err, lifecycle.Unauthenticated)
}

func TestFaultsRefused(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	tests := map[string]string{
		`{`: "the body must look like",
		`{"op":"power.set","kind":"fail","often":1}`:               "often",
		`{"op":"store.put","kind":"fail"}`:                         "store.put",
		`{"op":"hostkeys.set","kind":"fail"}`:                      "hostkeys.set",
		`{"op":"power.set","kind":"explode"}`:                      "explode",
		`{"op":"power.set","host":"ncn-w009","kind":"fail"}`:       "ncn-w009",
		`{"op":"power.set","name":"ncn.wipe-start","kind":"fail"}`: "name is only valid",
		`{"op":"kube.patch-node","name":"x","kind":"fail"}`:        "name is only valid",
		`{"op":"kube.read","kind":"ignore"}`:                       "no effect",
		`{"op":"cps.read","kind":"late","duration":"1s"}`:          "no effect",
		`{"op":"cps.read","kind":"stale"}`:                         "can be stale",
		`{"op":"power.set","count":-1,"kind":"fail"}`:              "negative",
		`{"op":"power.set","kind":"slow"}`:                         "duration",
		`{"op":"power.set","kind":"slow","duration":"soon"}`:       "duration",
		`{"op":"power.set","kind":"ignore","duration":"1s"}`:       "duration",
		`{"op":"power.set","kind":"fail","error":"bad luck"}`:      "error is",
		`{"op":"power.set","kind":"lose","error":"unavailable"}`:   "error is",
		`{"op":"exec","kind":"late","duration":"1s"}`:              "cannot be late",
		`{"op":"bss.patch","kind":"stale"}`:                        "can be stale",
	}
	for fault, want := range tests {
		t.Run(fault, func(t *testing.T) {
			var out struct{ Error string }
			status := callControlAPI(t, s, http.MethodPost, "/lab/fault", fault, &out)

			require.Equal(t, http.StatusBadRequest, status)
			require.Contains(t, out.Error, want, fault)
		})
	}

	require.Empty(t, l.Cluster().UnfiredFaults())
	require.Equal(t, http.StatusMethodNotAllowed, callControlAPI(t, s, http.MethodPut, "/lab/fault", "{}", nil))
	require.Equal(t, http.StatusMethodNotAllowed, callControlAPI(t, s, http.MethodPost, "/lab/check", "", nil))
}

// The control endpoint adds and removes cordons and PodDisruptionBudgets, as another operator
// would.
func TestControlPageCordonsAndUncordons(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 2, Speed: 1000})

	t.Run("cordon", func(t *testing.T) {
		unavailableNodes := func() []lifecycle.Disruption {
			out, err := s.NCN.UnavailableNodes(t.Context())
			require.NoError(t, err)
			return out
		}
		require.Empty(t, unavailableNodes())

		cordon := `{"node":"ncn-w001","by":"ops"}`
		require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/cordon", cordon, nil))
		want := []lifecycle.Disruption{{Host: "ncn-w001", By: "an administrator", Reason: "cordoned"}}
		require.Equal(t, want, unavailableNodes())

		require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodDelete, "/lab/cordon", cordon, nil))
		require.Empty(t, unavailableNodes())
	})

	t.Run("PodDisruptionBudget", func(t *testing.T) {
		budget := `{"namespace":"services","name":"never","labels":{"app.kubernetes.io/name":"cray-bss"},"maxUnavailable":"0"}`
		countBlockedPods := func() int {
			prediction, err := ncn.PredictDrain(t.Context(), s.NCN.Host("ncn-w001"))
			require.NoError(t, err)
			n := 0
			for _, pod := range prediction.BlockedPods() {
				for _, b := range pod.Budgets {
					if b.Name == "never" {
						n++
					}
				}
			}
			return n
		}
		require.Zero(t, countBlockedPods())

		require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/budget", budget, nil))
		require.Equal(t, 1, countBlockedPods())

		require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodDelete, "/lab/budget", budget, nil))
		require.Zero(t, countBlockedPods())
	})

	invalid := map[string]struct{ path, body string }{
		"unknown node":    {"/lab/cordon", `{"node":"ncn-w009"}`},
		"unknown field":   {"/lab/cordon", `{"host":"ncn-w001"}`},
		"no limit":        {"/lab/budget", `{"name":"x"}`},
		"malformed limit": {"/lab/budget", `{"name":"x","maxUnavailable":"none"}`},
		"both limits":     {"/lab/budget", `{"name":"x","maxUnavailable":"1","minAvailable":"1"}`},
	}
	for name, tt := range invalid {
		t.Run(name, func(t *testing.T) {
			var out struct{ Error string }
			require.Equal(t, http.StatusBadRequest, callControlAPI(t, s, http.MethodPost, tt.path, tt.body, &out))
			require.NotEmpty(t, out.Error)
		})
	}

	require.Empty(t, l.Violations())
}

// A second lab in the same directory is a new cluster; the first one's state is moved aside.
func TestRestartInSameDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "lab")
	first, s := startLab(t, lab.Config{Dir: dir, Workers: 1, Speed: 1000})
	info, err := os.Stat(dir)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o700), info.Mode().Perm())
	_, err = rebuildWorker(t.Context(), s, "ncn-w001")
	require.NoError(t, err)

	_, err = lab.Start(t.Context(), lab.Config{Dir: dir, Workers: 1})
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.ErrorContains(t, err, dir)

	require.NoError(t, s.Close())
	require.NoError(t, first.Close())
	require.NoError(t, first.Close(), "twice")
	kept := readTree(t, dir)

	second, s := startLab(t, lab.Config{Dir: dir, Workers: 2, Speed: 1000})
	require.Empty(t, second.Violations(), "what ended is about another cluster")
	now := readTree(t, dir)
	old, err := filepath.Glob(filepath.Join(dir, "old", "*"))
	require.NoError(t, err)
	require.Len(t, old, 1)
	moved := readTree(t, old[0])
	for name, text := range kept {
		switch {
		case strings.HasPrefix(name, "journal/"), strings.HasPrefix(name, "backups/"), name == "backup.key":
			require.Equal(t, text, moved[name], name)
		case name == "id_ed25519", name == "docs-csm-latest.noarch.rpm":
			require.Equal(t, text, now[name], name)
		case name == "known_hosts.lock":
		default:
			require.NotEqual(t, text, now[name], name)
		}
	}
	require.Equal(t, 1, fetchNode(t, s, "ncn-w001").Generation, "a new machine")

	require.NoError(t, os.WriteFile(filepath.Join(dir, "id_ed25519"), []byte("no key"), 0o600))
	require.NoError(t, s.Close())
	require.NoError(t, second.Close())

	_, s = startLab(t, lab.Config{Dir: dir, Workers: 2, Speed: 1000})
	require.NoError(t, ncn.Backup(t.Context(), s.NCN.Host("ncn-w002")), "with a new key")
}

// readTree returns the contents of all files under dir, by relative path.
func readTree(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return nil
		}
		text, err := os.ReadFile(path)
		name, _ := filepath.Rel(dir, path)
		all[filepath.ToSlash(name)] = string(text)
		return err
	}))
	return all
}

func TestConfigRefused(t *testing.T) {
	bad := filepath.Join(t.TempDir(), "bad.json")
	require.NoError(t, os.WriteFile(bad, []byte("[{}]"), 0o600))
	tests := map[string]lab.Config{
		"no directory":           {},
		"a negative speed":       {Dir: t.TempDir(), Speed: -1},
		"a negative count":       {Dir: t.TempDir(), Workers: -1},
		"BSS without SLS":        {Dir: t.TempDir(), BSS: bad},
		"SLS and counts":         {Dir: t.TempDir(), SLS: bad, Workers: 1},
		"an SLS that is not one": {Dir: t.TempDir(), SLS: bad},
		"an SLS that is missing": {Dir: t.TempDir(), SLS: filepath.Join(t.TempDir(), "missing")},
	}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := lab.Start(t.Context(), cfg)
			require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
		})
	}

	t.Run("a directory under a file", func(t *testing.T) {
		_, err := lab.Start(t.Context(), lab.Config{Dir: filepath.Join(bad, "under-a-file")})
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
	})
}

// Close aborts hanging requests in every protocol instead of waiting for them.
func TestCloseWhileCallsHang(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	node, err := s.NCN.Inventory.Node(t.Context(), "ncn-w001")
	require.NoError(t, err)
	for _, op := range []fakes.Op{fakes.BSSGet, fakes.Exec, fakes.PowerState, fakes.KubeRead} {
		l.Cluster().Hang(fakes.Match{Op: op})
	}

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	ended := make(chan error, 4)
	go func() {
		_, err := s.NCN.Kube.Node(ctx, "ncn-w001")
		ended <- err
	}()
	go func() {
		_, err := s.CSM.BSS.Get(ctx, node.XName)
		ended <- err
	}()
	go func() {
		_, err := s.NCN.Exec.Run(ctx, node, lifecycle.Command{Name: "test", Script: "true"})
		ended <- err
	}()
	go func() {
		_, err := s.NCN.Power.State(ctx, power.BMC{Name: strings.TrimSuffix(node.XName, "n0"), Host: node.BMC})
		ended <- err
	}()
	for len(l.Cluster().UnfiredFaults()) > 0 {
		time.Sleep(time.Millisecond)
	}

	require.NoError(t, l.Close())

	require.NoError(t, ctx.Err(), "Close waited until the callers gave up")
	require.NoError(t, s.Close())
	cancel()
	for range cap(ended) {
		require.Error(t, <-ended)
	}
}

func FuzzReadWire(f *testing.F) {
	f.Add([]byte(
		`{"time":"2026-11-20T12:00:00Z","source":"ssh","node":"ncn-w001","what":"exit","ssh":{"remote":"","exit":{"status":0}}}` + "\n",
	))
	f.Add([]byte("{\n{}"))
	f.Fuzz(func(t *testing.T, text []byte) {
		path := filepath.Join(t.TempDir(), "wire.jsonl")
		require.NoError(t, os.WriteFile(path, text, 0o600))

		events, err := lab.ReadEvents(path)

		if err != nil {
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.Nil(t, events)
			return
		}
		require.Len(t, events, bytes.Count(text, []byte("\n")))
	})
}

func TestLabLeavesTheJournalOfARealSiteAlone(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "journal", "runs"), 0o700))

	_, err := lab.Start(t.Context(), lab.Config{Dir: dir})

	require.ErrorIs(t, err, lifecycle.Conflict)
	require.DirExists(t, filepath.Join(dir, "journal", "runs"))
}
