//go:build mutant

package journal_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/mutant"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// crashFS remembers the synced content of each file, and can simulate a power failure by going back
// to it.
type crashFS struct {
	journal.FS
	mu     sync.Mutex
	synced map[string]int64
}

type crashFile struct {
	journal.File
	fs   *crashFS
	name string
}

func (f *crashFS) Open(name string, flag int) (journal.File, error) {
	file, err := f.FS.Open(name, flag)
	return f.wrapFile(name, file), err
}

func (f *crashFS) OpenLocked(name string, flag int) (journal.File, error) {
	file, err := f.FS.OpenLocked(name, flag)
	return f.wrapFile(name, file), err
}

func (f *crashFS) wrapFile(name string, file journal.File) journal.File {
	if file == nil {
		return nil
	}
	return &crashFile{file, f, name}
}

func (c *crashFile) Sync() error {
	if err := c.File.Sync(); err != nil {
		return err
	}

	info, err := os.Stat(c.name)
	if err == nil && !info.IsDir() {
		c.fs.mu.Lock()
		c.fs.synced[c.name] = info.Size()
		c.fs.mu.Unlock()
	}
	return nil
}

// simulatePowerFailure removes everything that was not synced from the runs' files.
func (f *crashFS) simulatePowerFailure(t *testing.T, dir string) {
	files, err := filepath.Glob(filepath.Join(dir, "runs", "*.jsonl"))
	require.NoError(t, err)
	for _, name := range files {
		require.NoError(t, os.Truncate(name, f.synced[name]))
	}
}

// The intent of an effect survives a power failure right after the effect (I14).
func TestMutantFsyncSkipped(t *testing.T) {
	violatesInvariant := func(name string) (lost bool) {
		mutant.Set(name)
		defer mutant.Set("")

		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			disk := &crashFS{FS: journal.OSFS(), synced: map[string]int64{}}
			j := journal.NewDirOn(disk, dir)
			cluster := fakes.New(fakes.Layout{Workers: 1})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			cluster.OnCall(nil, func(c fakes.Call) error {
				if c.Name == "ncn.wipe-start" {
					cancel()
					return errors.New("power failure")
				}
				return nil
			})

			kind := ncn.Definition(cluster.Site())
			spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker}
			resolved, err := kind.Resolve(t.Context(), &spec)
			require.NoError(t, err)
			r, err := kind.Rollout("", spec, resolved)
			require.NoError(t, err)
			p, err := r.Plan(ctx, "ncn-w001")
			require.NoError(t, err)

			require.Error(t, engine.Run(ctx, p, engine.WithJournal(j)))
			j.Die()
			disk.simulatePowerFailure(t, dir)

			status, err := journal.ReadStatus(t.Context(), journal.NewDir(dir), p.ID)
			hasIntent := slices.ContainsFunc(status.Steps, func(s journal.StepStatus) bool {
				return s.ID == "wipe" && s.Begun
			})
			lost = err != nil || !hasIntent
		})
		return lost
	}

	require.False(t, violatesInvariant(""), "the intent of the wipe survives a power failure")
	require.True(t, violatesInvariant("fsync-skipped"), "the mutant survived I14")
}

// A last record with a wrong checksum is refused (I12).
func TestMutantTornTailAccepted(t *testing.T) {
	violatesInvariant := func(name string) bool {
		mutant.Set(name)
		defer mutant.Set("")

		dir := t.TempDir()
		var calls []string
		stop := make(chan struct{})
		step := func(id string) lifecycle.Step {
			return lifecycle.Step{ID: id, Effect: lifecycle.Idempotent, Do: func(context.Context) error {
				calls = append(calls, id)
				if id == "b" && len(calls) == 2 {
					close(stop)
				}
				return nil
			}}
		}
		plan := &lifecycle.Plan{
			ID: "run-1", Kind: "test", Target: "node", Steps: []lifecycle.Step{step("a"), step("b"), step("c")},
		}

		j := journal.NewDir(dir)
		err := engine.Run(t.Context(), plan, engine.WithJournal(j), lifecycle.WithStop(stop))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))

		// Corrupt the result of step b, so that step c appears to be done.
		file := filepath.Join(dir, "runs", "run-1.jsonl")
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		damaged := bytes.Replace(text, []byte(`"type":"result","step":"b"`), []byte(`"type":"result","step":"c"`), 1)
		require.NotEqual(t, text, damaged)
		require.NoError(t, os.WriteFile(file, damaged, 0o600))

		calls = []string{"resumed", "again"} // keeps step b from closing stop a second time
		err = engine.Resume(t.Context(), "run-1",
			func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
				return plan, nil
			}, engine.WithJournal(j))
		return err == nil && !slices.Contains(calls, "c")
	}

	require.False(t, violatesInvariant(""), "a damaged result is refused")
	require.True(t, violatesInvariant("torn-tail-accepted"), "the mutant survived I12")
}
