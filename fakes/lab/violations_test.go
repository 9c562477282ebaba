package lab_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// An armed node is a violation unless a run in the lab's journal is responsible for it.
func TestViolationsUseTheJournal(t *testing.T) {
	const target = "ncn-w001"
	l, s := startLab(t, lab.Config{Workers: 2, Speed: 1000})
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{target}, Role: ncn.Worker}
	id, err := s.Jobs().Submit(t.Context(), spec)
	require.NoError(t, err)

	// Interrupt the rebuild as soon as it has armed the node.
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	err = s.Jobs(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == "arm" {
			interrupt()
		}
	})).Execute(ctx, id)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	require.True(t, fetchNode(t, s, target).Armed)
	require.Empty(t, fetchViolations(t, s))

	// Canceling the job disarms the node.
	require.NoError(t, s.Jobs().Cancel(t.Context(), id, "a test"))
	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(s.Jobs().Execute(t.Context(), id)))
	require.False(t, fetchNode(t, s, target).Armed)
	require.Empty(t, fetchViolations(t, s))

	// Arm another node outside of any run.
	other, err := s.NCN.Inventory.Node(t.Context(), "ncn-w002")
	require.NoError(t, err)
	require.NoError(t, bss.ArmDiskWipe(t.Context(), s.CSM.BSS, other.XName))
	require.True(t, fetchNode(t, s, other.Name).Armed)
	want := fakes.Violation{
		Invariant: "I7", Detail: "ncn-w002 is armed, and no run is responsible for it",
	}
	require.Equal(t, []fakes.Violation{want}, l.Violations())
	require.Equal(t, []string{want.Invariant + ": " + want.Detail}, fetchViolations(t, s))
}

// The lab notices that another program erases a node without a backup.
func TestErasingWithoutBackupIsViolation(t *testing.T) {
	const target = "ncn-w001"
	_, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	definition := ncn.Definition(s.NCN)
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{target}, Role: ncn.Worker}
	resolved, err := definition.Resolve(t.Context(), &spec)
	require.NoError(t, err)
	r, err := definition.Rollout("", spec, resolved)
	require.NoError(t, err)
	plan, err := r.Plan(t.Context(), target)
	require.NoError(t, err)
	plan.ID = "other-program"
	storePlan(t, s.Journal, plan) // the checks compare a wipe with the plan of its run

	var facts struct {
		Node                    lifecycle.Node
		UUID, Boot              string
		WipeTargets             []ncn.Disk
		Umounts, Groups, Arrays []string
	}
	require.NoError(t, json.Unmarshal(plan.Facts, &facts))

	run := func(name string, stdin string, args ...string) string {
		cmd := lifecycle.Command{Name: name, Script: ncn.Scripts()[name], Args: args, Stdin: strings.NewReader(stdin)}
		out, err := s.NCN.Exec.Run(t.Context(), facts.Node, cmd)
		require.NoError(t, err)
		return string(out.Stdout)
	}
	digest := sha256.Sum256([]byte(run("ncn.disks", "")))
	identity := s.NCN.Platform.IdentityFile
	lines := []string{
		"xname " + facts.Node.XName, "identity " + identity, "uuid " + facts.UUID, "boot " + facts.Boot,
		"service kubelet.service", "service containerd.service",
	}
	for _, at := range facts.Umounts {
		lines = append(lines, "umount "+at)
	}
	for _, group := range facts.Groups {
		lines = append(lines, "group "+group)
	}
	for _, array := range facts.Arrays {
		lines = append(lines, "array "+array)
	}
	for _, disk := range facts.WipeTargets {
		lines = append(lines, "disk "+disk.Name)
	}
	lines = append(lines, "digest "+hex.EncodeToString(digest[:])) // the last line, as ncn.Wipe writes it

	require.Equal(t, "started\n", run("ncn.wipe-start", strings.Join(lines, "\n")+"\n", plan.ID, "1"))
	require.Eventually(t, func() bool {
		return strings.Contains(run("ncn.wipe-status", "", plan.ID, identity), "\ndone\n")
	}, time.Minute, 10*time.Millisecond)

	found := fetchViolations(t, s)
	require.Len(t, found, 4, "also I21, I15 and I16")
	require.Contains(t, found[3], "I4: erasing began on ncn-w001 without a backup")
}

// storePlan opens the plan's run in the journal, and runs no step.
func storePlan(t *testing.T, store journal.Journal, plan *lifecycle.Plan) {
	stored := &journal.PlanRecord{Kind: plan.Kind, Target: plan.Target, Args: plan.Args, Facts: plan.Facts}
	for _, step := range plan.Steps {
		stored.Steps = append(stored.Steps, journal.StepRecord{ID: step.ID, Summary: step.Summary, Effect: step.Effect})
	}
	lease, err := store.Acquire(t.Context(), plan.Target, plan.ID, "test")
	require.NoError(t, err)
	record := journal.Record{Type: journal.RecordPlan, Time: time.Now(), Plan: stored}
	require.NoError(t, store.Append(t.Context(), lease, record))
	require.NoError(t, store.Release(t.Context(), lease))
}

// A damaged journal is itself a violation, because it could hide others.
func TestViolationsWithDamagedJournal(t *testing.T) {
	l, s := startLab(t, lab.Config{Workers: 1, Speed: 1000})
	require.Empty(t, l.Violations())
	runs := filepath.Join(s.File.Journal, "runs")
	require.NoError(t, os.MkdirAll(runs, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(runs, "r1.jsonl"), []byte("no record\nno record\n"), 0o600))

	found := l.Violations()

	require.Len(t, found, 1)
	require.Equal(t, "I14", found[0].Invariant)
	require.Contains(t, found[0].Detail, "r1.jsonl")
}
