package maintenance_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// A controller with its own directory takes a session over, while the first host is drained.
func TestDownloadsAfterATakeover(t *testing.T) {
	tests := map[string]struct {
		later string // the content of the URL at the takeover
		state lifecycle.State
		read  []string
	}{
		"the same content": {later: "7.2", state: lifecycle.StateDone, read: []string{"7.2", "7.2", "7.2"}},
		"other content":    {later: "7.3", state: lifecycle.StateFailed},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				cluster := newTestCluster(t, fakes.Layout{Workers: 3})
				var read []string
				flash := newPlugin("flash", ncn.Drained, ncn.Func(func(_ context.Context, task ncn.Task) error {
					content, err := os.ReadFile(filepath.Join(task.Dir, "firmware"))
					read = append(read, string(content))
					return err
				}))
				newController := func(content string) *job.Service {
					return job.New(cluster.Journal(), maintenance.Kind(maintenance.Config{
						Site: siteWithPlugins(cluster, flash), Source: fixedSource(content), DownloadDir: t.TempDir(),
					}))
				}
				session := sessionForAllWorkers(t)
				session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.ActionHost}}
				session.Download = []string{"https://example.org/firmware"}

				first := newController("7.2")
				preview, err := first.Preview(ctx, session)
				require.NoError(t, errors.Join(err, preview.Err()))
				id, err := first.Submit(ctx, session)
				require.NoError(t, err)

				alive, die := context.WithCancel(ctx)
				defer die()
				err = first.With(lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Step == "drain" {
						die()
					}
				})).Execute(alive, id)
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))

				err = newController(tt.later).Execute(ctx, id)

				require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, tt.read, read)
			})
		})
	}
}

// cutOffJournal cannot confirm a lease once it is cut off.
type cutOffJournal struct {
	journal.Journal
	isCutOff atomic.Bool
}

func (j *cutOffJournal) CheckLease(ctx context.Context, lease journal.Lease) error {
	if j.isCutOff.Load() {
		return errors.New("no response")
	}
	return j.Journal.CheckLease(ctx, lease)
}

// A controller that lives on without its lease ends its program, because a successor runs it again.
func TestProgramEndsWithTheLease(t *testing.T) {
	tests := map[string]func(*journal.Process, *cutOffJournal){
		"expired": func(controller *journal.Process, _ *cutOffJournal) { controller.ExpireLeases() },
		"cut off": func(_ *journal.Process, j *cutOffJournal) { j.isCutOff.Store(true) },
	}

	for name, loseLease := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			alive := filepath.Join(t.TempDir(), "alive")
			require.NoError(t, syscall.Mkfifo(alive, 0o600))
			plan := planFromWork(maintenance.Program("/bin/sh", "-c", `
				case $(cat) in *'"do":"check"'*) echo '{"done": false}'; exit;; esac
				sleep 300 >"$0"`, alive), nil)

			controller := journal.NewMemory().Process("first")
			j := &cutOffJournal{Journal: controller}
			ended := make(chan error, 1)
			go func() { ended <- engine.Run(t.Context(), plan, engine.WithJournal(j)) }()
			pipe, err := os.Open(alive) // waits for the program
			require.NoError(t, err)
			defer pipe.Close()

			loseLease(controller, j)

			// The pipe closes when the program ends.
			require.NoError(t, pipe.SetReadDeadline(time.Now().Add(2*time.Minute)))
			_, err = io.ReadAll(pipe)
			require.NoError(t, err, "the program still runs")
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(<-ended))
		})
	}
}
