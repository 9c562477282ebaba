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
	reporting := func(changes string) Machine { return plannedMachine(changes, nil) }
	unplanned := func(m Machine) Machine { return m.Peer(m.Node) }
	withoutXName := func(m Machine) Machine {
		m.Node.XName = ""
		return m
	}
	withoutFile := func(m Machine) Machine {
		m.IdentityFile = ""
		return m
	}

	tests := []struct {
		name                          string
		machine                       Machine
		reachable, identity, sameBoot error // the expected result of each check
	}{
		{name: "as planned", machine: reporting("")},
		{name: "unknown line", machine: reporting("motd hello")},
		{name: "rebooted", machine: reporting("boot other"), sameBoot: refused},
		{name: "no boot ID", machine: reporting("boot"), reachable: refused, identity: refused, sameBoot: refused},
		{name: "another xname", machine: reporting("xname other"), identity: refused, sameBoot: refused},
		{name: "no xname", machine: reporting("xname"), reachable: refused, identity: refused, sameBoot: refused},
		{name: "another UUID", machine: reporting("uuid other"), identity: refused, sameBoot: refused},
		{name: "any UUID at planning", machine: unplanned(reporting("uuid other")), sameBoot: refused},
		{name: "no UUID at planning", machine: unplanned(reporting("uuid")), identity: refused, sameBoot: refused},
		{name: "inventory without xnames", machine: withoutXName(reporting(""))},
		{name: "no identity file", machine: withoutFile(reporting("xname"))},
		{
			name:     "no identity file, another UUID",
			machine:  withoutFile(reporting("xname\nuuid other")),
			identity: refused,
			sameBoot: refused,
		},
		{
			name:     "no identity file, no UUID",
			machine:  withoutFile(reporting("xname\nuuid")),
			identity: refused,
			sameBoot: refused,
		},
		{
			name:      "another host key",
			machine:   plannedMachine("", denied),
			reachable: denied,
			identity:  denied,
			sameBoot:  denied,
		},
	}

	for _, tt := range tests {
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
	tests := map[string]struct {
		callerLimit time.Duration
		err, want   error
	}{
		"hangs":            {callerLimit: time.Hour, err: context.DeadlineExceeded, want: lifecycle.Unavailable},
		"responds at last": {callerLimit: time.Hour, want: nil},
		"the caller gives up": {
			callerLimit: time.Second,
			err:         context.DeadlineExceeded,
			want:        context.DeadlineExceeded,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.callerLimit)
				defer cancel()

				_, err := QueryWithTimeout(ctx, func(ctx context.Context) (int, error) {
					<-ctx.Done()
					return 0, tt.err
				})

				require.ErrorIs(t, err, tt.want)
			})
		})
	}
}

func TestScriptNeedsTheLease(t *testing.T) {
	var fenced []bool
	m := Machine{Exec: stub.Runner(func(cmd lifecycle.Command) (string, error) {
		fenced = append(fenced, cmd.Fenced)
		return "", nil
	})}

	for _, run := range []stub.Run{{}, {LeaseErr: lifecycle.Conflict}} {
		require.ErrorIs(t, m.RunScript(run.Context(t.Context()), "ncn.reboot"), run.LeaseErr)
		require.Equal(t, []bool{true}, fenced, "only the run with the lease sends a command")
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
	tests := []struct{ source, want string }{
		{source: "current", want: "current"},
		{source: "ncn-backups/w1/time-run", want: "ncn-backups/w1/time-run"},
		{source: "ncn-backups/w10/time-run", want: ""},
		{source: "ncn-backups/w1/../m1/a", want: ""},
		{source: "ncn-backups/m1/../w1/a", want: ""},
		{source: "ncn-backups/w1/$(poweroff)", want: ""},
	}

	for _, tt := range tests {
		t.Run(tt.source, func(t *testing.T) {
			m := plannedMachine("files restoring "+tt.source+" debian/12", nil)
			m.Node.Name = "w1"

			id, err := m.Inspect(t.Context())

			require.NoError(t, err)
			require.Equal(t, tt.want, id.Mark.Source)
		})
	}
}

func FuzzIdentityIsHarmless(f *testing.F) {
	seeds := []string{
		"xname",
		"uuid",
		"boot",
		"installed",
		"root",
		"born",
		"order",
		"cloud-init",
		"wiped",
		"ceph",
		"etcd",
		"hostname",
		"image-path",
		"image-version",
		"cmdline",
		"files",
		"files restored",
		"files restored none",
	}

	for _, tag := range seeds {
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
