package api_test

import (
	"context"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func (e embeddedServer) locks(t *testing.T) []ncn.MaintenanceLock {
	return getJSON[api.LockList](t, e, "/locks").Locks
}

// await sends "METHOD PATH" as administrator, and waits for the end of the operation.
func (e embeddedServer) await(t *testing.T, code int, route, body string) []byte {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	r, w := httptest.NewRequest(method, "/lifecycle"+path, strings.NewReader(body)), httptest.NewRecorder()
	r.Header.Set("Authorization", "Bearer "+api.Admin)
	e.handler.ServeHTTP(w, r)
	assert.Equal(t, code, w.Code, "%s: %s", route, w.Body)
	return w.Body.Bytes()
}

func TestParallelRequestsKeepTheDefaultLimit(t *testing.T) {
	for _, nodes := range []string{"ncn-w[001-010]", "ncn-m[001-003]", "ncn-s[001-003]"} {
		t.Run(nodes, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { rebootInParallel(t, nodes) })
		})
	}
}

// rebootInParallel sends the last request once a node is down, and all others at once.
func rebootInParallel(t *testing.T, nodes string) {
	e := newEmbeddedServer(t, fakes.Layout{Masters: 3, Workers: 10, Storage: 3})
	e.serveJobs(t)
	hosts, err := lifecycle.ExpandHosts(nodes)
	require.NoError(t, err)
	var responses atomic.Int32
	reboot := func(hosts []string) {
		for _, host := range hosts {
			go func() {
				defer responses.Add(1)
				boot := e.world.Machine(host).BootID()
				e.await(t, 200, "POST /ncn/"+host+"/reboot", "")
				assert.NotEqual(t, boot, e.world.Machine(host).BootID())
			}()
		}
	}
	last := len(hosts) - 1
	reboot(hosts[:last])
	rebootLast := sync.OnceFunc(func() {
		p, _ := e.preview(t, forNodes(`{"op": "reboot", "hosts": ["`+hosts[last]+`"]}`))
		assert.Empty(t, p.Refusal)
		assert.NotEmpty(t, p.Details.Nodes[0].WaitReason)
		e.await(t, 200, "POST /ncn/reboot", `{"dryRun": true, "hosts": ["`+hosts[last]+`"]}`)
		reboot(hosts[last:])
	})
	peak, waiting := 0, 0
	for began := time.Now(); int(responses.Load()) < len(hosts); time.Sleep(5 * time.Second) {
		require.Less(t, time.Since(began), 12*time.Hour)
		down := slices.DeleteFunc(slices.Clone(e.world.Machines()), (*fakes.Machine).IsUp)
		if peak = max(peak, len(down)); peak > 0 {
			rebootLast()
		}
		holds := func(o ncn.MaintenanceLock) bool { return o.State != ncn.LockWaiting }
		waiting = max(waiting, len(slices.DeleteFunc(e.locks(t), holds)))
	}
	require.Equal(t, 1, peak)
	require.Positive(t, waiting)
	require.Empty(t, e.locks(t))
}

func TestElevenStepsLeaveTheRecordEmpty(t *testing.T) {
	for node, image := range map[string]string{
		"ncn-m002": `"ncn-images/k8s", "version": "0.1.110"`, "ncn-w002": `"ncn-images/k8s", "version": "0.1.110"`,
		"ncn-s002": `"ncn-images/ceph", "version": "0.1.113"`,
	} {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := newEmbeddedServer(t, fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 3, Storage: 4})
				e.serveJobs(t)
				send := func(routes ...string) {
					for _, route := range routes {
						code := 200
						if node == "ncn-s002" && !strings.Contains(route, "/ncn/") { // not in etcd or Kubernetes
							code = 400
						}
						e.await(t, code, strings.Replace(route, "*", node, 1), "")
					}
				}
				send("PUT /etcd/*/prepare", "POST /kubernetes/*/pre-rebuild", "POST /kubernetes/*/drain",
					"POST /ncn/*/backup", "POST /ncn/*/wipe")
				e.await(t, 200, "PUT /ncn/"+node+"/boot-parameters", `{"image": {"path": `+image+`}}`)
				send("POST /ncn/*/reboot", "POST /ncn/*/restore")
				held := e.locks(t)
				require.Len(t, held, 1)
				require.Equal(t, ncn.LockHandedOver, held[0].State)
				send("POST /ncn/*/post-rebuild", "POST /kubernetes/*/post-rebuild", "POST /ncn/*/validate")
				require.Empty(t, e.locks(t))
				require.NoError(t, ncn.CheckHealthy(t.Context(), e.Site.Host(node)))
			})
		})
	}
}

func TestFailedNodeRefusesOthersUntilItIsUnlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 4}, ncn.Action{
			Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest,
			Do: ncn.Func(func(context.Context, ncn.Task) error { return lifecycle.Internal.Errorf("bad checksum") }),
		})
		e.serveJobs(t)
		failed := e.submit(t, forNodes(`{"op": "maintain", "hosts": ["ncn-w001"], "actions": [{"name": "flash"}]}`))
		require.Equal(t, "failed: failed", e.settle(t, failed))
		held := e.locks(t)
		require.Len(t, held, 1)
		require.Equal(t, failed, "/jobs/"+held[0].Job)
		require.Equal(t, []string{"flash"}, held[0].Actions)

		p, _ := e.preview(t, forNodes(`{"op": "reboot", "hosts": ["ncn-w002"]}`))
		require.Contains(t, p.Refusal, held[0].Job)
		refusal := decode[api.ResponseError](t, e.await(t, 400, "POST /ncn/ncn-w002/reboot", "")).Message
		_, refused, found := strings.Cut(refusal, "advice in GET /lifecycle")
		require.True(t, found, refusal)
		continuesHolder := func(a job.Advice) bool { return a.Remedy == job.RemedyContinue && a.Job == held[0].Job }
		require.True(t, slices.ContainsFunc(getJSON[job.Status](t, e, refused).Advice, continuesHolder))

		unlock := forNodes(`{"op": "unlock", "hosts": ["ncn-w001"], "force": "flashed by hand"}`)
		e.await(t, 403, "POST /jobs", unlock)
		e.Allow.Force = true
		require.Equal(t, "done: done", e.settle(t, e.submit(t, unlock)))
		require.Empty(t, e.locks(t))
		e.await(t, 200, "POST /ncn/ncn-w002/reboot", "")
	})
}

func TestJobsOfTheSpecificationShareTheSitesLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 3, Workers: 6})
		e.Site.Limits.MaxUnavailable = 2
		e.serveJobs(t)
		for _, host := range []string{"ncn-m002", "ncn-w001", "ncn-w002"} {
			e.expect(t, 202, "POST /ncn/reboot", `{"hosts": ["`+host+`"]}`)
		}
		time.Sleep(time.Minute)
		var states []ncn.LockState
		for _, o := range e.locks(t) {
			states = append(states, o.State)
		}
		require.Equal(t, []ncn.LockState{ncn.LockRunning, ncn.LockRunning, ncn.LockWaiting}, states)
		time.Sleep(time.Hour)
		require.Empty(t, e.locks(t))
	})
}
