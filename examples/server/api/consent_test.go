package api_test

import (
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
		require.NoError(t, power.TurnOff(t.Context(), e.Site.Power, power.BMC{Host: node.BMC()}))
		time.Sleep(time.Hour)

		id := e.sendAndWait(t, "POST", "/ncn/rebuild", `{"hosts": ["ncn-w002"]}`).ID
		path := "/ncn/rebuild/" + id
		_, commands := advice.Render(getJSON[job.Status](t, e, path), "", func(args ...string) string {
			return strings.Join(args, " ")
		})
		require.Contains(t, strings.Join(commands, "\n"), "continue "+id+" --unreachable ncn-w002")

		const consent = `{"unreachable": ["ncn-w002"]}`
		for action, body := range map[string]string{"/retry": consent, "/continue": `{"unreachable": ["ncn-w001"]}`} {
			reply := e.sendRequest(api.Admin, "POST", "/lifecycle"+path+action, body)
			require.Equal(t, http.StatusBadRequest, reply.Code)
		}
		require.NotEqual(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", "").State)
		require.Equal(t, lifecycle.StateDone, e.sendAndWait(t, "POST", path+"/continue", consent).State)
		require.Equal(t, 2, node.Generation())
	})
}
