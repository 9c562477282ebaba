package lab_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startLab starts a lab for a test, and loads its site file as a program would.
func startLab(t *testing.T, cfg lab.Config) (*lab.Lab, *site.Site) {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}
	l, err := lab.Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	s, err := site.Load(l.SiteFile())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return l, s
}

// callControlAPI sends a request to the lab's control endpoint, and decodes the response.
func callControlAPI(t *testing.T, s *site.Site, method, path, body string, out any) int {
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

func fetchViolations(t *testing.T, s *site.Site) []string {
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

func fetchNode(t *testing.T, s *site.Site, name string) lab.Node {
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

// rebuildWorker returns the ID of the node's run.
func rebuildWorker(ctx context.Context, s *site.Site, node string, opts ...lifecycle.Option) (run string, err error) {
	jobs := s.Jobs(opts...)
	id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{node}, Role: ncn.Worker})
	if err != nil {
		return "", err
	}
	return rollout.RunID(id, node), jobs.Execute(ctx, id)
}

// A worker is rebuilt over the real protocols, by a program that knows nothing but the site file;
// what was seen on the wire tells that it did.
func TestRebuildOverTheWire(t *testing.T) {
	t.Run("of a made-up site", func(t *testing.T) {
		testRebuild(t, lab.Config{Masters: 1, Workers: 3, Speed: 1000}, 4)
	})
	t.Run("of a real site's dumps", func(t *testing.T) {
		shared := os.Getenv("LIFECYCLE_SHARED")
		if shared == "" {
			t.Skip("LIFECYCLE_SHARED is not set: set it to the directory with data/sls-management-ncns.json and " +
				"data/bss-bootparameters.json to rebuild a worker of a real site's dumps")
		}
		shared, err := filepath.Abs(shared)
		require.NoError(t, err)
		data := filepath.Join(shared, "data")
		testRebuild(t, lab.Config{
			SLS: filepath.Join(data, "sls-management-ncns.json"),
			BSS: filepath.Join(data, "bss-bootparameters.json"), Speed: 1000,
		}, 9)
	})
}

func testRebuild(t *testing.T, cfg lab.Config, nodes int) {
	const target = "ncn-w001"
	l, s := startLab(t, cfg)
	inventory, err := s.NCN.Inventory.Nodes(t.Context())
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(inventory), nodes)
	node, err := s.NCN.Inventory.Node(t.Context(), target)
	require.NoError(t, err)
	before := fetchNode(t, s, target)
	was, ok := l.Cluster().Kubernetes().Node(target)
	require.True(t, ok)
	require.Equal(t, lab.Node{
		Name: target, Generation: 1, BootID: before.BootID, Image: before.Image, Power: "on", Up: true, Finished: true,
	}, before)

	run, err := rebuildWorker(t.Context(), s, target, lifecycle.WithObserver(func(e lifecycle.Event) {
		t.Log(e.Time.Format("15:04:05.000"), e.Type, e.Step, e.Outcome, e.State, e.Detail)
	}))
	require.NoError(t, err)

	require.Empty(t, fetchViolations(t, s))
	after := fetchNode(t, s, target)
	require.NotEqual(t, before.BootID, after.BootID)
	require.Equal(t, lab.Node{
		Name: target, Generation: 2, BootID: after.BootID, Image: before.Image, Power: "on", Up: true, Finished: true,
	}, after, "installed once, disarmed")
	for _, other := range inventory {
		if other.Name != target {
			require.Equal(t, 1, fetchNode(t, s, other.Name).Generation, other.Name)
		}
	}
	keys, err := l.Cluster().Machine(target).ReadFile("/root/.ssh/authorized_keys")
	require.NoError(t, err)
	require.Contains(t, string(keys), "of-the-operators", "restored")

	require.NoError(t, s.Close())
	require.NoError(t, l.Close())
	events, err := lab.ReadEvents(l.EventsFile())
	require.NoError(t, err)
	events = slices.DeleteFunc(events, func(e lab.Event) bool { // dry runs change nothing
		return e.Source == lab.Kubernetes && strings.Contains(e.HTTP.Path, "dryRun=All")
	})
	w := wireLog{events, node}
	w.checkOrder(t)
	w.checkKubernetes(t, was, l.Cluster())
	w.checkServices(t)
	records, err := s.Journal.Records(t.Context(), run)
	require.NoError(t, err)
	w.checkPulls(t, records[0].Plan, inventory)
	w.checkPower(t)
	w.checkBootDevice(t)
	w.checkBSS(t)
	w.checkWorld(t, before, after)
	out := w.checkExecs(t)
	checkBackup(t, s, run, records[0].Plan, out)
	checkSecrets(t, l)
}

