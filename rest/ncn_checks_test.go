package rest_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

const image = `{"image":{"path":"ncn-images/k8s","version":"0.2.99"}}`

// flow is the end-to-end flow of the NCN lifecycle API.
var flow = []struct{ name, body string }{
	{"PUT /etcd/{hostname}/prepare", ""},
	{"POST /kubernetes/{hostname}/pre-rebuild", ""},
	{"POST /kubernetes/{hostname}/drain", ""},
	{"POST /ncn/{hostname}/backup", ""},
	{"POST /ncn/{hostname}/wipe", ""},
	{"PUT /ncn/{hostname}/boot-parameters", image},
	{"POST /ncn/{hostname}/reboot", ""},
	{"POST /ncn/{hostname}/restore", ""},
	{"POST /ncn/{hostname}/post-rebuild", ""},
	{"POST /kubernetes/{hostname}/post-rebuild", ""},
	{"POST /ncn/{hostname}/validate", ""},
}

// nodeChange is the response to a request, and the effects on its node.
type nodeChange struct {
	reply
	before, after         string // [fakes.Cluster.DescribeNodeState]
	nodeBefore, nodeAfter lab.Node
	calls                 []fakes.Call
	wire                  []labtest.Event
	steps                 map[string]lifecycle.Outcome // of the request's run in the journal
	args                  string                       // of that run
}

// sendNodeRequest sends a request for a node, and returns what it changed. The result is cached, so
// several rows can check the same request.
func (sf *serverFixture) sendNodeRequest(name, host, body string) nodeChange {
	key := name + " " + host
	if change, ok := sf.changes[key]; ok {
		return change
	}

	ctx := context.Background()
	cluster := sf.lab.Cluster()
	runs, _ := sf.site.Journal.Find(ctx, journal.Query{})
	calls, events := len(cluster.Calls()), len(sf.readWireEvents())
	change := nodeChange{
		before:     cluster.DescribeNodeState(host),
		nodeBefore: sf.findNode(host),
		steps:      map[string]lifecycle.Outcome{},
	}

	operation, path, _ := strings.Cut(name, " ")
	change.reply = sf.sendRequest(sf.admin, operation, strings.ReplaceAll(path, "{hostname}", host), body)

	change.after = cluster.DescribeNodeState(host)
	change.nodeAfter = sf.findNode(host)
	change.wire = sf.readWireEvents()[events:]
	for _, call := range cluster.Calls()[calls:] {
		if call.Host == host {
			change.calls = append(change.calls, call)
		}
	}

	all, _ := sf.site.Journal.Find(ctx, journal.Query{})
	for _, h := range slices.Backward(all) {
		records, err := sf.site.Journal.Records(ctx, h.Run)
		if err != nil {
			continue
		}
		isOld := slices.ContainsFunc(runs, func(old journal.RunSummary) bool { return old.Run == h.Run })
		if isOld || records[0].Plan.Target != host {
			continue
		}
		change.args = string(records[0].Plan.Args)
		for _, s := range journal.StatusOf(records).Steps {
			change.steps[s.ID] = s.Outcome
		}
	}

	sf.changes[key] = change
	return change
}

func (sf *serverFixture) findNode(name string) lab.Node {
	nodes := sf.lab.Nodes()
	return nodes[slices.IndexFunc(nodes, func(n lab.Node) bool { return n.Name == name })]
}

// runRebuildFlow sends the whole flow to a node, once, and returns what one of its requests
// changed.
func (sf *serverFixture) runRebuildFlow(host, name string) nodeChange {
	for _, f := range flow {
		if host == storage {
			f.body = strings.ReplaceAll(f.body, "k8s", "ceph")
		}
		sf.sendNodeRequest(f.name, host, f.body)
		if host == master && f.name == flow[0].name { // etcd is missing a member from now on
			sf.sendNodeRequest(flow[0].name, "ncn-m003", "")
			sf.sendNodeRequest(flow[2].name, "ncn-m003", "")
		}
	}
	return sf.sendNodeRequest(name, host, "")
}

