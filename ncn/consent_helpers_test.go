package ncn_test

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

const testReason = "it is a test"

func unreachable(node string) map[string]ncn.Consent {
	return map[string]ncn.Consent{node: {Unreachable: true}}
}

func choosing(node, backup string) map[string]ncn.Consent {
	return map[string]ncn.Consent{node: {Backup: backup}}
}

func accepting(node string, losses ...string) map[string]ncn.Consent {
	reasons := map[string]string{}
	for _, id := range losses {
		reasons[id] = testReason
	}
	return map[string]ncn.Consent{node: {Accept: reasons}}
}

func destroyOSDs() ncn.Option { return ncn.Accept(ncn.LossOSDs, testReason) }

// dataDiskOf returns the loss of a kubeadm machine at an installer that does not ask.
func dataDiskOf(m *fakes.Machine) string { return "disk:wwn-" + m.BlockDevice("/dev/sdb").WWN }

// requireAsks requires a ConsentError that asks at least for these decisions: "unreachable",
// "backup", "disks", or IDs of losses.
func requireAsks(t testing.TB, err error, decisions ...string) *ncn.ConsentError {
	t.Helper()
	var e *ncn.ConsentError
	require.ErrorAs(t, err, &e)
	asks := map[string]bool{"unreachable": e.Unreachable != nil, "backup": e.Backup != nil, "disks": e.Disks != nil}
	for _, loss := range e.Losses {
		asks[loss.ID] = loss.Accepted == ""
	}
	for _, decision := range decisions {
		require.True(t, asks[decision], "no question about %s in: %v", decision, err)
	}
	return e
}

// withReasons returns the spec of the advice, as a person completes it.
func withReasons(a job.Advice) []byte {
	return bytes.ReplaceAll(a.Spec, []byte("REASON"), []byte("as advised"))
}

// specsAdvisedFor returns the specs of a job's advice with that remedy.
func specsAdvisedFor(t testing.TB, jobs *job.Service, id string, remedy job.Remedy) (specs []ncn.Spec) {
	status, err := jobs.Get(t.Context(), id, job.WithSteps)
	require.NoError(t, err)
	for _, advice := range status.Advice {
		if advice.Remedy == remedy {
			var spec ncn.Spec
			require.NoError(t, json.Unmarshal(withReasons(advice), &spec))
			specs = append(specs, spec)
		}
	}
	return specs
}
