package lab_test

import (
	"net"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// If the BMCs support both protocols, a rebuild uses only Redfish.
func TestRebuildOverRedfish(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	const target = "ncn-w001"
	l, s := startLab(t, lab.Config{Masters: 1, Workers: 2, Speed: 1000, Redfish: true})
	require.Equal(t, []sitefile.Protocol{sitefile.Redfish, sitefile.IPMI}, s.File.BMCs.Protocols)

	_, err := rebuildWorker(t.Context(), s, target)

	require.NoError(t, err)
	require.Empty(t, fetchViolations(t, s))
	require.Equal(t, 2, fetchNode(t, s, target).Generation)

	require.NoError(t, s.Close())
	require.NoError(t, l.Close())

	events, err := labtest.ReadEvents(l.EventsFile())
	require.NoError(t, err)
	var resets, boots []string
	for _, e := range events {
		require.NotEqual(t, lab.IPMI, e.Source, "%+v", e)
		if e.Source != lab.Redfish {
			continue
		}
		require.Equal(t, target, e.Node)
		if r := e.Redfish; r.Reset != "" {
			require.Less(t, r.Status, 300)
			resets = append(resets, r.Reset)
		} else if r.Boot != "" {
			boots = append(boots, r.Boot)
		}
	}

	require.Equal(t, []string{"ForceOff", "On"}, resets)
	require.Len(t, boots, 5, "two checks, each undone, and the boot")
	require.Contains(t, boots[4], "Pxe")
	checkSecrets(t, l)
}

// The lab's site file enables HSM lock checks, so a BMC that an administrator locked blocks a
// rebuild.
func TestLockedBMC(t *testing.T) {
	_, s := startLab(t, lab.Config{Masters: 1, Workers: 2, Speed: 1000})
	const lock = `{"node":"ncn-w001","by":"alice","reason":"firmware update"}`
	require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodPost, "/lab/lock", lock, nil))
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker}

	preview, err := s.Jobs().Preview(t.Context(), spec, job.SkipSteps())
	require.NoError(t, err)
	require.ErrorIs(t, preview.Err(), lifecycle.Conflict)
	require.ErrorContains(t, preview.Err(), "locked")

	require.Equal(t, http.StatusNoContent, callControlAPI(t, s, http.MethodDelete, "/lab/lock", lock, nil))
	preview, err = s.Jobs().Preview(t.Context(), spec, job.SkipSteps())
	require.NoError(t, preview.Err())
	require.NoError(t, err)
}

// A BMC with IPMI and Redfish needs the same port number in UDP and TCP. The lab must start even if
// many TCP ports are in use.
func TestPortsThatAreTaken(t *testing.T) {
	for range 4000 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			break // out of file descriptors
		}
		defer l.Close()
	}

	startLab(t, lab.Config{Masters: 10, Workers: 10, Storage: 10, Speed: 1000, Redfish: true})
}