// wireLog is what was seen of the rebuild of one node.
type wireLog struct {
	events []lab.Event
	node   lifecycle.Node
}

func (w wireLog) checkOrder(t *testing.T) {
	require.True(t, slices.IsSortedFunc(w.events, func(a, b lab.Event) int { return a.Time.Compare(b.Time) }))
	for _, e := range w.events {
		if e.Node == w.node.Name || e.Source == lab.World {
			continue
		}
		pulls := e.Source == lab.SSH &&
			slices.Contains([]string{"", "csm.pull-image", "ncn.inspect", "csm.has-resource"}, e.SSH.Command)
		renewsJoin := e.Source == lab.SSH && strings.HasPrefix(e.Node, "ncn-m") && e.SSH.Command == "csm.renew-join"
		isRecord := e.Source == lab.Kubernetes && strings.Contains(e.HTTP.Path, "/kube-system/configmaps") &&
			strings.Contains(string(e.HTTP.Body), `"name":"lifecycle-maintenance-locks"`)
		isOwnNode := e.What == "create nodes" && strings.Contains(string(e.HTTP.Body), `"name":"`+w.node.Name+`"`)
		if isRecord || isOwnNode {
			continue
		}
		require.True(t, pulls || renewsJoin || e.Source == lab.HTTP || e.Source == lab.Kubernetes &&
			(e.HTTP.Method == http.MethodGet || strings.Contains(e.HTTP.Path+string(e.HTTP.Body), "-failover")),
			"nobody else is touched: %+v", e)
	}
}

// checkKubernetes checks that the node was cordoned, its pods evicted, and then, while it was off,
// its Node deleted; the new Node is like it.
func (w wireLog) checkKubernetes(t *testing.T, was kube.Node, cluster *fakes.Cluster) {
	seen := func(what string) func(lab.Event) bool {
		return func(e lab.Event) bool { return e.Source == lab.Kubernetes && e.What == what }
	}
	cordon := w.findEvent(t, 0, seen("patch nodes"))
	require.Contains(t, string(w.events[cordon].HTTP.Body), `"unschedulable":true`)
	require.Contains(t, string(w.events[cordon].HTTP.Body), "lifecycle.ncnkit.io/cordoned-by")
	wipe := w.findEvent(t, cordon, func(e lab.Event) bool {
		return e.Source == lab.SSH && e.SSH.Command == "ncn.wipe-start"
	})
	evicted := 0
	for i, e := range w.events {
		if seen("create pods/eviction")(e) && e.HTTP.Status == http.StatusCreated {
			require.True(t, cordon < i && i < wipe, "evicted between the cordon and the erasing")
			require.Contains(t, string(e.HTTP.Body), `"uid":`, "that pod, and not the next of its name")
			evicted++
		}
	}
	require.GreaterOrEqual(t, evicted, 3)
	removed := w.findEvent(t, w.findEvent(t, wipe, matchChassisCommand("off")), seen("delete nodes"))
	require.Equal(t, http.StatusOK, w.events[removed].HTTP.Status)
	require.Contains(t, string(w.events[removed].HTTP.Body), was.UID)
	on := w.findEvent(t, removed, matchChassisCommand("on"))
	restored := w.findEvent(t, on, seen("patch nodes"))
	require.Contains(t, string(w.events[restored].HTTP.Body), "cps-pm-node")
	require.Equal(t, 1, w.countEvents(seen("delete nodes")))

	is, ok := cluster.Kubernetes().Node(w.node.Name)
	require.True(t, ok)
	require.NotEqual(t, was.UID, is.UID)
	require.Equal(t, was.Labels, is.Labels)
	delete(is.Annotations, "lifecycle.ncnkit.io/rejoined")
	delete(is.Annotations, "lifecycle.ncnkit.io/recreated")
	require.Equal(t, was.Annotations, is.Annotations)
	require.ElementsMatch(t, was.Taints, is.Taints)
	require.False(t, is.Unschedulable)
}

