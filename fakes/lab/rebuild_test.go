package lab_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/sitefile"
)

// A program that has only the site file rebuilds a worker over the real protocols. The event log
// must show the expected requests.
func TestRebuildOverTheWire(t *testing.T) {
	t.Run("of a made-up site", func(t *testing.T) {
		const nodes = 4
		testRebuild(t, lab.Config{Masters: 1, Workers: 3, Speed: 1000}, nodes)
	})
	t.Run("of a real site's dumps", func(t *testing.T) {
		shared := os.Getenv("LIFECYCLE_SHARED")
		if shared == "" {
			t.Skip("LIFECYCLE_SHARED is not set: set it to the directory with data/sls-management-ncns.json and " +
				"data/bss-bootparameters.json to rebuild a worker of a real site's dumps")
		}
		shared, err := filepath.Abs(shared)
		require.NoError(t, err)
		const minNodes = 9
		data := filepath.Join(shared, "data")
		testRebuild(t, lab.Config{
			SLS: filepath.Join(data, "sls-management-ncns.json"),
			BSS: filepath.Join(data, "bss-bootparameters.json"), Speed: 1000,
		}, minNodes)
	})
}

func testRebuild(t *testing.T, cfg lab.Config, minNodes int) {
	const target = "ncn-w001"
	l, s := startLab(t, cfg)
	inventory, err := s.NCN.Inventory.Nodes(t.Context())
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(inventory), minNodes)
	node, err := s.NCN.Inventory.Node(t.Context(), target)
	require.NoError(t, err)
	before := fetchNode(t, s, target)
	oldNode, ok := l.Cluster().Kubernetes().Node(target)
	require.True(t, ok)
	require.Equal(t, lab.Node{
		Name: target, Generation: 1, BootID: before.BootID, Image: before.Image, Power: "on", Up: true, Finished: true,
	}, before)

	run, err := rebuildWorker(t.Context(), s, target, logEvents(t))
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
	events, err := labtest.ReadEvents(l.EventsFile())
	require.NoError(t, err)
	events = slices.DeleteFunc(events, func(e labtest.Event) bool { // dry runs change nothing
		return e.Source == lab.Kubernetes && strings.Contains(e.HTTP.Path, "dryRun=All")
	})

	wire := wireLog{events, node}
	wire.checkOrder(t)
	wire.checkKubernetes(t, oldNode, l.Cluster())
	wire.checkServices(t)
	records, err := s.Journal.Records(t.Context(), run)
	require.NoError(t, err)
	wire.checkPulls(t, records[0].Plan, inventory)
	wire.checkPower(t)
	wire.checkBootDevice(t)
	wire.checkBSS(t)
	wire.checkMachineStates(t, before, after)
	archiveBytes := wire.checkExecs(t)
	checkBackup(t, s, run, records[0].Plan, archiveBytes)
	checkSecrets(t, l)
}

// wireLog holds the events of one node's rebuild.
type wireLog struct {
	events []labtest.Event
	node   lifecycle.Node
}

// checkOrder checks that the events are sorted by time, and that no other node was changed.
func (w wireLog) checkOrder(t *testing.T) {
	require.True(t, slices.IsSortedFunc(w.events, func(a, b labtest.Event) int { return a.Time.Compare(b.Time) }))

	for _, e := range w.events {
		if e.Node == w.node.Name || e.Source == lab.World {
			continue
		}

		switch e.Source {
		case lab.HTTP: // these requests go to services, not to nodes
		case lab.SSH:
			allowed := []string{"", "csm.pull-image", "ncn.inspect", "csm.has-resource"}
			if strings.HasPrefix(e.Node, "ncn-m") {
				allowed = append(allowed, "csm.renew-join")
			}
			require.Contains(t, allowed, e.SSH.Command, "another node was changed: %+v", e)
		case lab.Kubernetes:
			body := string(e.HTTP.Body)
			isNodeLock := strings.Contains(e.HTTP.Path, "/kube-system/configmaps") &&
				strings.Contains(body, `"name":"lifecycle-maintenance-locks"`)
			isOwnNode := e.What == "create nodes" && strings.Contains(body, `"name":"`+w.node.Name+`"`)
			isFailover := strings.Contains(e.HTTP.Path+body, "-failover")
			if !isNodeLock && !isOwnNode && !isFailover {
				require.Equal(t, http.MethodGet, e.HTTP.Method, "another object was changed: %+v", e)
			}
		default:
			t.Fatalf("another node was changed: %+v", e)
		}
	}
}