const (
	worker      = "ncn-w001"
	master      = "ncn-m002"
	firstMaster = "ncn-m001"
	storage     = "ncn-s001"
)

// expectSteps checks a request of the flow: it returned "ok", and these steps were done.
func expectSteps(host, name string, steps ...string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		change := srv.runRebuildFlow(host, name)
		require.Equal(t, 200, change.code, change.body)
		require.Equal(t, `"ok"`, change.body)
		require.NotEmpty(t, change.steps, "the journal has no run of it")
		for _, s := range steps {
			outcome := change.steps[s]
			require.Contains(t, []lifecycle.Outcome{lifecycle.OutcomeDone, lifecycle.OutcomeUnchanged}, outcome, s)
		}
	}
}

// alsoExpect adds a check of what a request changed in the cluster.
func (rc rowCheck) alsoExpect(
	host, name string, more func(t require.TestingT, r *serverFixture, change nodeChange),
) rowCheck {
	return func(t require.TestingT, r *serverFixture) {
		rc(t, r)
		more(t, r, r.runRebuildFlow(host, name))
	}
}

// expectSecondMasterRefused checks that another master was refused while etcd lacked the member of
// the first.
func expectSecondMasterRefused(name string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		srv.runRebuildFlow(master, name)
		change := srv.sendNodeRequest(name, "ncn-m003", "")
		require.Equal(t, 400, change.code, change.body)
		require.Contains(t, change.body, "etcd")
		require.Equal(t, change.before, change.after)
	}
}

// expectCall checks that the node received a call.
func expectCall(op fakes.Op, name string) func(require.TestingT, *serverFixture, nodeChange) {
	return func(t require.TestingT, _ *serverFixture, c nodeChange) {
		matches := func(call fakes.Call) bool { return call.Op == op && strings.HasPrefix(call.Name, name) }
		require.True(t, slices.ContainsFunc(c.calls, matches), "%s %s is not in %v", op, name, c.calls)
	}
}

// countSignatures counts the disks and partitions with a signature in a snapshot.
func countSignatures(snapshot string) int {
	n := 0
	for line := range strings.Lines(snapshot) {
		if strings.HasPrefix(line, "device ") && !strings.Contains(line, ` "" at `) {
			n++
		}
	}
	return n
}

// expectBackupFiles checks that the last backup of a node can be read, and has these files.
func expectBackupFiles(host string, paths ...string) rowCheck {
	const name = "POST /ncn/{hostname}/backup"
	return func(t require.TestingT, srv *serverFixture) {
		change := srv.sendNodeRequest(name, host, "")
		if host != firstMaster {
			change = srv.runRebuildFlow(host, name)
		}
		require.Equal(t, 200, change.code, change.body)

		latest, err := backup.Latest(context.Background(), srv.site.NCN.Backups, host)
		require.NoError(t, err)
		m, err := backup.Verify(context.Background(), srv.site.NCN.Backups, latest.Prefix)
		require.NoError(t, err)
		for _, p := range paths {
			require.True(t, slices.ContainsFunc(m.Entries, func(entry backup.Entry) bool {
				return strings.HasPrefix(entry.Path, p)
			}), "%s is not in %v", p, m.Entries)
		}
	}
}

// expectFullRebuild checks that the eleven requests rebuild a node.
func expectFullRebuild(host string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		for _, f := range flow {
			change := srv.runRebuildFlow(host, f.name)
			require.Equal(t, 200, change.code, "%s: %s", f.name, change.body)
		}

		n := srv.findNode(host)
		require.Equal(t, 2, n.Generation)
		require.False(t, n.Armed)
		kube, ok := srv.lab.Cluster().Kubernetes().Node(host)
		require.True(t, ok)
		require.False(t, kube.Unschedulable)
	}
}

