package api_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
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
		require.NoError(t, power.TurnOff(t.Context(), e.Site.Power, power.BMC{Host: node.BMC()}))
		time.Sleep(time.Hour)

		id := e.sendAndWait(t, "POST", "/ncn/rebuild", `{"hosts": ["ncn-w002"]}`).ID
		path := "/jobs/" + id
		_, commands := advice.Render(getJSON[job.Status](t, e, path+"/detail"), "", func(args ...string) string {
			return strings.Join(args, " ")
		})
		require.Contains(t, strings.Join(commands, "\n"), "continue "+id+" --unreachable ncn-w002")

		const consent = `{"unreachable": ["ncn-w002"]}`
		e.expect(t, http.StatusBadRequest, "POST "+path+"/continue", `{"unreachable": ["ncn-w001"]}`)
		require.NotEqual(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", "").State)
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", consent).State)
		require.Equal(t, 2, node.Generation())
	})
}

func TestRebuildWithoutCSMTakesDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Stock: true, Masters: 1, Workers: 3})
		e := embedServer(t, w, w.Site())
		e.serveJobs(t)
		diskOf := func(node, device string) string { return "wwn-" + w.Machine(node).BlockDevice(device).WWN }
		request := fmt.Sprintf(`{"hosts": ["worker1"], "imageId": "debian/13", "disks": {"worker1": [%q, %q]}}`,
			diskOf("worker1", "/dev/sda"), diskOf("worker1", "/dev/sdb"))
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", "/ncn/rebuild", request).State)
		require.Empty(t, w.Machine("worker1").BlockDevice("/dev/sdb").Children)

		dead := w.Machine("worker2")
		require.NoError(t, ncn.Backup(t.Context(), e.Site.Host("worker2")))
		require.NoError(t, power.TurnOff(t.Context(), e.Site.Power, power.BMC{Host: dead.BMC()}))
		time.Sleep(time.Hour)
		path := "/jobs/" +
			e.sendAndWait(t, "POST", "/ncn/rebuild", `{"hosts": ["worker2"], "unreachable": ["worker2"]}`).ID
		first := getJSON[job.Status](t, e, path+"/detail").Advice[0]
		require.Equal(t, job.RemedyUpdate, first.Remedy)
		require.Contains(t, string(first.Spec), `"disks"`)

		consent := fmt.Sprintf(`{"unreachable": ["worker2"], "disks": {"worker2": [%q]}}`,
			diskOf("worker2", "/dev/sda"))
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", consent).State)
		require.Equal(t, 2, dead.Generation())
		require.NotEmpty(t, dead.BlockDevice("/dev/sdb").Children)
	})
}