// checkServices checks that CFS was asked about the node before it was drained and after its boot,
// and CPS to project from it again, as it did before.
func (w wireLog) checkServices(t *testing.T) {
	cfs := func(e lab.Event) bool {
		return e.Source == lab.HTTP && e.Node == w.node.Name && strings.HasPrefix(e.HTTP.Path, "/apis/cfs/") &&
			e.HTTP.Status == http.StatusOK
	}
	first := w.findEvent(t, 0, cfs)
	cordon := w.findEvent(t, first, func(e lab.Event) bool { return e.What == "patch nodes" })
	booted := w.findEvent(t, cordon, func(e lab.Event) bool { return e.What == lab.Booted && e.Node == w.node.Name })
	w.findEvent(t, booted, cfs)
	deployed := w.findEvent(t, booted, func(e lab.Event) bool {
		return e.Source == lab.HTTP && e.HTTP.Method == http.MethodPut
	})
	require.Equal(t, "/apis/v2/cps/deployment", w.events[deployed].HTTP.Path)
	require.JSONEq(t, `{"nodes":["`+w.node.Name+`"]}`, string(w.events[deployed].HTTP.Body))
	require.Equal(t, w.node.Name, w.events[deployed].Node)
}

// checkPulls checks that each other worker was told to pull each of Nexus's images.
func (w wireLog) checkPulls(t *testing.T, plan *journal.PlanRecord, inventory []lifecycle.Node) {
	var facts struct {
		PlatformActions []struct {
			Name  string
			Facts json.RawMessage
		}
	}
	require.NoError(t, json.Unmarshal(plan.Facts, &facts))
	var images []string
	for _, action := range facts.PlatformActions {
		if action.Name == "nexus-images" {
			require.NoError(t, json.Unmarshal(action.Facts, &images))
		}
	}
	require.Len(t, images, 3)
	sum := sha256.Sum256([]byte(csm.Scripts()["csm.pull-image"]))
	for _, n := range inventory {
		want := 0
		if n.Role == lifecycle.Worker && n.Name != w.node.Name {
			want = len(images)
		}
		require.Equal(t, want, w.countEvents(func(e lab.Event) bool {
			return e.Source == lab.SSH && e.Node == n.Name && e.SSH.SHA256 == hex.EncodeToString(sum[:]) &&
				e.SSH.Exit != nil && e.SSH.Exit.Status == 0
		}), n.Name)
	}
}

func (w wireLog) countEvents(match func(lab.Event) bool) int {
	n := 0
	for _, e := range w.events {
		if match(e) {
			n++
		}
	}
	return n
}

// findEvent returns the place of the first event from i on that matches.
func (w wireLog) findEvent(t *testing.T, from int, match func(lab.Event) bool) int {
	t.Helper()
	i := slices.IndexFunc(w.events[from:], match)
	require.GreaterOrEqual(t, i, 0, "no such event from %d on", from)
	return from + i
}

func matchChassisCommand(action string) func(lab.Event) bool {
	return func(e lab.Event) bool { return e.What == "chassis command" && e.IPMI.Action == action }
}

func (w wireLog) checkPower(t *testing.T) {
	var actions []string
	for _, e := range w.events {
		if e.What == "chassis command" {
			actions = append(actions, e.IPMI.Action)
			require.Equal(t, strings.TrimSuffix(w.node.XName, "n0"), e.IPMI.BMC)
			require.Zero(t, e.IPMI.Code)
		}
	}
	require.Equal(t, []string{"off", "on"}, actions, "no more than needed")
	opened := w.findEvent(t, 0, func(e lab.Event) bool { return e.What == "session opened" })
	require.NotEmpty(t, w.events[opened].IPMI.User)
	require.NotZero(t, w.events[opened].IPMI.Suite)
	w.findEvent(t, w.findEvent(t, opened, matchChassisCommand("off")), matchChassisCommand("on"))
	// An obedient machine may be down before the BMC's response is written down, but not up again
	// before it was seen down.
	down := w.findEvent(t, opened, func(e lab.Event) bool { return e.What == lab.Down && e.Node == w.node.Name })
	w.findEvent(t, down, matchChassisCommand("on"))
}

