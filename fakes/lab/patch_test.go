package lab_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestBuiltInPatchInTheLab(t *testing.T) {
	tests := map[string]struct {
		cfg  lab.Config
		host string
	}{
		"standalone":  {lab.Config{Standalone: 1, Speed: 1000}, "host1"},
		"kubeadm":     {lab.Config{Kubeadm: true, Masters: 1, Workers: 2, Speed: 1000}, "worker1"},
		"without SSH": {noSSHConfig, "worker1"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			l, s := startLab(t, tt.cfg)
			jobs := job.New(s.NCN.Journal, ncn.Kind(s.NCN))
			spec := ncn.Spec{
				Op: ncn.OpMaintain, Hosts: []string{tt.host}, Actions: []ncn.Use{{Name: ncn.Patch}},
				RebootIf: ncn.RebootRequired,
			}
			updates := `{"nodes": ["` + tt.host + `"], "pending": ["linux"], "held": ["nginx"], "needsReboot": true}`
			require.Equal(t, http.StatusNoContent, postToControlURL(t, l, "/lab/updates", updates))

			require.NoError(t, jobs.Run(t.Context(), spec, job.WithID("january")))

			status, err := jobs.Get(t.Context(), "january")
			require.NoError(t, err)
			want := &journal.Packages{Changed: []string{"linux"}, Held: []string{"nginx"}}
			require.Equal(t, want, status.Hosts[0].Packages)
			require.True(t, status.Hosts[0].Rebooted)
			require.Empty(t, l.Violations())
		})
	}
}
