package api_test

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
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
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

// nodeChange is a request, and what became of its node.
type nodeChange struct {
	reply
	before, after string // [fakes.Cluster.DescribeNodeState]
	was, is       lab.Node
	calls         []fakes.Call
	wire          []lab.Event
	steps         map[string]lifecycle.Outcome // of the run that the journal has of it
	args          string                       // of that run
}

// sendNodeRequest sends a request about a node, once, and returns what it changed.
func (sf *serverFixture) sendNodeRequest(name, host, body string) nodeChange {
	key := name + " " + host
	if c, ok := sf.changes[key]; ok {
		return c
	}
	ctx, cluster := context.Background(), sf.lab.Cluster()
	runs, _ := sf.site.Journal.Find(ctx, journal.Query{})
	calls, events := len(cluster.Calls()), len(sf.readWireEvents())
	c := nodeChange{
		before: cluster.DescribeNodeState(host),
		was:    sf.findNode(host),
		steps:  map[string]lifecycle.Outcome{},
	}
	operation, path, _ := strings.Cut(name, " ")
	c.reply = sf.sendRequest(sf.admin, operation, strings.ReplaceAll(path, "{hostname}", host), body)
	c.after, c.is, c.wire = cluster.DescribeNodeState(host), sf.findNode(host), sf.readWireEvents()[events:]
	for _, call := range cluster.Calls()[calls:] {
		if call.Host == host {
			c.calls = append(c.calls, call)
		}
	}
	all, _ := sf.site.Journal.Find(ctx, journal.Query{})
	for _, h := range slices.Backward(all) {
		records, err := sf.site.Journal.Records(ctx, h.Run)
		if err != nil || slices.ContainsFunc(runs, func(old journal.RunSummary) bool { return old.Run == h.Run }) ||
			records[0].Plan.Target != host {
			continue
		}
		c.args = string(records[0].Plan.Args)
		for _, s := range journal.StatusOf(records).Steps {
			c.steps[s.ID] = s.Outcome
		}
	}
	if sf.changes == nil {
		sf.changes = map[string]nodeChange{}
	}
	sf.changes[key] = c
	return c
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

const worker, master, first, storage = "ncn-w001", "ncn-m002", "ncn-m001", "ncn-s001"

// expectSteps checks a request of the flow: it returned "ok", and these steps were done.
func expectSteps(host, name string, steps ...string) rowCheck {
	return func(t require.TestingT, r *serverFixture) {
		c := r.runRebuildFlow(host, name)
		require.Equal(t, 200, c.code, c.body)
		require.Equal(t, `"ok"`, c.body)
		require.NotEmpty(t, c.steps, "the journal has no run of it")
		for _, s := range steps {
			require.Contains(t, []lifecycle.Outcome{lifecycle.OutcomeDone, lifecycle.OutcomeUnchanged}, c.steps[s], s)
		}
	}
}

// alsoExpect checks a change in the world besides.
func (rc rowCheck) alsoExpect(
	host, name string, more func(t require.TestingT, r *serverFixture, c nodeChange),
) rowCheck {
	return func(t require.TestingT, r *serverFixture) {
		rc(t, r)
		more(t, r, r.runRebuildFlow(host, name))
	}
}

// expectSecondMasterRefused checks that another master was refused while etcd lacked the member of
// the first.
func expectSecondMasterRefused(name string) rowCheck {
	return func(t require.TestingT, r *serverFixture) {
		r.runRebuildFlow(master, name)
		c := r.sendNodeRequest(name, "ncn-m003", "")
		require.Equal(t, 400, c.code, c.body)
		require.Contains(t, c.body, "etcd")
		require.Equal(t, c.before, c.after)
	}
}

// expectCall checks that a call came to the node.
func expectCall(op fakes.Op, name string) func(require.TestingT, *serverFixture, nodeChange) {
	return func(t require.TestingT, _ *serverFixture, c nodeChange) {
		require.True(t, slices.ContainsFunc(c.calls, func(c fakes.Call) bool {
			return c.Op == op &&
				strings.HasPrefix(c.Name, name)
		}), "%s %s is not in %v", op, name, c.calls)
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
	return func(t require.TestingT, r *serverFixture) {
		c := r.sendNodeRequest(name, host, "")
		if host != first {
			c = r.runRebuildFlow(host, name)
		}
		require.Equal(t, 200, c.code, c.body)
		latest, err := backup.Latest(context.Background(), r.site.NCN.Backups, host)
		require.NoError(t, err)
		m, err := backup.Verify(context.Background(), r.site.NCN.Backups, latest.Prefix)
		require.NoError(t, err)
		for _, p := range paths {
			require.True(t, slices.ContainsFunc(m.Entries, func(e backup.Entry) bool {
				return strings.HasPrefix(e.Path, p)
			}), "%s is not in %v", p, m.Entries)
		}
	}
}

// expectFullRebuild checks that the eleven requests rebuild a node.
func expectFullRebuild(host string) rowCheck {
	return func(t require.TestingT, r *serverFixture) {
		for _, f := range flow {
			c := r.runRebuildFlow(host, f.name)
			require.Equal(t, 200, c.code, "%s: %s", f.name, c.body)
		}
		n := r.findNode(host)
		require.Equal(t, 2, n.Generation)
		require.False(t, n.Armed)
		kube, ok := r.lab.Cluster().Kubernetes().Node(host)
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
	c, ok := sf.changes[key]
	if !ok {
		c = nodeChange{was: sf.findNode(host)}
		c.reply = sf.sendRequest(sf.admin, "POST", "/ncn/"+kind, `{"hosts":["`+host+
			`"],"dryRun":false,"labels":{"for":"test"},"imageId":"","bootTimeoutInSeconds":900,"destroyOSDs":false}`)
		if sf.changes == nil {
			sf.changes = map[string]nodeChange{}
		}
		sf.changes[key] = c
	}
	status := sf.waitForJob(t, c.reply)
	require.Equal(t, lifecycle.StateDone, status.State, status.Message)
	require.NotEqual(t, c.was.BootID, sf.findNode(host).BootID)
	return status
}

func jobRows(kind, host string) map[string]rowCheck {
	where, path := "/ncn/"+kind+" jobs | ", "/ncn/"+kind
	return map[string]rowCheck{
		where + "POST " + path: func(t require.TestingT, r *serverFixture) {
			r.runJob(t, kind, host)
			require.Equal(t, kind == "rebuild", r.findNode(host).Generation == 2)
		},
		where + "GET " + path + "/{id}": func(t require.TestingT, r *serverFixture) {
			status := r.runJob(t, kind, host)
			require.Equal(t, "test", status.Labels["for"])
			require.Len(t, status.Hosts, 1)
			require.Equal(t, host, status.Hosts[0].Name)
			require.Equal(t, job.HostDone, status.Hosts[0].State)
			require.NotEmpty(t, status.Hosts[0].Steps)
		},
		where + "DELETE " + path + "/{id}": func(t require.TestingT, r *serverFixture) {
			r.runJob(t, kind, host)
			again := r.sendRequest(r.admin, "POST", path, `{"hosts":["`+host+`"]}`)
			require.Equal(t, 202, again.code, again.body)
			require.Equal(t, 200, r.sendRequest(r.admin, "DELETE", again.header.Get("Location"), "").code)
			// it is canceled at its next safe point
			for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
				if code := r.sendRequest(r.admin, "GET", again.header.Get("Location"), "").code; code == 404 {
					break
				}
				require.True(t, time.Now().Before(end), "the deleted job is still there")
			}
		},
		where + "parameter " + kind + "_job_id": func(t require.TestingT, r *serverFixture) {
			for _, operation := range []string{"GET", "DELETE"} {
				require.Equal(t, kind+"_job_id",
					r.findOperation(t, operation+" "+path+"/{"+kind+"_job_id}").Parameters[0].Name)
				response := r.sendRequest(r.admin, operation, path+"/rollout-none", "")
				require.Equal(t, 404, response.code, response.body)
				requireProblem(t, response)
			}
		},
		where + "code 501": func(t require.TestingT, r *serverFixture) { // decisions: the jobs work
			r.runJob(t, kind, host)
			require.Equal(t, []string{"501"}, seedOperations()["POST "+path].codes)
			require.NotContains(t, r.findOperation(t, "POST "+path).Responses, "501")
		},
	}
}

func ncnRows() map[string]rowCheck {
	const (
		etcd     = "PUT /etcd/{hostname}/prepare"
		drain    = "POST /kubernetes/{hostname}/drain"
		after    = "POST /kubernetes/{hostname}/post-rebuild"
		backups  = "POST /ncn/{hostname}/backup"
		boot     = "PUT /ncn/{hostname}/boot-parameters"
		rebuilt  = "POST /ncn/{hostname}/post-rebuild"
		reboot   = "POST /ncn/{hostname}/reboot"
		restore  = "POST /ncn/{hostname}/restore"
		validate = "POST /ncn/{hostname}/validate"
		wipe     = "POST /ncn/{hostname}/wipe"
		upgrade  = "POST /ncn/{type}/post-upgrade"
	)
	cordoned := func(t require.TestingT, _ *serverFixture, c nodeChange) {
		require.Contains(t, c.after, "cordoned true")
	}
	erased := func(t require.TestingT, _ *serverFixture, c nodeChange) {
		require.Less(t, countSignatures(c.after), countSignatures(c.before))
	}
	armed := func(t require.TestingT, _ *serverFixture, c nodeChange) { require.True(t, c.is.Armed && !c.was.Armed) }
	disarmed := func(t require.TestingT, r *serverFixture, _ nodeChange) { // the reboot has disarmed the node already
		cluster := r.lab.Cluster()
		cluster.AllowArmed(worker)
		require.NoError(t, bss.ArmDiskWipe(context.Background(), r.site.CSM.BSS, cluster.Machine(worker).XName()))
		require.Equal(t, 200, r.sendRequest(r.admin, "POST", "/ncn/"+worker+"/post-rebuild", "").code)
		require.False(t, r.findNode(worker).Armed)
	}
	booted := func(t require.TestingT, _ *serverFixture, c nodeChange) {
		require.NotEqual(t, c.was.BootID, c.is.BootID)
	}
	keys := func(t require.TestingT, r *serverFixture, c nodeChange) {
		var files []string
		for line := range strings.Lines(r.runRebuildFlow(worker, etcd).before) {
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
	upgraded := func(kind string) rowCheck {
		return func(t require.TestingT, r *serverFixture) {
			status := r.waitForJob(t, r.sendRequest(r.admin, "POST", "/ncn/"+kind+"/post-upgrade", ""))
			require.Equal(t, lifecycle.StateDone, status.State, status.Message)
			cluster := r.lab.Cluster()
			if kind == "storage" {
				require.Equal(
					t,
					[]string{"node-exporter", "alertmanager"},
					fakeaccess.ClusterOf(cluster).CephServices(),
				)
				e, err := r.site.CSM.BSS.Get(context.Background(), cluster.Machine(storage).XName())
				require.NoError(t, err)
				commands, _ := bss.GetUserData(e, "runcmd")
				require.Contains(t, commands, "/srv/cray/scripts/common/pre-load-images.sh")
				return
			}
			for _, script := range []string{
				"apply-networking-manifests.sh", "apply-coredns-pod-affinity.sh", "upgrade_control_plane.sh",
			} {
				_, err := cluster.Machine(first).ReadFile("/var/log/csm/" + script)
				require.NoError(t, err)
			}
		}
	}

	rows := map[string]rowCheck{
		"flow | K8s end-to-end flow, worker": expectFullRebuild(worker),
		"flow | K8s end-to-end flow, master": expectFullRebuild(master),
		"flow | note: wait for boot": expectSteps(worker, reboot, "boot").alsoExpect(worker, reboot,
			func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.True(t, c.is.Up && c.is.Finished)
				require.NotEqual(t, c.was.BootID, c.is.BootID)
			}),
		"flow | after all nodes: /ncn/kubernetes/post-upgrade": upgraded("kubernetes"),
		"flow | Ceph Storage Node (a heading without text)": func(t require.TestingT, r *serverFixture) {
			for _, name := range []string{backups, wipe, boot, reboot, restore, rebuilt, validate} {
				expectSteps(storage, name)(t, r)
			}
		},

		etcd + " | endpoint": expectSteps(master, etcd),
		etcd + " | pre: is a master": allChecks(expectSteps(master, etcd), func(t require.TestingT, r *serverFixture) {
			require.Equal(t, 400, r.runRebuildFlow(storage, etcd).code, "a storage node has no member")
		}),
		etcd + " | pre: etcd healthy":         allChecks(expectSteps(master, etcd), expectSecondMasterRefused(etcd)),
		etcd + " | pre: quorum after removal": allChecks(expectSteps(master, etcd), expectSecondMasterRefused(etcd)),
		etcd + " | remove the member": expectSteps(master, etcd).alsoExpect(master, etcd,
			expectCall(fakes.EtcdChange, "remove")),
		etcd + " | stop etcd services": expectSteps(master, etcd).alsoExpect(master, etcd,
			expectCall(fakes.Exec, "ncn.etcd-stop")),
		etcd + " | add it back": expectSteps(master, etcd).alsoExpect(master, etcd,
			expectCall(fakes.EtcdChange, "add")),
		etcd + " | no-op for workers": expectSteps(worker, etcd).alsoExpect(worker, etcd,
			func(t require.TestingT, _ *serverFixture, c nodeChange) { require.Equal(t, c.before, c.after) }),

		drain + " | endpoint": expectSteps(worker, drain, "drain").alsoExpect(worker,
			drain, cordoned),
		drain + " | pre: is a master (i.e. masters, too)": expectSteps(master, drain, "drain").alsoExpect(master,
			drain, cordoned),
		drain + " | pre: quorum after removal": allChecks(expectSteps(master, drain, "drain"),
			expectSecondMasterRefused(drain)),
		drain + " | drain node": expectSteps(worker, drain, "drain").alsoExpect(worker, drain,
			expectCall(fakes.KubeEvict, "")),

		after + " | endpoint": expectSteps(worker, after).alsoExpect(worker, after,
			func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.Contains(t, c.after, "cordoned false")
				require.Contains(t, c.before, "cordoned true")
			}),
		after + " | master: pre: is a master":           expectSteps(master, after),
		after + " | master: update_kubeapi_istio_ca.sh": expectSteps(master, after, "api-audiences"),
		after + " | worker: pre: is a worker": expectSteps(worker, after).alsoExpect(worker, after,
			func(t require.TestingT, r *serverFixture, _ nodeChange) {
				require.Equal(t, 400, r.runRebuildFlow(storage, after).code)
			}),
		after + " | worker: redeploy cps": expectSteps(worker, after, "projection").alsoExpect(worker, after,
			func(t require.TestingT, r *serverFixture, _ nodeChange) {
				hosts, err := r.lab.Cluster().CPS().Projectors(context.Background(), worker)
				require.NoError(t, err)
				require.Len(t, hosts, 1)
				require.NotEmpty(t, hosts[0].Pod)
			}),
		after + " | worker: cfs wait_for_configuration":   expectSteps(worker, after, "configured"),
		after + " | worker: ENSURE_KEY_PODS_HAVE_STARTED": expectSteps(worker, after, "check-daemonsets"),

		backups + " | endpoint": expectBackupFiles(worker),
		backups + " | pre: the role decides what": func(t require.TestingT, r *serverFixture) {
			expectBackupFiles(worker, "root/.ssh")(t, r)
			expectBackupFiles(storage, "etc/ceph")(t, r)
		},
		backups + " | master: SAT file":                  expectBackupFiles(master, "root/.config/sat"),
		backups + " | m001: ifcfg-lan0":                  expectBackupFiles(first, "etc/sysconfig/network/ifcfg-lan0"),
		backups + " | worker: ssh keys, authorized_keys": expectBackupFiles(worker, "root/.ssh/authorized_keys"),
		backups + " | upload to s3": expectBackupFiles(worker).alsoExpect(worker, backups,
			transferredArchive("PUT")),
		backups + " | storage (no text)": expectBackupFiles(storage, "etc/ceph", "var/lib/ceph"),

		boot + " | endpoint": expectSteps(worker, boot, "boot-parameters"),
		boot + " | update cloud-init global data": expectSteps(worker, boot).alsoExpect(worker, boot,
			func(t require.TestingT, r *serverFixture, _ nodeChange) {
				e, err := r.site.CSM.BSS.Get(context.Background(), bss.Global)
				require.NoError(t, err)
				value, _ := bss.GetMetaData(e, "upgrade")
				require.Equal(t, "2026-12", value)
			}),
		boot + " | set which image to boot": expectSteps(worker, boot).alsoExpect(worker, boot,
			func(t require.TestingT, r *serverFixture, c nodeChange) {
				require.Contains(t, c.after, "ncn-images/k8s/0.2.99")
				require.NotContains(t, c.before, "0.2.99")
				require.Contains(t, r.findNode(worker).Image, "0.2.99", "the node has booted it since")
			}),
		boot + " | parameter bootParameters, models.BootParameters, ImageObject": func(
			t require.TestingT, r *serverFixture,
		) {
			schema := string(r.findOperation(t, boot).RequestBody.Content["application/json"].Schema)
			for _, field := range []string{"image", "path", "version"} {
				require.Contains(t, schema, `"`+field+`"`)
			}
			for _, body := range []string{
				``, `{}`, `{"image":{}}`, `{"image":{"path":"ncn-images/k8s"}}`, `{"kernel":"x"}`, `[]`, `{`,
				`{"image":{"path":"elsewhere","version":"1"}}`, `{"image":{"path":"boot-images","version":"latest"}}`,
			} {
				response := r.sendRequest(r.admin, "PUT", "/ncn/ncn-w001/boot-parameters", body)
				require.Equal(t, 400, response.code, "%s: %s", body, response.body)
			}
		},

		rebuilt + " | endpoint": expectSteps(worker, rebuilt),
		rebuilt + " | pre: the role": func(t require.TestingT, r *serverFixture) {
			for _, host := range []string{worker, master, storage} {
				expectSteps(host, rebuilt, "disarm")(t, r)
			}
		},
		rebuilt + " | install latest docs-csm rpm": expectSteps(worker, rebuilt, "docs").alsoExpect(worker, rebuilt,
			func(t require.TestingT, r *serverFixture, _ nodeChange) {
				_, installed := r.lab.Cluster().Machine(worker).InstalledPackage("docs-csm")
				require.True(t, installed)
			}),
		rebuilt + " | metal.no-wipe=1":   expectSteps(worker, rebuilt, "disarm").alsoExpect(worker, rebuilt, disarmed),
		rebuilt + " | storage (no text)": expectSteps(storage, rebuilt, "disarm"),

		reboot + " | endpoint": expectSteps(worker, reboot).alsoExpect(worker, reboot, booted),
		reboot + " | boot from pxe": expectSteps(worker, reboot, "boot-device").alsoExpect(worker, reboot,
			expectCall(fakes.PowerSetBoot, "")),
		reboot + " | power cycle": expectSteps(worker, reboot, "power-off", "power-on").alsoExpect(worker,
			reboot, booted),

		restore + " | endpoint": expectSteps(worker, restore).alsoExpect(worker, restore, keys),
		restore + " | download from s3": expectSteps(worker, restore).alsoExpect(worker, restore, keys).alsoExpect(
			worker, restore, transferredArchive("GET")),
		restore + " | untar": expectSteps(worker, restore, "restore").alsoExpect(worker, restore, keys),

		validate + " | endpoint":      expectSteps(worker, validate),
		validate + " | run goss test": expectSteps(worker, validate, "check-validate"),

		wipe + " | endpoint": expectSteps(worker, wipe).alsoExpect(worker, wipe, erased),
		wipe + " | pre: the role": expectSteps(worker, wipe).alsoExpect(worker, wipe,
			func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.Contains(t, c.args, `"role":"worker"`, "the plan is for a worker")
			}),
		wipe + " | master: wipe disk": expectSteps(master, wipe, "wipe").alsoExpect(master,
			wipe, erased),
		wipe + " | master: no-wipe=0": expectSteps(master, wipe).alsoExpect(master, wipe, armed),
		wipe + " | worker: wipe disk": expectSteps(worker, wipe, "wipe").alsoExpect(worker,
			wipe, erased),
		wipe + " | worker: no-wipe=0": expectSteps(worker, wipe, "arm").alsoExpect(worker, wipe,
			armed),
		wipe + " | storage: wipe disk (members of md1)": expectSteps(storage, wipe),
		wipe + " | storage: no-wipe=0": expectSteps(storage, wipe).alsoExpect(storage, wipe,
			func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.False(t, c.is.Armed, "an armed boot would destroy its OSDs")
			}),

		upgrade + " | endpoint":                                upgraded("kubernetes"),
		upgrade + " | pre: the class":                          upgraded("kubernetes"),
		upgrade + " | apply-networking-manifests.sh":           upgraded("kubernetes"),
		upgrade + " | apply-coredns-pod-affinity.sh":           upgraded("kubernetes"),
		upgrade + " | upgrade_control_plane.sh":                upgraded("kubernetes"),
		upgrade + " | storage: node-exporter and alertmanager": upgraded("storage"),
		upgrade + " | storage: BSS loads the Ceph images":      upgraded("storage"),
		upgrade + " | parameter type": func(t require.TestingT, r *serverFixture) {
			require.Equal(t, 400, r.sendRequest(r.admin, "POST", "/ncn/compute/post-upgrade", "").code)
			upgraded("kubernetes")(t, r)
		},
		upgrade + " | codes 200 400 401 403 404 500": func(t require.TestingT, r *serverFixture) {
			expectStatusCodes(upgrade, "")(t, r)
			upgraded("kubernetes")(t, r)
		},

		"all | credentials: k8s secret, jwt token": usedSecrets,
		"all | utils.ResponseError {message}": func(t require.TestingT, r *serverFixture) {
			for _, response := range []reply{
				r.sendRequest("", "GET", "/ncn/reboot", ""), r.sendRequest(r.admin, "GET", "/nowhere", ""),
				r.sendRequest(r.admin, "POST", "/ncn/ncn-x9/wipe", ""),
			} {
				require.GreaterOrEqual(t, response.code, 400)
				requireProblem(t, response)
			}
		},
		"all | OAuth2 application flow, token URL": func(t require.TestingT, r *serverFixture) {
			scheme := r.fetchOpenAPI(t).Components.SecuritySchemes["OAuth2Application"]
			require.Equal(t, "oauth2", scheme.Type)
			fresh := fetchToken(t, r.lab, scheme.Flows["clientCredentials"].TokenURL, "read")
			require.Equal(t, 200, r.sendRequest(fresh, "GET", "/ncn/reboot", "").code)
		},
		"all | scopes admin, read per route": func(t require.TestingT, r *serverFixture) {
			for name, want := range seedOperations() {
				var scopes []string
				for _, s := range r.findOperation(t, name).Security {
					scopes = append(scopes, s["OAuth2Application"]...)
				}
				if strings.HasPrefix(name, "DELETE") {
					want.scopes = []string{"admin"} // decisions: read deletes nothing
				}
				require.Equal(t, want.scopes, scopes, name)
			}
		},
	}
	for name, body := range map[string]string{
		etcd: "", drain: "", after: "", backups: "", boot: image, rebuilt: "", reboot: "", restore: "",
		validate: "", wipe: "",
	} {
		f := expectStatusCodes(name, body)
		rows[name+" | parameter hostname"] = func(t require.TestingT, r *serverFixture) {
			require.Equal(t, "hostname", r.findOperation(t, name).Parameters[0].Name)
			f(t, r)
		}
		rows[name+" | codes "+strings.Join(seedOperations()[name].codes, " ")] = f
	}
	for name, f := range preRebuildRows() {
		_, name, _ = strings.Cut(name, " | ")
		rows["POST /kubernetes/{hostname}/pre-rebuild | "+name] = f
	}
	const before = "POST /kubernetes/{hostname}/pre-rebuild"
	rows[before+" | endpoint"] = expectSteps(worker, before)
	rows[before+" | parameter hostname"] = expectStatusCodes(before, "")
	rows[before+" | codes 400 401 403 404 500"] = expectStatusCodes(before, "")
	for _, more := range []map[string]rowCheck{jobRows("reboot", "ncn-w002"), jobRows("rebuild", "ncn-w003")} {
		for name, f := range more {
			rows[name] = f
		}
	}
	return rows
}