// PXE and UEFI, once, is written, and read back before the power is touched (IPMI v2.0, table
// 28-14, parameter 5).
func (w wireLog) checkBootDevice(t *testing.T) {
	const validEFI, pxe = 0xa0, 0x04
	wrote := w.findEvent(t, 0, func(e lab.Event) bool { return e.What == "boot option written" && e.IPMI.Param == 5 })
	data, err := hex.DecodeString(w.events[wrote].IPMI.Data)
	require.NoError(t, err)
	require.Len(t, data, 5)
	require.Equal(t, []byte{validEFI, pxe}, data[:2])
	read := w.findEvent(t, wrote, func(e lab.Event) bool { return e.What == "boot option read" && e.IPMI.Param == 5 })
	require.Equal(t, w.events[wrote].IPMI.Data, w.events[read].IPMI.Data)
	w.findEvent(t, read, matchChassisCommand("off"))
}

func (w wireLog) checkBSS(t *testing.T) {
	var armed []bool
	for i, e := range w.events {
		if e.Source != lab.HTTP || !strings.HasPrefix(e.HTTP.Path, "/apis/bss/boot/v1/bootparameters") ||
			e.HTTP.Method == http.MethodGet {
			continue
		}
		require.Equal(t, http.MethodPatch, e.HTTP.Method)
		require.Equal(t, http.StatusOK, e.HTTP.Status)
		require.Equal(t, w.node.Name, e.Node)
		var p bss.Entry
		require.NoError(t, json.Unmarshal(e.HTTP.Body, &p))
		require.Equal(t, []string{w.node.XName}, p.Hosts)
		armed = append(armed, bss.IsDiskWipeArmed(p))
		next := w.findEvent(t, i+1, func(e lab.Event) bool { return e.Source == lab.HTTP && e.Node == w.node.Name })
		require.Equal(t, http.MethodGet, w.events[next].HTTP.Method, "each write is read back")
		require.Equal(t, http.StatusOK, w.events[next].HTTP.Status)
		u, err := url.Parse(w.events[next].HTTP.Path)
		require.NoError(t, err)
		require.Equal(t, "/apis/bss/boot/v1/bootparameters", u.Path)
		require.Equal(t, w.node.XName, u.Query().Get("name"))
	}
	require.Equal(t, []bool{true, false}, armed, "armed, and disarmed")
}

func (w wireLog) checkWorld(t *testing.T, before, after lab.Node) {
	type sight struct {
		what, boot string
		generation int
	}
	var seen []sight
	for _, e := range w.events {
		if e.Source == lab.World && e.Node == w.node.Name {
			one := sight{e.What, e.Machine.BootID, e.Machine.Generation}
			if e.What == lab.Installed {
				one.boot = "" // who looks late sees it booted already
			}
			seen = append(seen, one)
		}
	}
	require.Equal(t, []sight{
		{lab.Booted, before.BootID, 1}, {lab.Down, before.BootID, 1}, {lab.Installed, "", 2},
		{lab.Booted, after.BootID, 2},
	}, seen)
}

// checkExecs returns how many bytes of archive the node sent.
func (w wireLog) checkExecs(t *testing.T) int64 {
	scripts := ncn.Scripts()
	maps.Copy(scripts, csm.Scripts())
	known := map[string]string{}
	for name, script := range scripts {
		sum := sha256.Sum256([]byte(script))
		known[hex.EncodeToString(sum[:])] = name
	}
	begun, ended := map[string]int{}, map[string]int{}
	var archive int64
	for _, e := range w.events {
		if e.Source != lab.SSH || e.SSH.SHA256 == "" || e.Node != w.node.Name {
			continue
		}
		require.Contains(t, known, e.SSH.SHA256, "texts are constants; this one begins with %q", e.SSH.FirstLine)
		require.Equal(t, known[e.SSH.SHA256], e.SSH.Command)
		require.True(t, strings.HasPrefix(scripts[e.SSH.Command], e.SSH.FirstLine+"\n"))
		if e.SSH.Exit == nil {
			begun[e.SSH.Command]++
			continue
		}
		ended[e.SSH.Command]++
		require.Zero(t, e.SSH.Exit.Status, e.SSH.Command)
		if e.SSH.Command == "ncn.backup" {
			archive = e.SSH.Exit.Out
			require.NotZero(t, e.SSH.Exit.In, "its arguments")
		}
	}
	require.Equal(t, begun, ended)
	require.Equal(t, 1, begun["ncn.wipe-start"])
	require.Equal(t, 1, begun["ncn.backup"])
	require.Equal(t, 1, begun["ncn.restore"])
	for _, name := range []string{"ncn.inspect", "ncn.disks", "ncn.wipe-status", "ncn.checksums", "csm.validate"} {
		require.NotZero(t, begun[name], name)
	}
	return archive
}

