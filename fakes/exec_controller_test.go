package fakes_test

import (
	"fmt"
	"io"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/cmdinstall"
)

func smallKubeadm() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2} }

func exitZero(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil }

func ownAction(phase ncn.Phase, work ncn.Work) []ncn.Action {
	return []ncn.Action{{Name: "own", Phase: phase, Applies: ncn.Always, Do: work}}
}

func rebootPhases() []ncn.Phase {
	return []ncn.Phase{ncn.BeforeJob, ncn.BeforeDisruption, ncn.Drained, ncn.Off, ncn.Booted, ncn.AfterJob}
}

func TestFakesDoNotRunControllerScriptsOnTheRealMachine(t *testing.T) {
	marker := filepath.Join(t.TempDir(), "marker")
	touch := "touch '" + marker + "'"
	hooks := map[string]ncn.Site{"check": {Checks: []ncn.Check{{Name: "own", Script: touch, On: ncn.Controller}}}}
	for _, phase := range rebootPhases() {
		script := ncn.Script{Run: touch, Check: touch, On: ncn.Controller}
		plugin := maintenance.Program("/bin/sh", "-c", touch)
		hooks["script "+string(phase)] = ncn.Site{Actions: ownAction(phase, script)}
		hooks["plug-in "+string(phase)] = ncn.Site{Actions: ownAction(phase, plugin)}
	}

	for name, own := range hooks {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, smallKubeadm())
				ranFor := ""
				run := func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
					ranFor = m.Name()
					return nil
				}
				check := func(_ *fakes.Machine, _ []string, stdin io.Reader, stdout, _ io.Writer) error {
					if request, _ := io.ReadAll(stdin); len(request) > 0 { // only a plug-in gets a request
						fmt.Fprintf(stdout, `{"done": %t}`, ranFor != "")
					} else if ranFor == "" {
						return &lifecycle.ExitError{Status: 1}
					}
					return nil
				}
				cluster.HandleCommand("check.own", run)
				cluster.HandleCommand("action.own", run)
				cluster.HandleCommand("action.own.check", check)

				site := *cluster.Site()
				site.Exec = struct{ lifecycle.Runner }{site.Exec} // a wrapper hides that the runner is a fake
				site.Actions, site.Checks = own.Actions, own.Checks

				require.NoError(t, ncn.Reboot(t.Context(), site.Host("worker1")))

				require.NoFileExists(t, marker)
				require.Contains(t, []string{"worker1", ncn.Controller}, ranFor)
			})
		})
		t.Run(name+" without a handler", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := fakes.NewCluster(t, smallKubeadm()).Site()
				site.Actions, site.Checks = own.Actions, own.Checks

				err := ncn.Reboot(t.Context(), site.Host("worker1"))

				require.ErrorContains(t, err, "HandleCommand")
				require.NoFileExists(t, marker)
			})
		})
	}
}

func TestFakesDoNotRunInstallerCommandsOnTheRealMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		state := "disarmed"
		var variables []string
		cluster.HandleCommand("installer.check", exitZero)
		cluster.HandleCommand("installer.status",
			func(_ *fakes.Machine, _ []string, _ io.Reader, stdout, _ io.Writer) error {
				_, err := io.WriteString(stdout, state)
				return err
			})
		cluster.HandleCommand("installer.arm",
			func(_ *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
				state = "armed"
				variables = args
				return &lifecycle.ExitError{Status: 1}
			})
		cluster.HandleCommand("installer.disarm",
			func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
				state = "disarmed"
				return nil
			})

		site := cluster.Site()
		tool := []string{"/no/such/program"}
		site.Installer = cmdinstall.New(cmdinstall.Config{Check: tool, Arm: tool, Status: tool, Disarm: tool})

		err := ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker)

		require.ErrorAs(t, err, new(*lifecycle.ExitError))
		require.Contains(t, variables, "NODE=ncn-w002")
		require.Equal(t, "disarmed", state)
	})
}
