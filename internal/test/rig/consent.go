package rig

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// Reason is the justification that tests give for accepting a loss or waiving a check.
const Reason = "it is a test"

// ConsentToUnreachable returns the consent to rebuild a node even though it is unreachable.
func ConsentToUnreachable(node string) map[string]ncn.Consent {
	return map[string]ncn.Consent{node: {Unreachable: true}}
}

// ConsentToBackup returns the choice of a backup to restore: a prefix, or a value such as
// [ncn.NoFiles].
func ConsentToBackup(node, backup string) map[string]ncn.Consent {
	return map[string]ncn.Consent{node: {Backup: backup}}
}

// ConsentToLosses returns the consent that accepts the losses with these IDs on a node.
func ConsentToLosses(node string, losses ...string) map[string]ncn.Consent {
	reasons := map[string]string{}
	for _, id := range losses {
		reasons[id] = Reason
	}
	return map[string]ncn.Consent{node: {Accept: reasons}}
}

// DestroyOSDs accepts the loss of a storage node's OSDs.
func DestroyOSDs() ncn.Option { return ncn.Accept(ncn.LossOSDs, Reason) }

// DataDiskLossID returns the loss ID of a kubeadm machine's data disk, which an installer such as
// [FlagInstaller] might erase.
func DataDiskLossID(m *fakes.Machine) string { return "disk:wwn-" + m.BlockDevice("/dev/sdb").WWN }

// RequireConsentError requires a ConsentError that asks at least for these decisions:
// "unreachable", "backup", "disks", or IDs of losses.
func RequireConsentError(t testing.TB, err error, decisions ...string) *ncn.ConsentError {
	t.Helper()
	var refusal *ncn.ConsentError
	require.ErrorAs(t, err, &refusal)

	isNeeded := map[string]bool{
		"unreachable": refusal.Unreachable != nil,
		"backup":      refusal.Backup != nil,
		"disks":       refusal.Disks != nil,
	}
	for _, loss := range refusal.Losses {
		isNeeded[loss.ID] = loss.Accepted == ""
	}

	for _, decision := range decisions {
		require.True(t, isNeeded[decision], "no question about %s in: %v", decision, err)
	}
	return refusal
}

// WithReasons returns the advised spec with its REASON placeholders filled in.
func WithReasons(a job.Advice) []byte {
	return bytes.ReplaceAll(a.Spec, []byte("REASON"), []byte("as advised"))
}

// SpecsAdvisedFor returns the specs of a job's advice with that remedy.
func SpecsAdvisedFor(t testing.TB, jobs *job.Service, id string, remedy job.Remedy) (specs []ncn.Spec) {
	status, err := jobs.Get(t.Context(), id, job.WithSteps)
	require.NoError(t, err)

	for _, advice := range status.Advice {
		if advice.Remedy == remedy {
			var spec ncn.Spec
			require.NoError(t, json.Unmarshal(WithReasons(advice), &spec))
			specs = append(specs, spec)
		}
	}
	return specs
}

// AcceptVolume accepts the loss of the PersistentVolume "db".
func AcceptVolume() ncn.Option { return ncn.Accept("volume:db", Reason) }

// AcceptData accepts the loss of /srv/data, the file system on the data disk.
func AcceptData() ncn.Option { return ncn.Accept("data:/srv/data", Reason) }