// checkBackup compares the backup on disk with its manifest and with what came over the wire.
func checkBackup(t *testing.T, s *site.Site, run string, plan *journal.PlanRecord, sent int64) {
	var facts struct{ Backup string }
	require.NoError(t, json.Unmarshal(plan.Facts, &facts))
	m, err := backup.Verify(t.Context(), s.NCN.Backups, facts.Backup)
	require.NoError(t, err)
	archive, err := os.ReadFile(filepath.Join(s.File.Backups, filepath.FromSlash(facts.Backup), m.Archive))
	require.NoError(t, err)
	sum := sha256.Sum256(archive)
	require.Equal(t, m.ArchiveSHA256, hex.EncodeToString(sum[:]))
	require.Equal(t, m.ArchiveBytes, int64(len(archive)))
	require.Equal(t, m.Bytes, sent)
	require.Equal(t, run, m.Run)
	require.True(t, slices.ContainsFunc(m.Entries, func(e backup.Entry) bool { return e.Path == "root/.ssh/id_rsa" }))
}

// checkSecrets looks for secrets in what the lab and the run wrote down (I13).
func checkSecrets(t *testing.T, l *lab.Lab) {
	dir := filepath.Dir(l.SiteFile())
	text, err := os.ReadFile(filepath.Join(dir, "credentials.json"))
	require.NoError(t, err)
	var logins map[string]struct{ Username, Password string }
	require.NoError(t, json.Unmarshal(text, &logins))
	require.Contains(t, logins, "token")
	require.GreaterOrEqual(t, len(logins), 4)
	text, err = os.ReadFile(filepath.Join(dir, "kubeconfig"))
	require.NoError(t, err)
	var config struct {
		Users []struct{ User struct{ Token string } }
	}
	require.NoError(t, yaml.Unmarshal(text, &config))
	require.Len(t, config.Users, 1)
	logins["kubeconfig"] = struct{ Username, Password string }{Password: config.Users[0].User.Token}
	records, err := filepath.Glob(filepath.Join(dir, "journal", "runs", "*.jsonl"))
	require.NoError(t, err)
	require.NotEmpty(t, records)
	for _, path := range append(records, l.EventsFile(), l.SiteFile()) {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		for name, cred := range logins {
			require.NotEmpty(t, cred.Password)
			require.False(t, bytes.Contains(text, []byte(cred.Password)), "%s has the password of %s", path, name)
		}
	}
	for _, name := range []string{
		"credentials.json", "id_ed25519", "known_hosts", "kubeconfig", "wire.jsonl", "site.yaml",
	} {
		info, err := os.Stat(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode(), name)
	}
}

// Faults that are armed from outside are met, and got over.
func TestFaultsFromOutside(t *testing.T) {
	const target = "ncn-w002"
	_, s := startLab(t, lab.Config{Workers: 3, Speed: 1000})
	for _, fault := range []string{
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
	} {
		require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/fault", fault, nil), fault)
	}
	var armed struct{ Unfired []string }
	require.Equal(t, http.StatusOK, callControlAPI(t, s, http.MethodGet, "/lab/fault", "", &armed))
	require.Len(t, armed.Unfired, 12)

	_, err := rebuildWorker(t.Context(), s, target, lifecycle.WithObserver(func(e lifecycle.Event) {
		t.Log(e.Time.Format("15:04:05.000"), e.Type, e.Step, e.Outcome, e.State, e.Detail)
	}))
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, callControlAPI(t, s, http.MethodGet, "/lab/fault", "", &armed))
	require.Empty(t, armed.Unfired)
	require.Empty(t, fetchViolations(t, s))
	require.Equal(t, 2, fetchNode(t, s, target).Generation)
}

// Nobody gets in without what the site file leads to.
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
	for fault, says := range map[string]string{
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
	} {
		var out struct{ Error string }
		require.Equal(t, http.StatusBadRequest, callControlAPI(t, s, http.MethodPost, "/lab/fault", fault, &out), fault)
		require.Contains(t, out.Error, says, fault)
	}
	require.Empty(t, l.Cluster().UnfiredFaults())
	require.Equal(t, http.StatusMethodNotAllowed, callControlAPI(t, s, http.MethodPut, "/lab/fault", "{}", nil))
	require.Equal(t, http.StatusMethodNotAllowed, callControlAPI(t, s, http.MethodPost, "/lab/check", "", nil))
}

