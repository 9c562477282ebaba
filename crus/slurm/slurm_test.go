package slurm_test

import (
	"cmp"
	"context"
	"io"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/slurm"
)

// cannedRunner simulates a scontrol that prints a fixed text, and exits with status 1 if the text
// is an error.
type cannedRunner struct {
	out, err      string
	version, jobs string // of scontrol --version, and of squeue
	config        string // of scontrol show config
	calls         [][]string
}

func (r *cannedRunner) Run(_ context.Context, _ lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	switch {
	case cmd.Args[0] == "--version":
		_, _ = io.WriteString(cmd.Stdout, cmp.Or(r.version, "slurm-wlm 22.05.8"))
		return lifecycle.Result{}, nil
	case cmd.Args[0] == "show":
		_, _ = io.WriteString(cmd.Stdout, r.config)
		return lifecycle.Result{}, nil
	case cmd.Name == "slurm.jobs":
		_, _ = io.WriteString(cmd.Stdout, r.jobs)
		return lifecycle.Result{}, nil
	}

	r.calls = append(r.calls, cmd.Args)
	_, _ = io.WriteString(cmd.Stdout, r.out)
	if r.err != "" {
		return lifecycle.Result{}, &lifecycle.Error{
			Kind: lifecycle.Internal, Err: &lifecycle.ExitError{Command: cmd.Name, Status: 1, Stderr: r.err},
		}
	}
	return lifecycle.Result{}, nil
}

// Lines of Slurm 22.05.8, shortened between the fields.
func TestNodes(t *testing.T) {
	const (
		head = "NodeName=n1 Arch=x86_64 OS=Linux 6.1 #1 SMP  RealMemory=1 "
		tail = " ThreadsPerCore=1 Partitions=batch  BootTime=2026-12-17T19:59:33 SlurmdStartTime=2026-12-17T20:03:39"
	)
	booted := time.Date(2026, 12, 17, 19, 59, 33, 0, time.UTC)
	tests := []struct {
		line string
		want crus.Node
	}{
		{head + "State=IDLE" + tail, crus.Node{State: "IDLE", Idle: true, Responding: true, Booted: booted}},
		{head + "State=MIXED+DRAIN" + tail +
			" Reason=a b State=IDLE [root@2026-12-17T20:10:45] Comment=hello State=DOWN [x@y]",
			crus.Node{
				State: "MIXED+DRAIN", Busy: true, ReasonTime: time.Date(2026, 12, 17, 20, 10, 45, 0, time.UTC),
				Responding: true, Drained: true, Reason: "a b State=IDLE", Booted: booted,
			}},
		{
			head + "State=IDLE+FAIL" + tail,
			crus.Node{State: "IDLE+FAIL", Idle: true, Responding: true, Drained: true, Booted: booted},
		},
		{
			head + "State=IDLE+COMPLETING+DRAIN" + tail,
			crus.Node{State: "IDLE+COMPLETING+DRAIN", Busy: true, Responding: true, Drained: true, Booted: booted},
		},
		{
			head + "State=DOWN+DRAIN+NOT_RESPONDING" + tail,
			crus.Node{State: "DOWN+DRAIN+NOT_RESPONDING", Down: true, Idle: true, Drained: true, Booted: booted},
		},
		{
			head + "State=DOWN+DRAIN" + tail,
			crus.Node{State: "DOWN+DRAIN", Idle: true, Down: true, Responding: true, Drained: true, Booted: booted},
		},
		{"NodeName=n1 State=DOWN+REBOOT_ISSUED", crus.Node{State: "DOWN+REBOOT_ISSUED", Down: true, Rebooting: true}},
		{
			"NodeName=n1 State=ALLOCATED+POWERING_UP",
			crus.Node{State: "ALLOCATED+POWERING_UP", Busy: true, PoweringUp: true},
		},
		{"NodeName=n1 State=IDLE+POWERED_DOWN", crus.Node{State: "IDLE+POWERED_DOWN", Idle: true, Asleep: true}},
		{"NodeName=n1 State=IDLE+POWERING_DOWN", crus.Node{State: "IDLE+POWERING_DOWN", Asleep: true}},
		{"NodeName=n1 State=MIXED+POWER_DOWN", crus.Node{State: "MIXED+POWER_DOWN", Busy: true, Responding: true}},
		{head + "State=UNKNOWN BootTime=None", crus.Node{State: "UNKNOWN"}},
	}
	for _, tt := range tests {
		t.Run(tt.want.State, func(t *testing.T) {
			tt.want.Name = "n1"
			runner := &cannedRunner{out: tt.line + "\n"}

			nodes, err := slurm.New(slurm.Config{Runner: runner}).NodeStates(t.Context(), []string{"n1"})

			require.NoError(t, err)
			require.Equal(t, []crus.Node{tt.want}, nodes, tt.line)
		})
	}
}

func TestIdleNodeWithAJob(t *testing.T) {
	runner := &cannedRunner{out: "NodeName=n1 State=IDLE\nNodeName=n3 State=IDLE\n", jobs: "n[0-2]/SUSPENDED/7\n"}

	nodes, err := slurm.New(slurm.Config{Runner: runner}).NodeStates(t.Context(), []string{"n1", "n3"})

	require.NoError(t, err)
	require.True(t, nodes[0].Busy)
	require.False(t, nodes[0].Idle)
	require.True(t, nodes[1].Idle)
}

