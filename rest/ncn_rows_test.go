package rest_test

import (
	"context"
	"maps"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
)

// The routes, as testdata/rows.txt names them.
const (
	prepareEtcd     = "PUT /etcd/{hostname}/prepare"
	drain           = "POST /kubernetes/{hostname}/drain"
	postRebuildKube = "POST /kubernetes/{hostname}/post-rebuild"
	backUp          = "POST /ncn/{hostname}/backup"
	setBoot         = "PUT /ncn/{hostname}/boot-parameters"
	postRebuild     = "POST /ncn/{hostname}/post-rebuild"
	reboot          = "POST /ncn/{hostname}/reboot"
	restore         = "POST /ncn/{hostname}/restore"
	validate        = "POST /ncn/{hostname}/validate"
	wipe            = "POST /ncn/{hostname}/wipe"
	postUpgrade     = "POST /ncn/{type}/post-upgrade"
)

// ncnRows returns the checks for the NCN lifecycle API, by section and name.
func ncnRows() map[string]rowCheck {
	sections := map[string]map[string]rowCheck{
		"flow":          flowRows(),
		prepareEtcd:     prepareEtcdRows(),
		drain:           drainRows(),
		postRebuildKube: postRebuildKubeRows(),
		backUp:          backUpRows(),
		setBoot:         setBootRows(),
		postRebuild:     postRebuildRows(),
		reboot:          rebootRows(),
		restore:         restoreRows(),
		validate:        validateRows(),
		wipe:            wipeRows(),
		postUpgrade:     postUpgradeRows(),
		"all":           commonRows(),
	}
	rows := map[string]rowCheck{}
	for section, checks := range sections {
		for name, check := range checks {
			rows[section+" | "+name] = check
		}
	}

	bodies := map[string]string{
		prepareEtcd:     "",
		drain:           "",
		postRebuildKube: "",
		backUp:          "",
		setBoot:         image,
		postRebuild:     "",
		reboot:          "",
		restore:         "",
		validate:        "",
		wipe:            "",
	}
	for name, body := range bodies {
		check := expectStatusCodes(name, body)
		rows[name+" | parameter hostname"] = func(t require.TestingT, srv *serverFixture) {
			require.Equal(t, "hostname", srv.findOperation(t, name).Parameters[0].Name)
			check(t, srv)
		}
		rows[name+" | codes "+strings.Join(seedOperations()[name].codes, " ")] = check
	}

	for name, check := range preRebuildRows() {
		_, name, _ = strings.Cut(name, " | ")
		rows["POST /kubernetes/{hostname}/pre-rebuild | "+name] = check
	}
	const before = "POST /kubernetes/{hostname}/pre-rebuild"
	rows[before+" | endpoint"] = expectSteps(worker, before)
	rows[before+" | parameter hostname"] = expectStatusCodes(before, "")
	rows[before+" | codes 400 401 403 404 500"] = expectStatusCodes(before, "")

	maps.Copy(rows, jobRows("reboot", "ncn-w002"))
	maps.Copy(rows, jobRows("rebuild", "ncn-w003"))
	return rows
}

func flowRows() map[string]rowCheck {
	return map[string]rowCheck{
		"K8s end-to-end flow, worker": expectFullRebuild(worker),
		"K8s end-to-end flow, master": expectFullRebuild(master),
		"note: wait for boot": expectSteps(worker, reboot, "boot").
			alsoExpect(worker, reboot, func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.True(t, c.nodeAfter.Up)
				require.True(t, c.nodeAfter.Finished)
				require.NotEqual(t, c.nodeBefore.BootID, c.nodeAfter.BootID)
			}),
		"after all nodes: /ncn/kubernetes/post-upgrade": expectPostUpgrade("kubernetes"),
		"Ceph Storage Node (a heading without text)": func(t require.TestingT, srv *serverFixture) {
			for _, name := range []string{backUp, wipe, setBoot, reboot, restore, postRebuild, validate} {
				expectSteps(storage, name)(t, srv)
			}
		},
	}
}

func prepareEtcdRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(master, prepareEtcd),
		"pre: is a master": allChecks(
			expectSteps(master, prepareEtcd),
			func(t require.TestingT, srv *serverFixture) {
				require.Equal(t, 400, srv.runRebuildFlow(storage, prepareEtcd).code, "a storage node has no member")
			},
		),
		"pre: etcd healthy": allChecks(
			expectSteps(master, prepareEtcd),
			expectSecondMasterRefused(prepareEtcd),
		),
		"pre: quorum after removal": allChecks(
			expectSteps(master, prepareEtcd),
			expectSecondMasterRefused(prepareEtcd),
		),
		"remove the member": expectSteps(master, prepareEtcd).
			alsoExpect(master, prepareEtcd, expectCall(fakes.EtcdChange, "remove")),
		"stop etcd services": expectSteps(master, prepareEtcd).
			alsoExpect(master, prepareEtcd, expectCall(fakes.Exec, "ncn.etcd-stop")),
		"add it back": expectSteps(master, prepareEtcd).
			alsoExpect(master, prepareEtcd, expectCall(fakes.EtcdChange, "add")),
		"no-op for workers": expectSteps(worker, prepareEtcd).
			alsoExpect(worker, prepareEtcd, func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.Equal(t, c.before, c.after)
			}),
	}
}

func drainRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, drain, "drain").
			alsoExpect(worker, drain, checkCordoned),
		"pre: is a master (i.e. masters, too)": expectSteps(master, drain, "drain").
			alsoExpect(master, drain, checkCordoned),
		"pre: quorum after removal": allChecks(expectSteps(master, drain, "drain"),
			expectSecondMasterRefused(drain)),
		"drain node": expectSteps(worker, drain, "drain").
			alsoExpect(worker, drain, expectCall(fakes.KubeEvict, "")),
	}
}

func postRebuildKubeRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, postRebuildKube).
			alsoExpect(worker, postRebuildKube, func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.Contains(t, c.after, "cordoned false")
				require.Contains(t, c.before, "cordoned true")
			}),
		"master: pre: is a master":           expectSteps(master, postRebuildKube),
		"master: update_kubeapi_istio_ca.sh": expectSteps(master, postRebuildKube, "api-audiences"),
		"worker: pre: is a worker": expectSteps(worker, postRebuildKube).
			alsoExpect(worker, postRebuildKube, func(t require.TestingT, srv *serverFixture, _ nodeChange) {
				require.Equal(t, 400, srv.runRebuildFlow(storage, postRebuildKube).code)
			}),
		"worker: redeploy cps": expectSteps(worker, postRebuildKube, "projection").
			alsoExpect(worker, postRebuildKube, func(t require.TestingT, srv *serverFixture, _ nodeChange) {
				hosts, err := srv.lab.Cluster().CPS().Projectors(context.Background(), worker)
				require.NoError(t, err)
				require.Len(t, hosts, 1)
				require.NotEmpty(t, hosts[0].Pod)
			}),
		"worker: cfs wait_for_configuration":   expectSteps(worker, postRebuildKube, "configured"),
		"worker: ENSURE_KEY_PODS_HAVE_STARTED": expectSteps(worker, postRebuildKube, "check-daemonsets"),
	}
}

func backUpRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectBackupFiles(worker),
		"pre: the role decides what": func(t require.TestingT, srv *serverFixture) {
			expectBackupFiles(worker, "root/.ssh")(t, srv)
			expectBackupFiles(storage, "etc/ceph")(t, srv)
		},
		"master: SAT file":                  expectBackupFiles(master, "root/.config/sat"),
		"m001: ifcfg-lan0":                  expectBackupFiles(firstMaster, "etc/sysconfig/network/ifcfg-lan0"),
		"worker: ssh keys, authorized_keys": expectBackupFiles(worker, "root/.ssh/authorized_keys"),
		"upload to s3": expectBackupFiles(worker).
			alsoExpect(worker, backUp, transferredArchive("PUT")),
		"storage (no text)": expectBackupFiles(storage, "etc/ceph", "var/lib/ceph"),
	}
}

func setBootRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, setBoot, "boot-parameters"),
		"update cloud-init global data": expectSteps(worker, setBoot).
			alsoExpect(worker, setBoot, func(t require.TestingT, srv *serverFixture, _ nodeChange) {
				entry, err := srv.site.CSM.BSS.Get(context.Background(), bss.Global)
				require.NoError(t, err)
				value, _ := bss.GetMetaData(entry, "upgrade")
				require.Equal(t, "2026-12", value)
			}),
		"set which image to boot": expectSteps(worker, setBoot).
			alsoExpect(worker, setBoot, func(t require.TestingT, srv *serverFixture, c nodeChange) {
				require.Contains(t, c.after, "ncn-images/k8s/0.2.99")
				require.NotContains(t, c.before, "0.2.99")
				require.Contains(t, srv.findNode(worker).Image, "0.2.99", "the node has booted it since")
			}),
		"parameter bootParameters, models.BootParameters, ImageObject": func(
			t require.TestingT, srv *serverFixture,
		) {
			schema := string(srv.findOperation(t, setBoot).RequestBody.Content["application/json"].Schema)
			for _, field := range []string{"image", "path", "version"} {
				require.Contains(t, schema, `"`+field+`"`)
			}
			for _, body := range []string{
				``, `{}`, `{"image":{}}`, `{"image":{"path":"ncn-images/k8s"}}`, `{"kernel":"x"}`, `[]`, `{`,
				`{"image":{"path":"elsewhere","version":"1"}}`, `{"image":{"path":"boot-images","version":"latest"}}`,
			} {
				response := srv.sendRequest(srv.admin, "PUT", "/ncn/ncn-w001/boot-parameters", body)
				require.Equal(t, 400, response.code, "%s: %s", body, response.body)
			}
		},
	}
}

func postRebuildRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, postRebuild),
		"pre: the role": func(t require.TestingT, srv *serverFixture) {
			for _, host := range []string{worker, master, storage} {
				expectSteps(host, postRebuild, "disarm")(t, srv)
			}
		},
		"install latest docs-csm rpm": expectSteps(worker, postRebuild, "docs").
			alsoExpect(worker, postRebuild, func(t require.TestingT, srv *serverFixture, _ nodeChange) {
				_, installed := srv.lab.Cluster().Machine(worker).InstalledPackage("docs-csm")
				require.True(t, installed)
			}),
		"metal.no-wipe=1": expectSteps(worker, postRebuild, "disarm").
			alsoExpect(worker, postRebuild, checkDisarms),
		"storage (no text)": expectSteps(storage, postRebuild, "disarm"),
	}
}

func rebootRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, reboot).
			alsoExpect(worker, reboot, checkBooted),
		"boot from pxe": expectSteps(worker, reboot, "boot-device").
			alsoExpect(worker, reboot, expectCall(fakes.PowerSetBoot, "")),
		"power cycle": expectSteps(worker, reboot, "power-off", "power-on").
			alsoExpect(worker, reboot, checkBooted),
	}
}

func restoreRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, restore).
			alsoExpect(worker, restore, checkSSHKeys),
		"download from s3": expectSteps(worker, restore).
			alsoExpect(worker, restore, checkSSHKeys).
			alsoExpect(worker, restore, transferredArchive("GET")),
		"untar": expectSteps(worker, restore, "restore").
			alsoExpect(worker, restore, checkSSHKeys),
	}
}

func validateRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint":      expectSteps(worker, validate),
		"run goss test": expectSteps(worker, validate, "check-validate"),
	}
}

func wipeRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint": expectSteps(worker, wipe).
			alsoExpect(worker, wipe, checkErased),
		"pre: the role": expectSteps(worker, wipe).
			alsoExpect(worker, wipe, func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.Contains(t, c.args, `"role":"worker"`, "the plan is for a worker")
			}),
		"master: wipe disk": expectSteps(master, wipe, "wipe").
			alsoExpect(master, wipe, checkErased),
		"master: no-wipe=0": expectSteps(master, wipe).
			alsoExpect(master, wipe, checkArmed),
		"worker: wipe disk": expectSteps(worker, wipe, "wipe").
			alsoExpect(worker, wipe, checkErased),
		"worker: no-wipe=0": expectSteps(worker, wipe, "arm").
			alsoExpect(worker, wipe, checkArmed),
		"storage: wipe disk (members of md1)": expectSteps(storage, wipe),
		"storage: no-wipe=0": expectSteps(storage, wipe).
			alsoExpect(storage, wipe, func(t require.TestingT, _ *serverFixture, c nodeChange) {
				require.False(t, c.nodeAfter.Armed, "an armed boot would destroy its OSDs")
			}),
	}
}

func postUpgradeRows() map[string]rowCheck {
	return map[string]rowCheck{
		"endpoint":                                expectPostUpgrade("kubernetes"),
		"pre: the class":                          expectPostUpgrade("kubernetes"),
		"apply-networking-manifests.sh":           expectPostUpgrade("kubernetes"),
		"apply-coredns-pod-affinity.sh":           expectPostUpgrade("kubernetes"),
		"upgrade_control_plane.sh":                expectPostUpgrade("kubernetes"),
		"storage: node-exporter and alertmanager": expectPostUpgrade("storage"),
		"storage: BSS loads the Ceph images":      expectPostUpgrade("storage"),
		"parameter type": func(t require.TestingT, srv *serverFixture) {
			require.Equal(t, 400, srv.sendRequest(srv.admin, "POST", "/ncn/compute/post-upgrade", "").code)
			expectPostUpgrade("kubernetes")(t, srv)
		},
		"codes 200 400 401 403 404 500": func(t require.TestingT, srv *serverFixture) {
			expectStatusCodes(postUpgrade, "")(t, srv)
			expectPostUpgrade("kubernetes")(t, srv)
		},
	}
}

func commonRows() map[string]rowCheck {
	return map[string]rowCheck{
		"credentials: k8s secret, jwt token": usedSecrets,
		"utils.ResponseError {message}": func(t require.TestingT, srv *serverFixture) {
			for _, response := range []reply{
				srv.sendRequest("", "GET", "/ncn/reboot", ""), srv.sendRequest(srv.admin, "GET", "/nowhere", ""),
				srv.sendRequest(srv.admin, "POST", "/ncn/ncn-x9/wipe", ""),
			} {
				require.GreaterOrEqual(t, response.code, 400)
				requireProblem(t, response)
			}
		},
		"OAuth2 application flow, token URL": func(t require.TestingT, srv *serverFixture) {
			scheme := srv.fetchOpenAPI(t).Components.SecuritySchemes["OAuth2Application"]
			require.Equal(t, "oauth2", scheme.Type)
			fresh := fetchToken(t, srv.lab, scheme.Flows["clientCredentials"].TokenURL, "read")
			require.Equal(t, 200, srv.sendRequest(fresh, "GET", "/ncn/reboot", "").code)
		},
		"scopes admin, read per route": func(t require.TestingT, srv *serverFixture) {
			for name, want := range seedOperations() {
				var scopes []string
				for _, s := range srv.findOperation(t, name).Security {
					scopes = append(scopes, s["OAuth2Application"]...)
				}
				if strings.HasPrefix(name, "DELETE") {
					want.scopes = []string{"admin"} // unlike in the specification, a reader cannot delete
				}
				require.Equal(t, want.scopes, scopes, name)
			}
		},
	}
}