// The control page can cordon a node as another operator would, and undo that.
func TestControlPageCordonsAndUncordons(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 2, Speed: 1000})
	nodes := func() []lifecycle.Disruption {
		out, err := s.NCN.UnavailableNodes(t.Context())
		require.NoError(t, err)
		return out
	}
	require.Empty(t, nodes())
	cordon := `{"node":"ncn-w001","by":"ops"}`
	require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/cordon", cordon, nil))
	require.Equal(t, []lifecycle.Disruption{{Host: "ncn-w001", By: "an administrator", Reason: "cordoned"}}, nodes())
	require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodDelete, "/lab/cordon", cordon, nil))
	require.Empty(t, nodes())

	budget := `{"namespace":"services","name":"never","labels":{"app.kubernetes.io/name":"cray-bss"},"maxUnavailable":"0"}`
	blocked := func() int {
		p, err := ncn.PredictDrain(t.Context(), s.NCN.Host("ncn-w001"))
		require.NoError(t, err)
		n := 0
		for _, f := range p.BlockedPods() {
			for _, b := range f.Budgets {
				if b.Name == "never" {
					n++
				}
			}
		}
		return n
	}
	require.Zero(t, blocked())
	require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/budget", budget, nil))
	require.Equal(t, 1, blocked())
	require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodDelete, "/lab/budget", budget, nil))
	require.Zero(t, blocked())

	for path, body := range map[string]string{
		"/lab/cordon": `{"node":"ncn-w009"}`, "/lab/cordon?": `{"host":"ncn-w001"}`, "/lab/budget": `{"name":"x"}`,
		"/lab/budget?":  `{"name":"x","maxUnavailable":"none"}`,
		"/lab/budget??": `{"name":"x","maxUnavailable":"1","minAvailable":"1"}`,
	} {
		var out struct{ Error string }
		require.Equal(t, http.StatusBadRequest, callControlAPI(t, s, http.MethodPost, path, body, &out), body)
		require.NotEmpty(t, out.Error)
	}
	require.Empty(t, l.Violations())
}

// A node may be armed while a run in the directory's journal owns that, and at no other time.
func TestViolationsUseTheJournal(t *testing.T) {
	const target = "ncn-w001"
	l, s := startLab(t, lab.Config{Workers: 2, Speed: 1000})
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{target}, Role: ncn.Worker}
	id, err := s.Jobs().Submit(t.Context(), spec)
	require.NoError(t, err)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	err = s.Jobs(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == "arm" {
			interrupt()
		}
	})).Execute(ctx, id)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	require.True(t, fetchNode(t, s, target).Armed)
	require.Empty(t, fetchViolations(t, s))

	require.NoError(t, s.Jobs().Cancel(t.Context(), id, "a test"))
	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(s.Jobs().Execute(t.Context(), id)))
	require.False(t, fetchNode(t, s, target).Armed)
	require.Empty(t, fetchViolations(t, s))

	other, err := s.NCN.Inventory.Node(t.Context(), "ncn-w002")
	require.NoError(t, err)
	require.NoError(t, bss.ArmDiskWipe(t.Context(), s.CSM.BSS, other.XName))
	require.True(t, fetchNode(t, s, other.Name).Armed)
	want := fakes.Violation{
		Invariant: "I7", Detail: "ncn-w002 is armed, and no run is responsible for it",
	}
	require.Equal(t, []fakes.Violation{want}, l.Violations())
	require.Equal(t, []string{want.Invariant + ": " + want.Detail}, fetchViolations(t, s))
}

