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

// Each change happens after the run has last inspected the node, so the run overlooks the loss.
// The name of a case is part of the expected violation.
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

	tests := map[string]struct {
		node, after string
		change      func(*fakes.Machine) error
	}{
		"volume:late of worker2 is erased": {node: "worker2", after: "install-request", change: addVolume},
		"volume:saved of worker2 is erased": {
			node:  "worker2",
			after: "install-request",
			change: func(m *fakes.Machine) error {
				return write(m, "/opt/saved", "newer")
			},
		},
		"ncn-w002 returns to service without volume:saved": {
			node:  "ncn-w002",
			after: "restore",
			change: func(m *fakes.Machine) error {
				return m.Remove("/opt/saved/table")
			},
		},
		"data:/srv/db of worker2 is erased": {
			node:  "worker2",
			after: "install-request",
			change: changeSystemDisk(func(d *blockdev.Device) {
				d.Children = append(d.Children, &blockdev.Device{Name: "/dev/sda2", Signature: "xfs", Mount: "/srv/db"})
			}),
		},
		"without mirror": {
			node:  "worker2",
			after: "install-request",
			change: changeSystemDisk(func(d *blockdev.Device) {
				d.Children[0].Type = "raid1"
			}),
		},
	}
	for want, tt := range tests {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.New(fakes.Layout{Kubeadm: tt.node == "worker2", Masters: 3, Workers: 3})
				m := cluster.Machine(tt.node)
				site := cluster.Site()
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

				accept := ncn.Accept("volume:accepted", "a cache")
				err := ncn.Rebuild(t.Context(), site.Host(tt.node), ncn.Worker, accept)

				require.NoError(t, err)
				require.Len(t, cluster.Check(), 1)
				require.Regexp(t, "I24 broken: .*"+want, fmt.Sprint(cluster.Check()))
			})
		})
	}
}

func TestUnacceptedLossOfOSDsViolatesI24(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Masters: 3, Workers: 3, Storage: 4})
		site := cluster.Site()
		node, err := cluster.Node(t.Context(), "ncn-s002")
		require.NoError(t, err)
		// Once the node is off, boot it while armed, which also erases its OSDs.
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "power-off" {
				require.NoError(t, site.Installer.Arm(t.Context(), ncn.InstallOrder{Node: node}))
				bmc := power.BMC{Host: node.BMC}
				require.NoError(t, cluster.Power().SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE}))
				require.NoError(t, cluster.Power().Do(t.Context(), bmc, power.ActionOn))
				time.Sleep(10 * time.Minute) // long enough for the installer to erase the disks
			}
		}

		require.Error(t, ncn.Rebuild(t.Context(), site.Host(node.Name), ncn.Storage))

		require.Contains(t, violatedInvariants(cluster), "I24")
	})
}