// checkKubernetes checks that the node was cordoned and drained, and that its Node was replaced by
// an equivalent one while the machine was off.
func (w wireLog) checkKubernetes(t *testing.T, oldNode kube.Node, cluster *fakes.Cluster) {
	isRequest := func(what string) func(labtest.Event) bool {
		return func(e labtest.Event) bool { return e.Source == lab.Kubernetes && e.What == what }
	}
	cordon := w.findEvent(t, 0, isRequest("patch nodes"))
	require.Contains(t, string(w.events[cordon].HTTP.Body), `"unschedulable":true`)
	require.Contains(t, string(w.events[cordon].HTTP.Body), "lifecycle.ncnkit.io/cordoned-by")

	wipe := w.findEvent(t, cordon, func(e labtest.Event) bool {
		return e.Source == lab.SSH && e.SSH.Command == "ncn.wipe-start"
	})
	evicted := 0
	for i, e := range w.events {
		if isRequest("create pods/eviction")(e) && e.HTTP.Status == http.StatusCreated {
			require.Greater(t, i, cordon, "pods are evicted after the cordon")
			require.Less(t, i, wipe, "pods are evicted before the wipe")
			require.Contains(t, string(e.HTTP.Body), `"uid":`, "that pod, and not the next of its name")
			evicted++
		}
	}
	require.GreaterOrEqual(t, evicted, 3)

	removed := w.findEvent(t, w.findEvent(t, wipe, matchChassisCommand("off")), isRequest("delete nodes"))
	require.Equal(t, http.StatusOK, w.events[removed].HTTP.Status)
	require.Contains(t, string(w.events[removed].HTTP.Body), oldNode.UID)

	on := w.findEvent(t, removed, matchChassisCommand("on"))
	restored := w.findEvent(t, on, isRequest("patch nodes"))
	require.Contains(t, string(w.events[restored].HTTP.Body), "cps-pm-node")
	require.Equal(t, 1, w.countEvents(isRequest("delete nodes")))

	newNode, ok := cluster.Kubernetes().Node(w.node.Name)
	require.True(t, ok)
	require.NotEqual(t, oldNode.UID, newNode.UID)
	require.Equal(t, oldNode.Labels, newNode.Labels)
	delete(newNode.Annotations, "lifecycle.ncnkit.io/rejoined")
	delete(newNode.Annotations, "lifecycle.ncnkit.io/recreated")
	require.Equal(t, oldNode.Annotations, newNode.Annotations)
	require.ElementsMatch(t, oldNode.Taints, newNode.Taints)
	require.False(t, newNode.Unschedulable)
}

// checkServices checks that CFS was queried before the drain and after the boot, and that CPS was
// redeployed on the node.
func (w wireLog) checkServices(t *testing.T) {
	cfs := func(e labtest.Event) bool {
		return e.Source == lab.HTTP && e.Node == w.node.Name && strings.HasPrefix(e.HTTP.Path, "/apis/cfs/") &&
			e.HTTP.Status == http.StatusOK
	}
	first := w.findEvent(t, 0, cfs)
	cordon := w.findEvent(t, first, func(e labtest.Event) bool { return e.What == "patch nodes" })
	booted := w.findEvent(t, cordon, func(e labtest.Event) bool {
		return e.What == lab.Booted && e.Node == w.node.Name
	})
	w.findEvent(t, booted, cfs)

	deployed := w.findEvent(t, booted, func(e labtest.Event) bool {
		return e.Source == lab.HTTP && e.HTTP.Method == http.MethodPut
	})
	require.Equal(t, "/apis/v2/cps/deployment", w.events[deployed].HTTP.Path)
	require.JSONEq(t, `{"nodes":["`+w.node.Name+`"]}`, string(w.events[deployed].HTTP.Body))
	require.Equal(t, w.node.Name, w.events[deployed].Node)
}

// checkPulls checks that every other worker pulled all Nexus images.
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
		require.Equal(t, want, w.countEvents(func(e labtest.Event) bool {
			return e.Source == lab.SSH && e.Node == n.Name && e.SSH.SHA256 == hex.EncodeToString(sum[:]) &&
				e.SSH.Exit != nil && e.SSH.Exit.Status == 0
		}), n.Name)
	}
}

func (w wireLog) countEvents(match func(labtest.Event) bool) int {
	n := 0
	for _, e := range w.events {
		if match(e) {
			n++
		}
	}
	return n
}

