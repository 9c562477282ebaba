package machine

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
)

// plannedMachine responds as it did at planning, except for the lines of changes.
func plannedMachine(changes string, err error) Machine {
	return Machine{
		Node: lifecycle.Node{XName: "x"}, IdentityFile: identityFile, UUID: "u", BootID: "b",
		Exec: stub.Runner(func(lifecycle.Command) (string, error) {
			return "xname x\nuuid u\nboot b\n" + changes, err
		}),
	}
}

func TestIdentityChecks(t *testing.T) {
	const refused, denied = lifecycle.Precondition, lifecycle.Denied
	responses := func(changes string) Machine { return plannedMachine(changes, nil) }
	unplanned := func(m Machine) Machine { return m.Peer(m.Node) }
	withoutXName := func(m Machine) Machine {
		m.Node.XName = ""
		return m
	}
	withoutFile := func(m Machine) Machine {
		m.IdentityFile = ""
		return m
	}
	for _, tt := range []struct {
		name                          string
		machine                       Machine
		reachable, identity, sameBoot error
	}{
		{"as planned", responses(""), nil, nil, nil},
		{"unknown line", responses("motd hello"), nil, nil, nil},
		{"rebooted", responses("boot other"), nil, nil, refused},
		{"no boot ID", responses("boot"), refused, refused, refused},
		{"another xname", responses("xname other"), nil, refused, refused},
		{"no xname", responses("xname"), refused, refused, refused},
		{"another UUID", responses("uuid other"), nil, refused, refused},
		{"any UUID at planning", unplanned(responses("uuid other")), nil, nil, refused},
		{"no UUID at planning", unplanned(responses("uuid")), nil, refused, refused},
		{"inventory without xnames", withoutXName(responses("")), nil, nil, nil},
		{"no identity file", withoutFile(responses("xname")), nil, nil, nil},
		{"no identity file, another UUID", withoutFile(responses("xname\nuuid other")), nil, refused, refused},
		{"no identity file, no UUID", withoutFile(responses("xname\nuuid")), nil, refused, refused},
		{"another host key", plannedMachine("", denied), denied, denied, denied},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m, ctx := tt.machine, t.Context()
			require.ErrorIs(t, m.CheckReachable(ctx), tt.reachable)
			require.ErrorIs(t, m.CheckIdentity(ctx), tt.identity)
			require.ErrorIs(t, m.VerifyIdentityStep().Do(ctx), tt.sameBoot)
		})
	}
}

func TestVerifyIdentityStepMakesFurtherChecks(t *testing.T) {
	deny := func(context.Context) error { return lifecycle.Denied }
	require.ErrorIs(t, plannedMachine("", nil).VerifyIdentityStep(deny).Do(t.Context()), lifecycle.Denied)
}

func TestCheckUnreachable(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	unreachable := plannedMachine("", lifecycle.Unavailable)
	require.NoError(t, unreachable.CheckUnreachable(ctx))
	require.ErrorIs(t, plannedMachine("", nil).CheckUnreachable(ctx), lifecycle.Precondition)
	cancel()
	require.ErrorIs(t, unreachable.CheckUnreachable(ctx), context.Canceled)
}

func TestOnlyAHangingNodeIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, tt := range map[string]struct {
			callerLimit time.Duration
			err, want   error
		}{
			"hangs":               {time.Hour, context.DeadlineExceeded, lifecycle.Unavailable},
			"responds at last":    {time.Hour, nil, nil},
			"the caller gives up": {time.Second, context.DeadlineExceeded, context.DeadlineExceeded},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), tt.callerLimit)
			_, err := QueryWithTimeout(ctx, func(ctx context.Context) (int, error) {
				<-ctx.Done()
				return 0, tt.err
			})
			cancel()
			require.ErrorIs(t, err, tt.want, name)
		}
	})
}

func TestScriptNeedsTheLease(t *testing.T) {
	var fenced []bool
	m := Machine{Exec: stub.Runner(func(cmd lifecycle.Command) (string, error) {
		fenced = append(fenced, cmd.Fenced)
		return "", nil
	})}
	for _, run := range []stub.Run{{}, {LeaseErr: lifecycle.Conflict}} {
		require.ErrorIs(t, m.RunScript(run.Context(t.Context()), "ncn.reboot"), run.LeaseErr)
		require.Equal(t, []bool{true}, fenced)
	}
}

func TestFailedScriptIsAnError(t *testing.T) {
	failed := &lifecycle.ExitError{Status: 1}
	require.ErrorIs(t, plannedMachine("", failed).RunScript(t.Context(), "ncn.reboot"), failed)
}

func TestPeerMustReportItsOwnXName(t *testing.T) {
	peer := plannedMachine("", nil).Peer(lifecycle.Node{XName: "other"})
	require.ErrorIs(t, peer.CheckIdentity(t.Context()), lifecycle.Precondition)
}

func TestInspectReportsHostKeyAndCommandLine(t *testing.T) {
	m := plannedMachine("cmdline c", nil)
	m.ReadCmdline = func(_ lifecycle.Node, cmdline string) Booted { return Booted{System: cmdline} }
	id, err := m.Inspect(t.Context())
	require.NoError(t, err)
	require.Equal(t, Identity{XName: "x", UUID: "u", Boot: "b", Booted: Booted{System: "c"}, HostKey: stub.HostKey}, id)
}

func TestMarkNamesOnlyOwnBackups(t *testing.T) {
	for source, isKept := range map[string]bool{
		"current":                    true,
		"ncn-backups/w1/time-run":    true,
		"ncn-backups/w10/time-run":   false,
		"ncn-backups/w1/../m1/a":     false,
		"ncn-backups/m1/../w1/a":     false,
		"ncn-backups/w1/$(poweroff)": false,
	} {
		m := plannedMachine("files restoring "+source+" debian/12", nil)
		m.Node.Name = "w1"
		id, err := m.Inspect(t.Context())
		require.NoError(t, err)
		require.Equal(t, isKept, id.Mark.Source != "", source)
	}
}

func FuzzIdentityIsHarmless(f *testing.F) {
	for _, tag := range []string{
		"xname", "uuid", "boot", "installed", "root", "born", "order", "cloud-init", "wiped", "ceph", "etcd", "hostname",
		"image-path", "image-version", "cmdline", "files", "files restored", "files restored none",
	} {
		for _, value := range []string{"$(id)", "a;id", "\x1b[2J", "\xff", strings.Repeat("x", 10_000)} {
			f.Add(tag + " " + value)
		}
	}
	f.Fuzz(func(t *testing.T, lines string) {
		m := plannedMachine(lines, nil)
		m.ReadCmdline = func(_ lifecycle.Node, cmdline string) Booted { return Booted{System: cmdline} }
		id, _ := m.Inspect(t.Context())

		all := fmt.Sprint(id)
		require.NotRegexp(t, "[$`;&|'\"\\x00-\\x1f\\x{fffd}]", all)
		require.Less(t, len(all), 10_000)
	})
}
