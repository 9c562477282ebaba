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
	"github.com/ncnkit/lifecycle/job"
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

// change is a request, and what became of its node.
type change struct {
	reply
	before, after string // [fakes.Cluster.Snapshot]
	was, is       lab.Node
	calls         []fakes.Call
	wire          []lab.Event
	steps         map[string]lifecycle.Outcome // of the run that the journal has of it
	args          string                       // of that run
}

// change sends a request about a node, once, and returns what it changed.
func (r *rig) change(name, host, body string) change {
	key := name + " " + host
	if c, ok := r.changes[key]; ok {
		return c
	}
	ctx, world := context.Background(), r.lab.Cluster()
	runs, _ := r.site.Journal.Find(ctx, lifecycle.Query{})
	calls, events := len(world.Calls()), len(r.wire())
	c := change{before: world.Snapshot(host), was: r.node(host), steps: map[string]lifecycle.Outcome{}}
	verb, path, _ := strings.Cut(name, " ")
	c.reply = r.send(r.admin, verb, strings.ReplaceAll(path, "{hostname}", host), body)
	c.after, c.is, c.wire = world.Snapshot(host), r.node(host), r.wire()[events:]
	for _, call := range world.Calls()[calls:] {
		if call.Host == host {
			c.calls = append(c.calls, call)
		}
	}
	all, _ := r.site.Journal.Find(ctx, lifecycle.Query{})
	for _, h := range slices.Backward(all) {
		records, err := r.site.Journal.Records(ctx, h.Run)
		if err != nil || slices.ContainsFunc(runs, func(old lifecycle.Head) bool { return old.Run == h.Run }) || records[0].Plan.Target != host {
			continue
		}
		c.args = string(records[0].Plan.Args)
		for _, s := range lifecycle.Summarize(records).Steps {
			c.steps[s.ID] = s.Outcome
		}
	}
	if r.changes == nil {
		r.changes = map[string]change{}
	}
	r.changes[key] = c
	return c
}

func (r *rig) node(name string) lab.Node {
	nodes := r.lab.Nodes()
	return nodes[slices.IndexFunc(nodes, func(n lab.Node) bool { return n.Name == name })]
}

// rebuilt sends the whole flow to a node, once, and returns what one of its requests changed.
func (r *rig) rebuilt(host, name string) change {
	for _, f := range flow {
		if host == storage {
			f.body = strings.ReplaceAll(f.body, "k8s", "ceph")
		}
		r.change(f.name, host, f.body)
		if host == master && f.name == flow[0].name { // etcd lacks a member from now on
			r.change(flow[0].name, "ncn-m003", "")
			r.change(flow[2].name, "ncn-m003", "")
		}
	}
	return r.change(name, host, "")
}

const worker, master, first, storage = "ncn-w001", "ncn-m002", "ncn-m001", "ncn-s001"

// did checks a request of the flow: it was answered with "ok", and these steps were done.
func did(host, name string, steps ...string) check {
	return func(t require.TestingT, r *rig) {
		c := r.rebuilt(host, name)
		require.Equal(t, 200, c.code, c.body)
		require.Equal(t, `"ok"`, c.body)
		require.NotEmpty(t, c.steps, "the journal has no run of it")
		for _, s := range steps {
			require.Contains(t, []lifecycle.Outcome{lifecycle.OutcomeDone, lifecycle.OutcomeFound}, c.steps[s], s)
		}
	}
}

// and checks a change in the world besides.
func (f check) and(host, name string, more func(t require.TestingT, r *rig, c change)) check {
	return func(t require.TestingT, r *rig) {
		f(t, r)
		more(t, r, r.rebuilt(host, name))
	}
}

// refusedMeanwhile checks that another master was refused while etcd lacked the member of the first.
func refusedMeanwhile(name string) check {
	return func(t require.TestingT, r *rig) {
		r.rebuilt(master, name)
		c := r.change(name, "ncn-m003", "")
		require.Equal(t, 400, c.code, c.body)
		require.Contains(t, c.body, "etcd")
		require.Equal(t, c.before, c.after)
	}
}

// called checks that a call came to the node.
func called(op fakes.Op, name string) func(require.TestingT, *rig, change) {
	return func(t require.TestingT, _ *rig, c change) {
		require.True(t, slices.ContainsFunc(c.calls, func(c fakes.Call) bool { return c.Op == op && strings.HasPrefix(c.Name, name) }), "%s %s is not in %v", op, name, c.calls)
	}
}