// findEvent returns the index of the first matching event at or after from. There must be one.
func (w wireLog) findEvent(t *testing.T, from int, match func(labtest.Event) bool) int {
	t.Helper()
	i := slices.IndexFunc(w.events[from:], match)
	require.GreaterOrEqual(t, i, 0, "no such event from %d on", from)
	return from + i
}

func matchChassisCommand(action string) func(labtest.Event) bool {
	return func(e labtest.Event) bool { return e.What == "chassis command" && e.IPMI.Action == action }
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

	opened := w.findEvent(t, 0, func(e labtest.Event) bool { return e.What == "session opened" })
	require.NotEmpty(t, w.events[opened].IPMI.User)
	require.NotZero(t, w.events[opened].IPMI.Suite)
	w.findEvent(t, w.findEvent(t, opened, matchChassisCommand("off")), matchChassisCommand("on"))

	// The machine may be logged as down before the power-off command, but must be down before the
	// power-on command.
	down := w.findEvent(t, opened, func(e labtest.Event) bool { return e.What == lab.Down && e.Node == w.node.Name })
	w.findEvent(t, down, matchChassisCommand("on"))
}

// checkBootDevice checks that a one-time UEFI PXE boot is set and read back before the power-off
// (IPMI v2.0, table 28-14, parameter 5).
func (w wireLog) checkBootDevice(t *testing.T) {
	const validEFI, pxe = 0xa0, 0x04
	wrote := w.findEvent(t, 0, func(e labtest.Event) bool {
		return e.What == "boot option written" && e.IPMI.Param == 5
	})
	data, err := hex.DecodeString(w.events[wrote].IPMI.Data)
	require.NoError(t, err)
	require.Len(t, data, 5)
	require.Equal(t, []byte{validEFI, pxe}, data[:2])

	read := w.findEvent(t, wrote, func(e labtest.Event) bool {
		return e.What == "boot option read" && e.IPMI.Param == 5
	})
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

		next := w.findEvent(t, i+1, func(e labtest.Event) bool { return e.Source == lab.HTTP && e.Node == w.node.Name })
		require.Equal(t, http.MethodGet, w.events[next].HTTP.Method, "each write is read back")
		require.Equal(t, http.StatusOK, w.events[next].HTTP.Status)
		u, err := url.Parse(w.events[next].HTTP.Path)
		require.NoError(t, err)
		require.Equal(t, "/apis/bss/boot/v1/bootparameters", u.Path)
		require.Equal(t, w.node.XName, u.Query().Get("name"))
	}
	require.Equal(t, []bool{true, false}, armed, "armed, and disarmed")
}

func (w wireLog) checkMachineStates(t *testing.T, before, after lab.Node) {
	type observation struct {
		what, boot string
		generation int
	}
	var seen []observation
	for _, e := range w.events {
		if e.Source == lab.World && e.Node == w.node.Name {
			observed := observation{e.What, e.Machine.BootID, e.Machine.Generation}
			if e.What == lab.Installed {
				observed.boot = "" // the machine may already have booted when the event is recorded
			}
			seen = append(seen, observed)
		}
	}

	require.Equal(t, []observation{
		{lab.Booted, before.BootID, 1}, {lab.Down, before.BootID, 1}, {lab.Installed, "", 2},
		{lab.Booted, after.BootID, 2},
	}, seen)
}

// checkExecs checks that only known scripts ran, and that all succeeded. It returns the size of the
// archive that the node sent.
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
		if e.SSH.Command == "ncn.backup" && ended["ncn.backup"] == 1 {
			archive = e.SSH.Exit.Out
			require.NotZero(t, e.SSH.Exit.In, "its arguments")
		}
	}

	require.Equal(t, begun, ended)
	require.Equal(t, 1, begun["ncn.wipe-start"])
	require.Equal(t, 2, begun["ncn.backup"], "the backup, and the image's files that the restore replaces")
	require.Equal(t, 1, begun["ncn.restore"])
	for _, name := range []string{"ncn.inspect", "ncn.disks", "ncn.wipe-status", "ncn.checksums", "csm.validate"} {
		require.NotZero(t, begun[name], name)
	}
	return archive
}

// checkBackup compares the backup on disk with its manifest and with what came over the wire.
func checkBackup(t *testing.T, s *sitefile.Site, run string, plan *journal.PlanRecord, sent int64) {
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

// checkSecrets checks that the logs and the journal contain no passwords (I13), and that the lab's
// files are private.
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

	privateFiles := []string{
		"credentials.json", "id_ed25519", "known_hosts", "kubeconfig", "wire.jsonl", "site.yaml",
	}
	for _, name := range privateFiles {
		info, err := os.Stat(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode(), name)
	}
}
