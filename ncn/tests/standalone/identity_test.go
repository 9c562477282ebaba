package standalone_test

import (
	"bytes"
	"context"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// rewriter replaces text in the output of all commands.
type rewriter struct {
	lifecycle.Runner
	from, to string
}

func (r rewriter) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := r.Runner.Run(ctx, node, cmd)
	out.Stdout = bytes.ReplaceAll(out.Stdout, []byte(r.from), []byte(r.to))
	return out, err
}

// shareKernel makes host1 report the boot ID of the machine that runs the test.
func shareKernel(t *testing.T, f *rig.Fixture) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		t.Skip("needs Linux")
	}
	f.Site.Exec = rewriter{f.Site.Exec, f.Machine("host1").BootID(), strings.TrimSpace(string(boot))}
}

func addPatchAction(site *ncn.Site) {
	work := ncn.Func(func(context.Context, ncn.Task) error { return nil })
	site.Actions = []ncn.Action{rig.AlwaysAction("patch", ncn.Drained, work)}
}

func TestControllerUnderAnAliasDoesNotRebootItself(t *testing.T) {
	hostname, err := os.Hostname()
	require.NoError(t, err)
	tests := map[string]struct {
		op                  ncn.Op
		hostname, localNode string
		isRefused           bool
	}{
		"reboot":                       {op: ncn.OpReboot, hostname: hostname, isRefused: true},
		"reboot from a container":      {op: ncn.OpReboot, hostname: "host1", isRefused: true},
		"maintain":                     {op: ncn.OpMaintain, hostname: hostname, isRefused: true},
		"maintain a container":         {op: ncn.OpMaintain, hostname: "host1"},
		"another node is named as own": {op: ncn.OpMaintain, hostname: hostname, localNode: "host2"},
		"validate":                     {op: ncn.OpValidate, hostname: hostname},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fakes.Layout{Standalone: 2}, func(t *testing.T, f *rig.Fixture) {
			shareKernel(t, f)
			f.Site.Exec = rewriter{f.Site.Exec, "hostname host1\n", "hostname " + tt.hostname + "\n"}
			f.Site.LocalNode = tt.localNode
			addPatchAction(f.Site)

			err := f.Run(tt.op, "host1")

			if !tt.isRefused {
				require.NoError(t, err)
				return
			}
			require.ErrorAs(t, err, new(*ncn.SelfTargetError))
			require.Empty(t, f.Calls())
		})
	}
}

// The controller may run in a container on the host, and would not survive the reboot.
func TestHostThatSharesTheControllersKernelGetsNoConditionalReboot(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 2}, func(t *testing.T, f *rig.Fixture) {
		shareKernel(t, f)
		addPatchAction(f.Site)
		f.Spec = ncn.Spec{Actions: []ncn.Use{{Name: "patch"}}, RebootIf: ncn.RebootRequired}

		err := f.Run(ncn.OpMaintain, "host1")

		require.ErrorAs(t, err, new(*ncn.SelfTargetError))
		require.Empty(t, f.Calls())
	})
}

func TestRunThatMovesToItsOwnHostDoesNotRebootIt(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 2}, func(t *testing.T, f *rig.Fixture) {
		shareKernel(t, f)
		f.Site.LocalNode = "elsewhere"
		run := rig.StopOpAfter(t, "safe-to-stop", ncn.Reboot, f.Site.Host("host1"))
		f.Site.LocalNode = ""

		err := rig.ResumeRun(t.Context(), f.Site, run)

		require.ErrorAs(t, err, new(*ncn.SelfTargetError))
		require.Equal(t, 1, f.Machine("host1").BootCount())
	})
}

// The line of host3 was copied from host2, and its address was not changed.
func TestCopiedAddressDoesNotCountAsARebootOfAnotherHost(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 3, NoBMC: true}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = rig.AliasRunner{Runner: f.Site.Exec, Alias: "host3", Of: "host2"}

		err := f.Run(ncn.OpReboot, "host1", "host2", "host3")

		require.ErrorContains(t, err, "the same machine as host")
		require.Equal(t, 1, f.Machine("host2").BootCount())
	})
}

func TestContainersThatShareABootIDAreMaintained(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 2, NoBMC: true}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = rewriter{f.Site.Exec, f.Machine("host2").BootID(), f.Machine("host1").BootID()}
		addPatchAction(f.Site)

		require.NoError(t, f.Run(ncn.OpMaintain, "host1", "host2"))
	})
}