// signed counts the disks and partitions with a signature in a snapshot.
func signed(snapshot string) int {
	n := 0
	for line := range strings.Lines(snapshot) {
		if strings.HasPrefix(line, "device ") && !strings.Contains(line, ` "" at `) {
			n++
		}
	}
	return n
}

// saved checks that the last backup of a node can be read, and has these files.
func saved(host string, paths ...string) check {
	const name = "POST /ncn/{hostname}/backup"
	return func(t require.TestingT, r *rig) {
		c := r.change(name, host, "")
		if host != first {
			c = r.rebuilt(host, name)
		}
		require.Equal(t, 200, c.code, c.body)
		latest, err := backup.Latest(context.Background(), r.site.NCN.Backups, host)
		require.NoError(t, err)
		m, err := backup.Verify(context.Background(), r.site.NCN.Backups, latest.Prefix)
		require.NoError(t, err)
		for _, p := range paths {
			require.True(t, slices.ContainsFunc(m.Entries, func(e backup.Entry) bool { return strings.HasPrefix(e.Path, p) }), "%s is not in %v", p, m.Entries)
		}
	}
}

// wholeFlow checks that the eleven requests rebuild a node.
func wholeFlow(host string) check {
	return func(t require.TestingT, r *rig) {
		for _, f := range flow {
			c := r.rebuilt(host, f.name)
			require.Equal(t, 200, c.code, "%s: %s", f.name, c.body)
		}
		n := r.node(host)
		require.Equal(t, 2, n.Generation)
		require.False(t, n.Armed)
		kube, ok := r.lab.Cluster().Kubernetes().Node(host)
		require.True(t, ok)
		require.False(t, kube.Unschedulable)
	}
}

// ended waits for the job of a reply, and returns it.
func (r *rig) ended(t require.TestingT, answer reply) job.Status {
	require.Equal(t, 202, answer.code, answer.body)
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		var status job.Status
		now := r.send(r.read, "GET", answer.header.Get("Location"), "")
		require.Equal(t, 200, now.code, now.body)
		require.NoError(t, json.Unmarshal([]byte(now.body), &status))
		if status.State != lifecycle.Open {
			return status
		}
		require.True(t, time.Now().Before(end), "the job did not end: %s", now.body)
	}
}

// jobOf creates a job for a node, once, and waits for its end.
func (r *rig) jobOf(t require.TestingT, kind, host string) job.Status {
	key := "job " + kind
	c, ok := r.changes[key]
	if !ok {
		c = change{was: r.node(host)}
		c.reply = r.send(r.admin, "POST", "/ncn/"+kind, `{"hosts":["`+host+`"],"dryRun":false,"labels":{"for":"test"},"imageId":"","bootTimeoutInSeconds":900,"destroyOSDs":false}`)
		if r.changes == nil {
			r.changes = map[string]change{}
		}
		r.changes[key] = c
	}
	status := r.ended(t, c.reply)
	require.Equal(t, lifecycle.Done, status.State, status.Message)
	require.NotEqual(t, c.was.BootID, r.node(host).BootID)
	return status
}

func jobRows(kind, host string) map[string]check {
	where, path := "/ncn/"+kind+" jobs | ", "/ncn/"+kind
	return map[string]check{
		where + "POST " + path: func(t require.TestingT, r *rig) {
			r.jobOf(t, kind, host)
			require.Equal(t, kind == "rebuild", r.node(host).Generation == 2)
		},
		where + "GET " + path + "/{id}": func(t require.TestingT, r *rig) {
			status := r.jobOf(t, kind, host)
			require.Equal(t, "test", status.Labels["for"])
			require.Len(t, status.Hosts, 1)
			require.Equal(t, host, status.Hosts[0].Name)
			require.Equal(t, job.Done, status.Hosts[0].State)
			require.NotEmpty(t, status.Hosts[0].Steps)
		},
		where + "DELETE " + path + "/{id}": func(t require.TestingT, r *rig) {
			r.jobOf(t, kind, host)
			again := r.send(r.admin, "POST", path, `{"hosts":["`+host+`"]}`)
			require.Equal(t, 202, again.code, again.body)
			require.Equal(t, 200, r.send(r.admin, "DELETE", again.header.Get("Location"), "").code)
			for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) { // it is canceled at its next safe point
				if code := r.send(r.admin, "GET", again.header.Get("Location"), "").code; code == 404 {
					break
				}
				require.True(t, time.Now().Before(end), "the deleted job is still there")
			}
		},
		where + "parameter " + kind + "_job_id": func(t require.TestingT, r *rig) {
			for _, verb := range []string{"GET", "DELETE"} {
				require.Equal(t, kind+"_job_id", r.operation(t, verb+" "+path+"/{"+kind+"_job_id}").Parameters[0].Name)
				answer := r.send(r.admin, verb, path+"/rollout-none", "")
				require.Equal(t, 404, answer.code, answer.body)
				isProblem(t, answer)
			}
		},
		where + "code 501": func(t require.TestingT, r *rig) { // decisions: the jobs work
			r.jobOf(t, kind, host)
			require.Equal(t, []string{"501"}, tables(t)["POST "+path].codes)
			require.NotContains(t, r.operation(t, "POST "+path).Responses, "501")
		},
	}
}

