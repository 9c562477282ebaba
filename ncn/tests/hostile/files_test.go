package hostile_test

import (
	"context"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// Root on a worker writes the name of a master's backup into the mark of an interrupted restore.
func TestWorkerDoesNotGetTheBackupOfAMaster(t *testing.T) {
	tests := []struct{ master, worker, file string }{
		{master: "ncn-m002", worker: "ncn-w002", file: "/etc/cray/kubernetes/encryption/keys.yaml"},
		{master: "master2", worker: "worker2", file: "/etc/kubernetes/manifests/kube-vip.yaml"},
	}

	for _, tt := range tests {
		layout := fakes.Layout{Kubeadm: tt.worker == "worker2", Masters: 3, Workers: 3}
		rig.Subtest(t, tt.worker, layout, func(t *testing.T, f *rig.Fixture) {
			ctx := t.Context()
			worker := f.Machine(tt.worker)
			host := f.Site.Host(tt.worker)
			time.Sleep(time.Hour) // so that no node or pod has just started
			rig.PutFile(t, f.Cluster, tt.master, tt.file, "kind: Pod # only for masters")
			require.NoError(t, ncn.Backup(ctx, f.Site.Host(tt.master)))
			require.NoError(t, ncn.Backup(ctx, host))
			ofMaster, err := f.Site.FindBackup(ctx, tt.master)
			require.NoError(t, err)
			ofWorker, err := f.Site.FindBackup(ctx, tt.worker)
			require.NoError(t, err)

			for _, name := range worker.ListPathsUnder("/root/.ssh") { // changed files would need consent
				_ = worker.Remove(name)
			}
			rig.PutFile(t, f.Cluster, tt.worker, "/var/lib/lifecycle/files", "restoring "+ofMaster+" \n")

			for _, err := range []error{ncn.Rebuild(ctx, host, ncn.Worker), ncn.Restore(ctx, host)} {
				var refusal *ncn.ConsentError
				require.ErrorAs(t, err, &refusal)
				require.NotContains(t, refusal.Backup.Candidates, ofMaster)
			}

			require.NoError(t, ncn.Backup(ctx, host))
			found, _ := f.Site.FindBackup(ctx, tt.worker)
			require.NotEqual(t, ofMaster, found)

			require.NoError(t, ncn.Restore(ctx, host, ncn.FromBackup(ofWorker)))
			got, _ := worker.ReadFile(tt.file)
			require.NotContains(t, string(got), "only for masters")
		})
	}
}

// orderRecorder records the IDs that ncn/cmdinstall would pass to a site's commands.
type orderRecorder struct {
	ncn.Installer
	values *[]string
}

func (r orderRecorder) Check(ctx context.Context, o ncn.InstallOrder) error {
	*r.values = append(*r.values, o.UUID)
	if o.Image != nil {
		*r.values = append(*r.values, o.Image.String())
	}
	for _, disk := range append(o.Erase, o.Keep...) {
		*r.values = append(*r.values, disk.ID)
	}
	return r.Installer.Check(ctx, o)
}

// The worker inserts a command substitution into values that end up in the installer's order.
func TestWorkerPutsNoCodeIntoAnOrder(t *testing.T) {
	tests := map[string]struct {
		command, before string
		mayBeRefused    bool // otherwise the value is dropped, and the node can still be rebuilt
	}{
		"UUID":  {command: "ncn.inspect", before: "\nuuid ", mayBeRefused: true},
		"image": {command: "ncn.inspect", before: "\nimage-version "},
		"disks": {command: "ncn.disks", before: `"wwn": "`},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.WriteFile(ncn.StampFile, "order\ndebian\n12\n")
				var values []string
				n.Site.Installer = orderRecorder{n.Site.Installer, &values}
				honest := n.Site.Exec
				hasForged := false
				n.Site.Exec = rig.ExecFunc(
					func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
						out, err := honest.Run(ctx, node, cmd)
						text := string(out.Stdout)
						if node.Name == n.Node && cmd.Name == tt.command && strings.Contains(text, tt.before) {
							out.Stdout = []byte(strings.ReplaceAll(text, tt.before, tt.before+"$(id)"))
							hasForged = true
						}
						return out, err
					})

				_, err := rig.PlanHost(t.Context(), n.Host(), ncn.OpRebuild, ncn.Worker)

				if !tt.mayBeRefused {
					require.NoError(t, err)
				}
				require.True(t, hasForged)
				require.NotContains(t, strings.Join(values, " "), "$(id)")
			})
		})
	}
}

// SECURITY.md has this recipe.
func TestRebuildWithoutFilesRemovesTheStaticPodsOfAnAttacker(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		const manifest = "/etc/kubernetes/manifests/backdoor.yaml"
		n.WriteFile(manifest, "{kind: Pod, metadata: {name: backdoor}, spec: {containers: [{name: sh}]}}")
		time.Sleep(time.Hour) // until the static pod is running

		require.NoError(t, n.Rebuild(ncn.FromBackup(ncn.NoFiles), ncn.Waive("static-pods", "compromised"),
			ncn.Accept("file:"+manifest, "compromised")))

		_, err := n.Machine.ReadFile(manifest)
		require.ErrorIs(t, err, fs.ErrNotExist)
	})
}