func TestCompletingJobsAreNamed(t *testing.T) {
	runner := &cannedRunner{
		out:  "NodeName=n1 State=MIXED+COMPLETING\nNodeName=n2 State=IDLE+COMPLETING+DRAIN\n",
		jobs: "n1/RUNNING/40\nn[1-2]/COMPLETING/41\nn2/COMPLETING/42_7\n/COMPLETING/43\n",
	}

	nodes, err := slurm.New(slurm.Config{Runner: runner}).NodeStates(t.Context(), []string{"n1", "n2"})

	require.NoError(t, err)
	require.Equal(t, "41", nodes[0].CompletingJobs)
	require.Equal(t, "41,42_7", nodes[1].CompletingJobs)
}

func TestSettings(t *testing.T) {
	const defaults = "RebootProgram           = (null)\nResumeTimeout           = 60 sec\nReturnToService         = 0\n"
	const changed = "RebootProgram = /sbin/reboot\nResumeTimeout = INFINITE\nReturnToService = 2\n"
	tests := map[string]struct {
		config   string
		probe    string // the error of the permission probe
		want     crus.WLMSettings
		wantKind lifecycle.Kind
	}{
		"defaults": {
			config: defaults,
			probe:  "Invalid node name specified",
			want:   crus.WLMSettings{MayChangeNodes: true, RebootTimeout: time.Minute},
		},
		"unprivileged user": {
			config: changed,
			probe:  "Invalid user id",
			want:   crus.WLMSettings{CanReboot: true, ResumesBootedNodes: true},
		},
		"unknown error": {
			config:   defaults,
			probe:    "something else",
			want:     crus.WLMSettings{RebootTimeout: time.Minute},
			wantKind: lifecycle.Internal,
		},
		"empty configuration": {
			probe:    "Invalid node name specified",
			want:     crus.WLMSettings{},
			wantKind: lifecycle.Internal,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runner := &cannedRunner{config: tt.config, err: tt.probe}

			got, err := slurm.New(slurm.Config{Runner: runner}).Settings(t.Context())

			require.Equal(t, tt.wantKind, lifecycle.KindOf(err), tt.probe)
			require.Equal(t, tt.want, got, tt.probe)
		})
	}
}

func TestOldVersionsAreRefusedByName(t *testing.T) {
	wlm := slurm.New(slurm.Config{Runner: &cannedRunner{version: "slurm 21.08.8-2"}})

	_, err := wlm.NodeStates(t.Context(), []string{"n1"})

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "21.08.8")
}

func TestErrors(t *testing.T) {
	tests := map[string]struct{ read, write lifecycle.Kind }{
		"slurm_load_node error: Unable to contact slurm controller (connect failure)": {
			read:  lifecycle.Unavailable,
			write: lifecycle.Unavailable,
		},
		"slurm_update error: Socket timed out on send/recv operation": {
			read:  lifecycle.Unavailable,
			write: lifecycle.Unknown,
		},
		"slurm_load_partitions error: Unexpected missing socket error": {
			read:  lifecycle.Unavailable,
			write: lifecycle.Unknown,
		},
		"slurm_update error: Invalid user id": {read: lifecycle.Denied, write: lifecycle.Denied},
		"slurm_update error: Protocol authentication error": {
			read:  lifecycle.Unavailable,
			write: lifecycle.Unavailable,
		},
		"slurm_update error: Invalid node name specified": {read: lifecycle.NotFound, write: lifecycle.NotFound},
		"something else": {read: lifecycle.Internal, write: lifecycle.Internal},
	}
	for text, want := range tests {
		t.Run(text, func(t *testing.T) {
			wlm := slurm.New(slurm.Config{Runner: &cannedRunner{err: text}})

			_, readErr := wlm.NodeStates(t.Context(), []string{"n1"})
			writeErr := wlm.Drain(t.Context(), []string{"n1"}, "x")

			require.Equal(t, want.read, lifecycle.KindOf(readErr))
			require.Equal(t, want.write, lifecycle.KindOf(writeErr))
		})
	}
}

// scontrol expands some names to many nodes, so such names must be refused. The names of 10,000
// nodes do not fit into one argument.
func TestOnlyNamedNodes(t *testing.T) {
	runner := &cannedRunner{}
	wlm := slurm.New(slurm.Config{Runner: runner})

	for _, name := range []string{"ALL", "all", "n[1-9]", "n1,n2", "-o", "n 1"} {
		require.ErrorIs(t, wlm.Drain(t.Context(), []string{name}, "x"), lifecycle.Invalid, name)
	}
	require.NoError(t, wlm.Resume(t.Context(), nil))
	require.Empty(t, runner.calls)

	many := slices.Repeat([]string{"x1000c0s0b0n0"}, 10_000)
	require.NoError(t, wlm.Drain(t.Context(), many[:500], "x"))
	require.Len(t, runner.calls, 1, "one call for 500 nodes")

	require.NoError(t, wlm.Drain(t.Context(), many, "x"))
	require.Len(t, runner.calls, 3)
	require.Less(t, len(runner.calls[1][1]), 128<<10)
}

// The script runs on a real shell.
func TestLocal(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir+":/usr/bin:/bin")
	require.NoError(t, os.WriteFile(dir+"/scontrol", []byte(`#!/bin/sh
printf '%s|' "$TZ" "$@" >&2
exit 1
`), 0o755))

	err := slurm.New(slurm.Config{}).Drain(t.Context(), []string{"n1", "n2"}, `it's "$HOME"`)

	require.ErrorContains(t, err, `exit status 1: UTC|update|NodeName=n1,n2|State=DRAIN|Reason=it's "$HOME"|`)
}