// expectedCodes are in the names of the rows. Decisions: 401 and 403 also where a table forgot
// them.
// preRebuildRows are those of the seed 003, which the seed 000 has once more.
func preRebuildRows() map[string]rowCheck {
	const name, where = "POST /kubernetes/{hostname}/pre-rebuild", "K8s Pre Rebuild | "
	promoted := func(t require.TestingT, r *serverFixture) {
		c := r.sendNodeRequest(name, first, "")
		require.Equal(t, 200, c.code, c.body)
		e, err := r.site.CSM.BSS.Get(context.Background(), bss.Global)
		require.NoError(t, err)
		now, _ := bss.GetMetaData(e, "first-master-hostname")
		require.NotEqual(t, first, now)
	}
	promotesOnlyFirst := func(t require.TestingT, r *serverFixture) {
		expectSteps(master, name)(t, r)
		require.NotContains(t, r.runRebuildFlow(master, name).steps, "first-master")
		promoted(t, r)
	}
	return map[string]rowCheck{
		where + "master: pre: is a master": func(t require.TestingT, r *serverFixture) {
			expectSteps(master, name)(t, r)
			require.Equal(t, 400, r.runRebuildFlow(storage, name).code)
		},
		where + "master: pre: is the first master":               promotesOnlyFirst,
		where + "master: promote another, until one returns 0":   promoted,
		where + "master: update meta-data.first-master-hostname": promoted,
		where + "worker: pre: is a worker":                       expectSteps(worker, name),
		where + "worker: ENSURE_NEXUS_CAN_START_ON_ANY_NODE":     expectSteps(worker, name, "nexus-images"),
		where + "worker: ENSURE_ETCD_PODS_RUNNING":               expectSteps(worker, name, "check-etcd-pods"),
		where + "worker: ENSURE_POSTGRES_HEALTHY":                expectSteps(worker, name, "check-postgres"),
		where + "worker: cfs wait_for_configuration":             expectSteps(worker, name, "check-cfs-idle"),
		where + "worker: snapshot cps deployment": expectSteps(worker, name).alsoExpect(worker, name,
			func(t require.TestingT, r *serverFixture, _ nodeChange) {
				// which knows it from the journal
				expectSteps(worker, "POST /kubernetes/{hostname}/post-rebuild", "projection")(t, r)
			}),
	}
}