// waitForJob waits for the job of a reply, and returns it.
func (sf *serverFixture) waitForJob(t require.TestingT, response reply) job.Status {
	require.Equal(t, 202, response.code, response.body)
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		var status job.Status
		now := sf.sendRequest(sf.read, "GET", response.header.Get("Location"), "")
		require.Equal(t, 200, now.code, now.body)
		require.NoError(t, json.Unmarshal([]byte(now.body), &status))
		if status.State != lifecycle.StateOpen {
			return status
		}
		require.True(t, time.Now().Before(end), "the job did not end: %s", now.body)
	}
}

// runJob creates a job for a node, once, and waits for its end.
func (sf *serverFixture) runJob(t require.TestingT, kind, host string) job.Status {
	key := "job " + kind
	change, ok := sf.changes[key]
	if !ok {
		change = nodeChange{nodeBefore: sf.findNode(host)}
		change.reply = sf.sendRequest(sf.admin, "POST", "/ncn/"+kind, `{"hosts":["`+host+
			`"],"dryRun":false,"labels":{"for":"test"},"imageId":"","bootTimeoutInSeconds":900,"destroyOSDs":false}`)
		sf.changes[key] = change
	}

	status := sf.waitForJob(t, change.reply)
	require.Equal(t, lifecycle.StateDone, status.State, status.Message)
	require.NotEqual(t, change.nodeBefore.BootID, sf.findNode(host).BootID)
	return status
}

func checkCordoned(t require.TestingT, _ *serverFixture, c nodeChange) {
	require.Contains(t, c.after, "cordoned true")
}

func checkErased(t require.TestingT, _ *serverFixture, c nodeChange) {
	require.Less(t, countSignatures(c.after), countSignatures(c.before))
}

func checkArmed(t require.TestingT, _ *serverFixture, c nodeChange) {
	require.False(t, c.nodeBefore.Armed)
	require.True(t, c.nodeAfter.Armed)
}

// checkDisarms arms the worker first, because its reboot has already disarmed it.
func checkDisarms(t require.TestingT, srv *serverFixture, _ nodeChange) {
	cluster := srv.lab.Cluster()
	cluster.AllowArmed(worker)
	require.NoError(t, bss.ArmDiskWipe(context.Background(), srv.site.CSM.BSS, cluster.Machine(worker).XName()))

	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", "/ncn/"+worker+"/post-rebuild", "").code)
	require.False(t, srv.findNode(worker).Armed)
}

func checkBooted(t require.TestingT, _ *serverFixture, c nodeChange) {
	require.NotEqual(t, c.nodeBefore.BootID, c.nodeAfter.BootID)
}

// checkSSHKeys checks that a request restored the SSH files that the worker had before the flow.
func checkSSHKeys(t require.TestingT, srv *serverFixture, c nodeChange) {
	var files []string
	for line := range strings.Lines(srv.runRebuildFlow(worker, prepareEtcd).before) {
		if strings.HasPrefix(line, "file /root/.ssh/") {
			files = append(files, line)
		}
	}

	require.NotEmpty(t, files)
	for _, line := range files {
		require.Contains(t, c.after, line)
	}
	require.NotEqual(t, c.before, c.after)
}

func expectPostUpgrade(kind string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		status := srv.waitForJob(t, srv.sendRequest(srv.admin, "POST", "/ncn/"+kind+"/post-upgrade", ""))
		require.Equal(t, lifecycle.StateDone, status.State, status.Message)

		cluster := srv.lab.Cluster()
		if kind == "storage" {
			services := fakeaccess.ClusterOf(cluster).CephServices()
			require.Equal(t, []string{"node-exporter", "alertmanager"}, services)
			entry, err := srv.site.CSM.BSS.Get(context.Background(), cluster.Machine(storage).XName())
			require.NoError(t, err)
			commands, _ := bss.GetUserData(entry, "runcmd")
			require.Contains(t, commands, "/srv/cray/scripts/common/pre-load-images.sh")
			return
		}

		for _, script := range []string{
			"apply-networking-manifests.sh", "apply-coredns-pod-affinity.sh", "upgrade_control_plane.sh",
		} {
			_, err := cluster.Machine(firstMaster).ReadFile("/var/log/csm/" + script)
			require.NoError(t, err)
		}
	}
}
