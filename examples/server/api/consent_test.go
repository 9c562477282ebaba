package api_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func TestContinueTakesConsentForOneNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		e.serveJobs(t)
		node := e.world.Machine("ncn-w002")
		require.NoError(t, ncn.Backup(t.Context(), e.Site.Host("ncn-w002")))
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), e.Site.Power, power.BMC{Host: node.BMC()}))
		time.Sleep(time.Hour)

		id := e.sendAndWait(t, "POST", "/ncn/rebuild", `{"hosts": ["ncn-w002"]}`).ID
		path := "/jobs/" + id
		help := advice.Render(getJSON[job.Status](t, e, path+"/detail"), false, func(args ...string) string {
			return strings.Join(args, " ")
		})
		require.Contains(t, fmt.Sprint(help.Alternatives), "[continue "+id+" --unreachable ncn-w002")

		const consent = `{"consent": {"ncn-w002": {"unreachable": true}}}`
		e.expect(t, http.StatusBadRequest, "POST "+path+"/continue", `{"consent": {"ncn-w001": {"unreachable": true}}}`)
		require.NotEqual(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", "").State)
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", consent).State)
		require.Equal(t, 2, node.Generation())
	})
}

func TestRebuildWithoutCSMTakesDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		e := embedServer(t, w, w.Site())
		e.serveJobs(t)
		diskOf := func(node, device string) string { return "wwn-" + w.Machine(node).BlockDevice(device).WWN }
		request := fmt.Sprintf(`{"hosts": ["worker1"], "imageId": "debian/13",
			"consent": {"worker1": {"disks": [%q, %q], "accept": {"data:/srv/data": "a copy"}}}}`,
			diskOf("worker1", "/dev/sda"), diskOf("worker1", "/dev/sdb"))
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", "/ncn/rebuild", request).State)
		require.Empty(t, w.Machine("worker1").BlockDevice("/dev/sdb").Children)

		dead := w.Machine("worker2")
		require.NoError(t, ncn.Backup(t.Context(), e.Site.Host("worker2")))
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), e.Site.Power, power.BMC{Host: dead.BMC()}))
		time.Sleep(time.Hour)
		request = `{"hosts": ["worker2"], "consent": {"worker2": {"unreachable": true}}}`
		path := "/jobs/" + e.sendAndWait(t, "POST", "/ncn/rebuild", request).ID
		first := getJSON[job.Status](t, e, path+"/detail").Advice[0]
		require.Equal(t, job.RemedyUpdate, first.Remedy)
		require.Contains(t, string(first.Spec), `"disks"`)

		consent := fmt.Sprintf(`{"consent": {"worker2": {"unreachable": true, "disks": [%q]}}}`,
			diskOf("worker2", "/dev/sda"))
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", consent).State)
		require.Equal(t, 2, dead.Generation())
		require.NotEmpty(t, dead.BlockDevice("/dev/sdb").Children)
	})
}

func TestLossesAreListedAndOnlyAnAdministratorAcceptsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		e := embedServer(t, w, w.Site())
		e.serveJobs(t)
		node := w.Machine("worker1")
		request := forNodes(fmt.Sprintf(`{"op": "rebuild", "role": "any", "hosts": ["worker1"],
			"consent": {"worker1": {"disks": ["wwn-%s", "wwn-%s"]}}}`,
			node.BlockDevice("/dev/sda").WWN, node.BlockDevice("/dev/sdb").WWN))
		preview, pinned := e.preview(t, request)
		losses := preview.Details.Nodes[0].Losses
		require.Len(t, losses, 1)
		require.True(t, preview.Details.Advice[0].Alternative)
		advised := forNodes(string(preview.Details.Advice[0].Spec))
		e.expect(t, http.StatusBadRequest, "POST /jobs", advised)
		answered, _ := e.preview(t, strings.ReplaceAll(advised, "REASON", "a copy"))
		require.Empty(t, answered.Refusal)

		path := e.submit(t, pinned)
		require.Equal(t, "failed: refused", e.settle(t, path), "a preview accepts nothing")
		progress := getJSON[api.JobProgress](t, e, path)
		require.Equal(t, map[string][]ncn.Loss{"worker1": losses}, progress.Losses)
		require.Contains(t, strings.Join(progress.Alternatives, "\n"), "--accept-shown")

		const consent = `{"consent": {"worker1": {"accept": {"data:/srv/data": "a copy"}}}}`
		asReader := e.sendRequest(api.Read, "POST", "/lifecycle"+path+"/continue", consent)
		require.Equal(t, http.StatusForbidden, asReader.Code)
		e.expect(t, http.StatusBadRequest, "POST "+path+"/continue", strings.Replace(consent, "/srv", "/other", 1))
		require.Equal(t, 1, node.Generation())
		e.expect(t, http.StatusOK, "POST "+path+"/continue", consent)
		require.Equal(t, "done: done", e.settle(t, path))
		require.Empty(t, node.BlockDevice("/dev/sdb").Children)
	})
}

func TestBackupJobShowsDirectoriesInUseAndTheirRestoreNeedsConsent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const dir = "/var/lib/redis"
		w := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		site := w.Site()
		site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {dir}}
		site.BackupServices = map[string]string{"redis": dir}
		w.Machine("worker1").AddService("redis", dir)
		e := embedServer(t, w, site)
		e.serveJobs(t)

		saving := e.submit(t, forNodes(`{"op": "backup", "role": "any", "hosts": ["worker1"]}`))
		require.Equal(t, "done: done", e.settle(t, saving))
		require.Contains(t, string(getJSON[json.RawMessage](t, e, saving+"/detail")), "inconsistent: "+dir)

		restoring := e.submit(t, forNodes(`{"op": "restore", "role": "any", "hosts": ["worker1"]}`))
		require.Equal(t, "failed: refused", e.settle(t, restoring))
		require.Equal(t, "inconsistent:"+dir, getJSON[api.JobProgress](t, e, restoring).Losses["worker1"][0].ID)
	})
}