// The lab notices that another program erases a node without a backup.
func TestErasingWithoutBackupIsViolation(t *testing.T) {
	const target = "ncn-w001"
	_, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	kind := ncn.Definition(s.NCN)
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{target}, Role: ncn.Worker}
	resolved, err := kind.Resolve(t.Context(), &spec)
	require.NoError(t, err)
	r, err := kind.Rollout("", spec, resolved)
	require.NoError(t, err)
	plan, err := r.Plan(t.Context(), target)
	require.NoError(t, err)
	plan.ID = "other-program"
	storePlan(t, s.Journal, plan) // the checks compare a wipe with the plan of its run
	var facts struct {
		Node                    lifecycle.Node
		UUID, Boot              string
		WipeTargets             []ncn.Disk
		Umounts, Groups, Arrays []string
	}
	require.NoError(t, json.Unmarshal(plan.Facts, &facts))

	run := func(name string, stdin string, args ...string) string {
		cmd := lifecycle.Command{Name: name, Script: ncn.Scripts()[name], Args: args, Stdin: strings.NewReader(stdin)}
		out, err := s.NCN.Exec.Run(t.Context(), facts.Node, cmd)
		require.NoError(t, err)
		return string(out.Stdout)
	}
	digest := sha256.Sum256([]byte(run("ncn.disks", "")))
	identity := s.NCN.Platform.IdentityFile
	lines := []string{
		"xname " + facts.Node.XName, "identity " + identity, "uuid " + facts.UUID, "boot " + facts.Boot,
		"service kubelet.service", "service containerd.service",
	}
	for _, at := range facts.Umounts {
		lines = append(lines, "umount "+at)
	}
	for _, group := range facts.Groups {
		lines = append(lines, "group "+group)
	}
	for _, array := range facts.Arrays {
		lines = append(lines, "array "+array)
	}
	for _, disk := range facts.WipeTargets {
		lines = append(lines, "disk "+disk.Name)
	}
	lines = append(lines, "digest "+hex.EncodeToString(digest[:])) // the last line, as ncn.Wipe writes it
	require.Equal(t, "started\n", run("ncn.wipe-start", strings.Join(lines, "\n")+"\n", plan.ID, "1"))
	require.Eventually(t, func() bool {
		return strings.Contains(run("ncn.wipe-status", "", plan.ID, identity), "\ndone\n")
	}, time.Minute, 10*time.Millisecond)

	found := fetchViolations(t, s)
	require.Len(t, found, 4, "also I21, I15 and I16")
	require.Contains(t, found[3], "I4: erasing began on ncn-w001 without a backup")
}

// storePlan opens the plan's run in the journal, and runs no step.
func storePlan(t *testing.T, store journal.Journal, plan *lifecycle.Plan) {
	stored := &journal.PlanRecord{Kind: plan.Kind, Target: plan.Target, Args: plan.Args, Facts: plan.Facts}
	for _, step := range plan.Steps {
		stored.Steps = append(stored.Steps, journal.StepRecord{ID: step.ID, Summary: step.Summary, Effect: step.Effect})
	}
	lease, err := store.Acquire(t.Context(), plan.Target, plan.ID, "test")
	require.NoError(t, err)
	record := journal.Record{Type: journal.RecordPlan, Time: time.Now(), Plan: stored}
	require.NoError(t, store.Append(t.Context(), lease, record))
	require.NoError(t, store.Release(t.Context(), lease))
}

// A damaged journal cannot acquit anybody.
func TestViolationsWithDamagedJournal(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	require.Empty(t, l.Violations())
	runs := filepath.Join(s.File.Journal, "runs")
	require.NoError(t, os.MkdirAll(runs, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(runs, "r1.jsonl"), []byte("no record\nno record\n"), 0o600))
	found := l.Violations()
	require.Len(t, found, 1)
	require.Equal(t, "I14", found[0].Invariant)
	require.Contains(t, found[0].Detail, "r1.jsonl")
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
		case strings.HasPrefix(name, "journal/"), strings.HasPrefix(name, "backups/"):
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

func readTree(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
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
	for name, cfg := range map[string]lab.Config{
		"no directory":           {},
		"a negative speed":       {Dir: t.TempDir(), Speed: -1},
		"a negative count":       {Dir: t.TempDir(), Workers: -1},
		"BSS without SLS":        {Dir: t.TempDir(), BSS: bad},
		"SLS and counts":         {Dir: t.TempDir(), SLS: bad, Workers: 1},
		"an SLS that is not one": {Dir: t.TempDir(), SLS: bad},
		"an SLS that is missing": {Dir: t.TempDir(), SLS: filepath.Join(t.TempDir(), "missing")},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := lab.Start(t.Context(), cfg)
			require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
		})
	}
	_, err := lab.Start(t.Context(), lab.Config{Dir: filepath.Join(bad, "under-a-file")})
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
}

// Close ends what hangs on every face, and does not wait for it to respond.
func TestCloseWhileCallsHang(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	node, err := s.NCN.Inventory.Node(t.Context(), "ncn-w001")
	require.NoError(t, err)
	for _, op := range []fakes.Op{fakes.BSSGet, fakes.Exec, fakes.PowerState, fakes.KubeRead} {
		require.NoError(t, l.InjectFault(lab.Fault{Op: op, Kind: lab.Hang}))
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