func ncnRows() map[string]check {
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
	cordoned := func(t require.TestingT, _ *rig, c change) { require.Contains(t, c.after, "cordoned true") }
	erased := func(t require.TestingT, _ *rig, c change) { require.Less(t, signed(c.after), signed(c.before)) }
	armed := func(t require.TestingT, _ *rig, c change) { require.True(t, c.is.Armed && !c.was.Armed) }
	disarmed := func(t require.TestingT, r *rig, _ change) { // the reboot has disarmed the node already
		world := r.lab.Cluster()
		world.AllowArmed(worker)
		require.NoError(t, bss.Arm(context.Background(), r.site.NCN.BSS, world.Machine(worker).XName()))
		require.Equal(t, 200, r.send(r.admin, "POST", "/ncn/"+worker+"/post-rebuild", "").code)
		require.False(t, r.node(worker).Armed)
	}
	booted := func(t require.TestingT, _ *rig, c change) { require.NotEqual(t, c.was.BootID, c.is.BootID) }
	keys := func(t require.TestingT, r *rig, c change) {
		var files []string
		for line := range strings.Lines(r.rebuilt(worker, etcd).before) {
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
	upgraded := func(kind string) check {
		return func(t require.TestingT, r *rig) {
			status := r.ended(t, r.send(r.admin, "POST", "/ncn/"+kind+"/post-upgrade", ""))
			require.Equal(t, lifecycle.Done, status.State, status.Message)
			world := r.lab.Cluster()
			if kind == "storage" {
				require.Equal(t, []string{"node-exporter", "alertmanager"}, world.CephServices())
				e, err := r.site.NCN.BSS.Get(context.Background(), world.Machine(storage).XName())
				require.NoError(t, err)
				commands, _ := bss.GetUser(e, "runcmd")
				require.Contains(t, commands, "/srv/cray/scripts/common/pre-load-images.sh")
				return
			}
			for _, script := range []string{"apply-networking-manifests.sh", "apply-coredns-pod-affinity.sh", "upgrade_control_plane.sh"} {
				_, err := world.Machine(first).ReadFile("/var/log/csm/" + script)
				require.NoError(t, err)
			}
		}
	}

	rows := map[string]check{
		"flow | K8s end-to-end flow, worker": wholeFlow(worker),
		"flow | K8s end-to-end flow, master": wholeFlow(master),
		"flow | note: wait for boot": did(worker, reboot, "boot").and(worker, reboot, func(t require.TestingT, _ *rig, c change) {
			require.True(t, c.is.Up && c.is.Finished)
			require.NotEqual(t, c.was.BootID, c.is.BootID)
		}),
		"flow | after all nodes: /ncn/kubernetes/post-upgrade": upgraded("kubernetes"),
		"flow | Ceph Storage Node (a heading without text)": func(t require.TestingT, r *rig) {
			for _, name := range []string{backups, wipe, boot, reboot, restore, rebuilt, validate} {
				did(storage, name)(t, r)
			}
		},

		etcd + " | endpoint": did(master, etcd),
		etcd + " | pre: is a master": all(did(master, etcd), func(t require.TestingT, r *rig) {
			require.Equal(t, 400, r.rebuilt(storage, etcd).code, "a storage node has no member")
		}),
		etcd + " | pre: etcd healthy":         all(did(master, etcd), refusedMeanwhile(etcd)),
		etcd + " | pre: quorum after removal": all(did(master, etcd), refusedMeanwhile(etcd)),
		etcd + " | remove the member":         did(master, etcd).and(master, etcd, called(fakes.EtcdChange, "remove")),
		etcd + " | stop etcd services":        did(master, etcd).and(master, etcd, called(fakes.Exec, "ncn.etcd-stop")),
		etcd + " | add it back":               did(master, etcd).and(master, etcd, called(fakes.EtcdChange, "add")),
		etcd + " | no-op for workers":         did(worker, etcd).and(worker, etcd, func(t require.TestingT, _ *rig, c change) { require.Equal(t, c.before, c.after) }),

		drain + " | endpoint":                             did(worker, drain, "drain").and(worker, drain, cordoned),
		drain + " | pre: is a master (i.e. masters, too)": did(master, drain, "drain").and(master, drain, cordoned),
		drain + " | pre: quorum after removal":            all(did(master, drain, "drain"), refusedMeanwhile(drain)),
		drain + " | drain node":                           did(worker, drain, "drain").and(worker, drain, called(fakes.KubeEvict, "")),

		after + " | endpoint": did(worker, after).and(worker, after, func(t require.TestingT, _ *rig, c change) {
			require.Contains(t, c.after, "cordoned false")
			require.Contains(t, c.before, "cordoned true")
		}),
		after + " | master: pre: is a master":           did(master, after),
		after + " | master: update_kubeapi_istio_ca.sh": did(master, after, "api-audiences"),
		after + " | worker: pre: is a worker": did(worker, after).and(worker, after, func(t require.TestingT, r *rig, _ change) {
			require.Equal(t, 400, r.rebuilt(storage, after).code)
		}),
		after + " | worker: redeploy cps": did(worker, after, "projection").and(worker, after, func(t require.TestingT, r *rig, _ change) {
			hosts, err := r.lab.Cluster().ProjectorHosts(context.Background(), worker)
			require.NoError(t, err)
			require.Len(t, hosts, 1)
			require.NotEmpty(t, hosts[0].Pod)
		}),
		after + " | worker: cfs wait_for_configuration":   did(worker, after, "configured"),
		after + " | worker: ENSURE_KEY_PODS_HAVE_STARTED": did(worker, after, "key-pods"),

		backups + " | endpoint":                          saved(worker),
		backups + " | pre: the role decides what":        func(t require.TestingT, r *rig) { saved(worker, "root/.ssh")(t, r); saved(storage, "etc/ceph")(t, r) },
		backups + " | master: SAT file":                  saved(master, "root/.config/sat"),
		backups + " | m001: ifcfg-lan0":                  saved(first, "etc/sysconfig/network/ifcfg-lan0"),
		backups + " | worker: ssh keys, authorized_keys": saved(worker, "root/.ssh/authorized_keys"),
		backups + " | upload to s3":                      saved(worker).and(worker, backups, transferredArchive("PUT")),
		backups + " | storage (no text)":                 saved(storage, "etc/ceph", "var/lib/ceph"),

		boot + " | endpoint": did(worker, boot, "boot-parameters"),
		boot + " | update cloud-init global data": did(worker, boot).and(worker, boot, func(t require.TestingT, r *rig, _ change) {
			e, err := r.site.NCN.BSS.Get(context.Background(), bss.Global)
			require.NoError(t, err)
			value, _ := bss.GetMeta(e, "upgrade")
			require.Equal(t, "2026-12", value)
		}),
		boot + " | set which image to boot": did(worker, boot).and(worker, boot, func(t require.TestingT, r *rig, c change) {
			require.Contains(t, c.after, "ncn-images/k8s/0.2.99")
			require.NotContains(t, c.before, "0.2.99")
			require.Contains(t, r.node(worker).Image, "0.2.99", "the node has booted it since")
		}),
		boot + " | parameter bootParameters, models.BootParameters, ImageObject": func(t require.TestingT, r *rig) {
			schema := string(r.operation(t, boot).RequestBody.Content["application/json"].Schema)
			for _, field := range []string{"image", "path", "version"} {
				require.Contains(t, schema, `"`+field+`"`)
			}
			for _, body := range []string{``, `{}`, `{"image":{}}`, `{"image":{"path":"ncn-images/k8s"}}`, `{"kernel":"x"}`, `[]`, `{`} {
				answer := r.send(r.admin, "PUT", "/ncn/ncn-w001/boot-parameters", body)
				require.Equal(t, 400, answer.code, "%s: %s", body, answer.body)
			}
		},

		rebuilt + " | endpoint": did(worker, rebuilt),
		rebuilt + " | pre: the role": func(t require.TestingT, r *rig) {
			for _, host := range []string{worker, master, storage} {
				did(host, rebuilt, "disarm")(t, r)
			}
		},
		rebuilt + " | install latest docs-csm rpm": did(worker, rebuilt, "docs").and(worker, rebuilt, func(t require.TestingT, r *rig, _ change) {
			_, installed := r.lab.Cluster().Machine(worker).Package("docs-csm")
			require.True(t, installed)
		}),
		rebuilt + " | metal.no-wipe=1":   did(worker, rebuilt, "disarm").and(worker, rebuilt, disarmed),
		rebuilt + " | storage (no text)": did(storage, rebuilt, "disarm"),

		reboot + " | endpoint":      did(worker, reboot).and(worker, reboot, booted),
		reboot + " | boot from pxe": did(worker, reboot, "boot-device").and(worker, reboot, called(fakes.PowerSetBoot, "")),
		reboot + " | power cycle":   did(worker, reboot, "power-off", "power-on").and(worker, reboot, booted),

		restore + " | endpoint":         did(worker, restore).and(worker, restore, keys),
		restore + " | download from s3": did(worker, restore).and(worker, restore, keys).and(worker, restore, transferredArchive("GET")),
		restore + " | untar":            did(worker, restore, "restore").and(worker, restore, keys),

		validate + " | endpoint":      did(worker, validate),
		validate + " | run goss test": did(worker, validate, "validate"),

		wipe + " | endpoint": did(worker, wipe).and(worker, wipe, erased),
		wipe + " | pre: the role": did(worker, wipe).and(worker, wipe, func(t require.TestingT, _ *rig, c change) {
			require.Contains(t, c.args, `"role":"worker"`, "the plan is for a worker")
		}),
		wipe + " | master: wipe disk":                   did(master, wipe, "wipe").and(master, wipe, erased),
		wipe + " | master: no-wipe=0":                   did(master, wipe).and(master, wipe, armed),
		wipe + " | worker: wipe disk":                   did(worker, wipe, "wipe").and(worker, wipe, erased),
		wipe + " | worker: no-wipe=0":                   did(worker, wipe, "arm").and(worker, wipe, armed),
		wipe + " | storage: wipe disk (members of md1)": did(storage, wipe),
		wipe + " | storage: no-wipe=0": did(storage, wipe).and(storage, wipe, func(t require.TestingT, _ *rig, c change) {
			require.False(t, c.is.Armed, "an armed boot would destroy its OSDs")
		}),

		upgrade + " | endpoint":                                upgraded("kubernetes"),
		upgrade + " | pre: the class":                          upgraded("kubernetes"),
		upgrade + " | apply-networking-manifests.sh":           upgraded("kubernetes"),
		upgrade + " | apply-coredns-pod-affinity.sh":           upgraded("kubernetes"),
		upgrade + " | upgrade_control_plane.sh":                upgraded("kubernetes"),
		upgrade + " | storage: node-exporter and alertmanager": upgraded("storage"),
		upgrade + " | storage: BSS loads the Ceph images":      upgraded("storage"),
		upgrade + " | parameter type": func(t require.TestingT, r *rig) {
			require.Equal(t, 400, r.send(r.admin, "POST", "/ncn/compute/post-upgrade", "").code)
			upgraded("kubernetes")(t, r)
		},
		upgrade + " | codes 200 400 401 403 404 500": func(t require.TestingT, r *rig) { codes(upgrade, "")(t, r); upgraded("kubernetes")(t, r) },

		"all | credentials: k8s secret, jwt token": usedSecrets,
		"all | utils.ResponseError {message}": func(t require.TestingT, r *rig) {
			for _, answer := range []reply{r.send("", "GET", "/ncn/reboot", ""), r.send(r.admin, "GET", "/nowhere", ""), r.send(r.admin, "POST", "/ncn/ncn-x9/wipe", "")} {
				require.GreaterOrEqual(t, answer.code, 400)
				isProblem(t, answer)
			}
		},
		"all | OAuth2 application flow, token URL": func(t require.TestingT, r *rig) {
			scheme := r.document(t).Components.SecuritySchemes["OAuth2Application"]
			require.Equal(t, "oauth2", scheme.Type)
			fresh := token(t, r.lab, scheme.Flows["clientCredentials"].TokenURL, "read")
			require.Equal(t, 200, r.send(fresh, "GET", "/ncn/reboot", "").code)
		},
		"all | scopes admin, read per route": func(t require.TestingT, r *rig) {
			for name, want := range tables(t) {
				var scopes []string
				for _, s := range r.operation(t, name).Security {
					scopes = append(scopes, s["OAuth2Application"]...)
				}
				if strings.HasPrefix(name, "DELETE") {
					want.scopes = []string{"admin"} // decisions: read deletes nothing
				}
				require.Equal(t, want.scopes, scopes, name)
			}
		},
	}
	for name, body := range map[string]string{etcd: "", drain: "", after: "", backups: "", boot: image, rebuilt: "", reboot: "", restore: "", validate: "", wipe: ""} {
		f := codes(name, body)
		rows[name+" | parameter hostname"] = func(t require.TestingT, r *rig) {
			require.Equal(t, "hostname", r.operation(t, name).Parameters[0].Name)
			f(t, r)
		}
		rows[name+" | codes "+strings.Join(expectedCodes(name), " ")] = f
	}
	for name, f := range preRebuildRows() {
		_, name, _ = strings.Cut(name, " | ")
		rows["POST /kubernetes/{hostname}/pre-rebuild | "+name] = f
	}
	const before = "POST /kubernetes/{hostname}/pre-rebuild"
	rows[before+" | endpoint"] = did(worker, before)
	rows[before+" | parameter hostname"] = codes(before, "")
	rows[before+" | codes 400 401 403 404 500"] = codes(before, "")
	for _, more := range []map[string]check{jobRows("reboot", "ncn-w002"), jobRows("rebuild", "ncn-w003")} {
		for name, f := range more {
			rows[name] = f
		}
	}
	return rows
}

// expectedCodes are in the names of the rows. Decisions: 401 and 403 also where a table forgot them.
func expectedCodes(name string) []string {
	switch {
	case strings.Contains(name, "/etcd/"):
		return []string{"200", "400", "401", "403", "404", "500"}
	case strings.Contains(name, "/kubernetes/"):
		return []string{"400", "404", "500"}
	}
	return []string{"400", "401", "403", "404", "500"}
}

// preRebuildRows are those of the seed 003, which the seed 000 has once more.
func preRebuildRows() map[string]check {
	const name, where = "POST /kubernetes/{hostname}/pre-rebuild", "K8s Pre Rebuild | "
	promoted := func(t require.TestingT, r *rig) {
		c := r.change(name, first, "")
		require.Equal(t, 200, c.code, c.body)
		e, err := r.site.NCN.BSS.Get(context.Background(), bss.Global)
		require.NoError(t, err)
		now, _ := bss.GetMeta(e, "first-master-hostname")
		require.NotEqual(t, first, now)
	}
	return map[string]check{
		where + "master: pre: is a master": func(t require.TestingT, r *rig) {
			did(master, name)(t, r)
			require.Equal(t, 400, r.rebuilt(storage, name).code)
		},
		where + "master: pre: is the first master":               did(master, name, "first-master"),
		where + "master: promote another, until one returns 0":   promoted,
		where + "master: update meta-data.first-master-hostname": promoted,
		where + "worker: pre: is a worker":                       did(worker, name),
		where + "worker: ENSURE_NEXUS_CAN_START_ON_ANY_NODE":     did(worker, name, "nexus-images"),
		where + "worker: ENSURE_ETCD_PODS_RUNNING":               did(worker, name, "etcd-pods"),
		where + "worker: ENSURE_POSTGRES_HEALTHY":                did(worker, name, "postgres"),
		where + "worker: cfs wait_for_configuration":             did(worker, name, "configuration"),
		where + "worker: snapshot cps deployment": did(worker, name).and(worker, name, func(t require.TestingT, r *rig, _ change) {
			did(worker, "POST /kubernetes/{hostname}/post-rebuild", "projection")(t, r) // which knows it from the journal
		}),
	}
}