func jobRows(kind, host string) map[string]rowCheck {
	path := "/ncn/" + kind
	where := path + " jobs | "
	return map[string]rowCheck{
		where + "POST " + path: func(t require.TestingT, srv *serverFixture) {
			srv.runJob(t, kind, host)
			wantGeneration := map[string]int{"reboot": 1, "rebuild": 2}
			require.Equal(t, wantGeneration[kind], srv.findNode(host).Generation)
		},
		where + "GET " + path + "/{id}": func(t require.TestingT, srv *serverFixture) {
			status := srv.runJob(t, kind, host)
			require.Equal(t, "test", status.Labels["for"])
			require.Len(t, status.Hosts, 1)
			require.Equal(t, host, status.Hosts[0].Name)
			require.Equal(t, job.HostDone, status.Hosts[0].State)
			require.NotEmpty(t, status.Hosts[0].Steps)
		},
		where + "DELETE " + path + "/{id}": func(t require.TestingT, srv *serverFixture) {
			srv.runJob(t, kind, host)
			again := srv.sendRequest(srv.admin, "POST", path, `{"hosts":["`+host+`"]}`)
			require.Equal(t, 202, again.code, again.body)
			require.Equal(t, 200, srv.sendRequest(srv.admin, "DELETE", again.header.Get("Location"), "").code)

			// The job disappears once it has reached a safe point.
			for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
				if code := srv.sendRequest(srv.admin, "GET", again.header.Get("Location"), "").code; code == 404 {
					break
				}
				require.True(t, time.Now().Before(end), "the deleted job is still there")
			}
		},
		where + "parameter " + kind + "_job_id": func(t require.TestingT, srv *serverFixture) {
			for _, operation := range []string{"GET", "DELETE"} {
				require.Equal(t, kind+"_job_id",
					srv.findOperation(t, operation+" "+path+"/{"+kind+"_job_id}").Parameters[0].Name)
				response := srv.sendRequest(srv.admin, operation, path+"/rollout-none", "")
				require.Equal(t, 404, response.code, response.body)
				requireProblem(t, response)
			}
		},
		where + "code 501": func(t require.TestingT, srv *serverFixture) { // unlike in the specification, the jobs work
			srv.runJob(t, kind, host)
			require.Equal(t, []string{"501"}, seedOperations()["POST "+path].codes)
			require.NotContains(t, srv.findOperation(t, "POST "+path).Responses, "501")
		},
	}
}

// preRebuildRows returns the rows of seed 003, which seed 000 repeats.
func preRebuildRows() map[string]rowCheck {
	const name, where = "POST /kubernetes/{hostname}/pre-rebuild", "K8s Pre Rebuild | "
	promoted := func(t require.TestingT, srv *serverFixture) {
		c := srv.sendNodeRequest(name, firstMaster, "")
		require.Equal(t, 200, c.code, c.body)
		entry, err := srv.site.CSM.BSS.Get(context.Background(), bss.Global)
		require.NoError(t, err)
		now, _ := bss.GetMetaData(entry, "first-master-hostname")
		require.NotEqual(t, firstMaster, now)
	}
	promotesOnlyFirst := func(t require.TestingT, srv *serverFixture) {
		expectSteps(master, name)(t, srv)
		require.NotContains(t, srv.runRebuildFlow(master, name).steps, "first-master")
		promoted(t, srv)
	}

	return map[string]rowCheck{
		where + "master: pre: is a master": func(t require.TestingT, srv *serverFixture) {
			expectSteps(master, name)(t, srv)
			require.Equal(t, 400, srv.runRebuildFlow(storage, name).code)
		},
		where + "master: pre: is the first master":               promotesOnlyFirst,
		where + "master: promote another, until one returns 0":   promoted,
		where + "master: update meta-data.first-master-hostname": promoted,
		where + "worker: pre: is a worker":                       expectSteps(worker, name),
		where + "worker: ENSURE_NEXUS_CAN_START_ON_ANY_NODE":     expectSteps(worker, name, "nexus-images"),
		where + "worker: ENSURE_ETCD_PODS_RUNNING":               expectSteps(worker, name, "check-etcd-pods"),
		where + "worker: ENSURE_POSTGRES_HEALTHY":                expectSteps(worker, name, "check-postgres"),
		where + "worker: cfs wait_for_configuration":             expectSteps(worker, name, "check-cfs-idle"),
		where + "worker: snapshot cps deployment": expectSteps(worker, name).
			alsoExpect(worker, name, func(t require.TestingT, srv *serverFixture, _ nodeChange) {
				// The post-rebuild request reads the snapshot from the journal.
				expectSteps(worker, "POST /kubernetes/{hostname}/post-rebuild", "projection")(t, srv)
			}),
	}
}
