package rig

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

const Reason = "it is a test"

func ConsentToUnreachable(node string) map[string]ncn.Consent {
	return map[string]ncn.Consent{node: {Unreachable: true}}
}

func ConsentToBackup(node, backup string) map[string]ncn.Consent {
	return map[string]ncn.Consent{node: {Backup: backup}}
}

func ConsentToLosses(node string, losses ...string) map[string]ncn.Consent {
	reasons := map[string]string{}
	for _, id := range losses {
		reasons[id] = Reason
	}
	return map[string]ncn.Consent{node: {Accept: reasons}}
}

func DestroyOSDs() ncn.Option { return ncn.Accept(ncn.LossOSDs, Reason) }

// DataDiskOf returns the loss of a kubeadm machine at an installer that does not ask.
func DataDiskOf(m *fakes.Machine) string { return "disk:wwn-" + m.BlockDevice("/dev/sdb").WWN }

// RequireConsentError requires a ConsentError that asks at least for these decisions:
// "unreachable", "backup", "disks", or IDs of losses.
func RequireConsentError(t testing.TB, err error, decisions ...string) *ncn.ConsentError {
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

// WithReasons returns the spec of the advice, as an operator completes it.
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

// PutDataOnSystemDisk adds a partition with a new file system.
func PutDataOnSystemDisk(m *fakes.Machine, device, mount string) {
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		others := slices.DeleteFunc(disks[0].Children, func(d *blockdev.Device) bool { return d.Name == device })
		disks[0].Children = append(others, &blockdev.Device{
			Name: device, Type: "part", Size: 200 << 30, Signature: "xfs", UUID: rand.Text(), Mount: mount,
		})
		return disks
	})
}

const (
	ProvisionerDir = "/opt/local-path-provisioner"
	ClaimDir       = ProvisionerDir + "/pvc-1"
)

func WriteTable(t testing.TB, m *fakes.Machine, dir, rows string) {
	require.NoError(t, m.PutFile(dir+"/table", fakes.File{Mode: 0o660, Data: []byte(rows), UID: 999, GID: 2000}))
}

func ReadTable(m *fakes.Machine, dir string) string {
	rows, _ := m.ReadFile(dir + "/table")
	return string(rows)
}

func AddVolumeWithTable(t testing.TB, m *fakes.Machine, name, dir string) {
	require.NoError(t, m.AddLocalVolume(name, dir))
	WriteTable(t, m, dir, "rows")
}

func BackUpOnAllNodes(site *ncn.Site, paths ...string) {
	site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: paths, ncn.Master: paths}
}

func AcceptVolume() ncn.Option { return ncn.Accept("volume:db", Reason) }
