package fakes_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// Each change comes after the run's last look at the node, and stands for a loss that it overlooks.
func TestUnacceptedLossViolatesI24(t *testing.T) {
	write := func(m *fakes.Machine, dir, rows string) error {
		return m.PutFile(dir+"/table", fakes.File{Mode: 0o600, Data: []byte(rows)})
	}
	changeSystemDisk := func(change func(*blockdev.Device)) func(*fakes.Machine) error {
		return func(m *fakes.Machine) error {
			m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				change(disks[0])
				return disks
			})
			return nil
		}
	}
	addVolume := func(m *fakes.Machine) error { return m.AddLocalVolume("late", "/opt/late") }
	for want, tt := range map[string]struct {
		node, after string
		change      func(*fakes.Machine) error
	}{
		"volume:late of worker2 is erased": {"worker2", "install-request", addVolume},
		"volume:saved of worker2 is erased": {"worker2", "install-request", func(m *fakes.Machine) error {
			return write(m, "/opt/saved", "newer")
		}},
		"ncn-w002 returns to service without volume:saved": {"ncn-w002", "restore", func(m *fakes.Machine) error {
			return m.Remove("/opt/saved/table")
		}},
		"data:/srv/db of worker2 is erased": {"worker2", "install-request", changeSystemDisk(func(d *blockdev.Device) {
			d.Children = append(d.Children, &blockdev.Device{Name: "/dev/sda2", Signature: "xfs", Mount: "/srv/db"})
		})},
		"without mirror": {"worker2", "install-request", changeSystemDisk(func(d *blockdev.Device) {
			d.Children[0].Type = "raid1"
		})},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.New(fakes.Layout{Kubeadm: tt.node == "worker2", Masters: 3, Workers: 3})
			m, site := w.Machine(tt.node), w.Site()
			for _, name := range []string{"saved", "accepted"} {
				require.NoError(t, m.AddLocalVolume(name, "/opt/"+name))
				require.NoError(t, write(m, "/opt/"+name, "rows"))
			}
			require.NoError(t, write(m, "/opt/late", "rows"))
			site.DisposablePaths = []string{"/opt/late"}
			site.PollInterval = 30 * time.Second
			site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/opt/saved"}}
			site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == tt.after {
					require.NoError(t, tt.change(m))
				}
			}
			err := ncn.Rebuild(t.Context(), site.Host(tt.node), ncn.Worker, ncn.Accept("volume:accepted", "a cache"))
			require.NoError(t, err, want)
			require.Len(t, w.Check(), 1, want)
			require.Regexp(t, "I24 broken: .*"+want, fmt.Sprint(w.Check()))
		})
	}
}

func TestUnacceptedLossOfOSDsViolatesI24(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Masters: 3, Workers: 3, Storage: 4})
		site := w.Site()
		node, err := w.Node(t.Context(), "ncn-s002")
		require.NoError(t, err)
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "power-off" {
				require.NoError(t, site.Installer.Arm(t.Context(), ncn.InstallOrder{Node: node}))
				bmc := power.BMC{Host: node.BMC}
				require.NoError(t, w.Power().SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE}))
				require.NoError(t, w.Power().Do(t.Context(), bmc, power.ActionOn))
				time.Sleep(10 * time.Minute)
			}
		}
		require.Error(t, ncn.Rebuild(t.Context(), site.Host(node.Name), ncn.Storage))
		require.Contains(t, violatedInvariants(w), "I24")
	})
}
