package maintenance_test

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// A controller with its own folder takes a session over, while the first host is drained.
func TestDownloadsAfterATakeover(t *testing.T) {
	for name, tt := range map[string]struct {
		later string // the content of the URL at the takeover
		state lifecycle.State
		read  []string
	}{
		"the same content": {"7.2", lifecycle.StateDone, []string{"7.2", "7.2", "7.2"}},
		"other content":    {"7.3", lifecycle.StateFailed, nil},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, fakes.Layout{Workers: 3}, func(ctx context.Context, t *testing.T, s *testCluster) {
				var read []string
				flash := maintenance.Plugin{Steps: func(task maintenance.Task) ([]lifecycle.Step, error) {
					return []lifecycle.Step{{ID: "flash", Effect: lifecycle.Idempotent,
						Do: func(context.Context) error {
							content, err := os.ReadFile(filepath.Join(task.DownloadDir, "firmware"))
							read = append(read, string(content))
							return err
						}}}, nil
				}}
				newController := func(content string) *job.Service {
					return job.New(s.Journal(), maintenance.Kind(maintenance.Config{
						Site: s.Site(), Plugins: map[string]maintenance.Plugin{"flash": flash},
						Source: fixedSource(content), DownloadDir: t.TempDir(),
					}))
				}
				session := mustParseSession(t, twoHosts)
				session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.ActionHost}}
				session.Download = []string{"https://example.org/firmware"}
				first := newController("7.2")
				preview, err := first.DryRun(ctx, session)
				require.NoError(t, errors.Join(err, preview.Err()))
				id, err := first.Submit(ctx, session)
				require.NoError(t, err)
				alive, die := context.WithCancel(ctx)
				defer die()
				err = first.With(lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Step == "drain" {
						die()
					}
				})).Drive(alive, id)
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))

				err = newController(tt.later).Drive(ctx, id)
				require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, tt.read, read)
			})
		})
	}
}

// runnerFunc lets a test act around the commands of a controller.
type runnerFunc func(context.Context, lifecycle.Node, lifecycle.Command) (lifecycle.Result, error)

func (f runnerFunc) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	return f(ctx, node, cmd)
}

// A controller is paused before or after any read of the host, and wakes up when another one has
// ended the run.
func TestPausedControllerRunsNoScript(t *testing.T) {
	const pauses = 4 // around the two reads before the script
	for pause := range pauses {
		for action, wantRuns := range map[string]int{"continue": 1, lifecycle.ActionCancel: 0} {
			t.Run(fmt.Sprint(action, " in pause ", pause), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, runs := fakes.NewCluster(t, fakes.Layout{Workers: 1}), 0
					w.HandleCommand("maintenance.firmware",
						func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
							runs++
							return nil
						})
					site, first := w.Site(), w.Journal().Controller("first")
					plan, planner := planFromPlugin(t, maintenance.Command("flash", ""),
						maintenance.Task{Host: site.Host("ncn-w001")})
					nodes, passed := site.Exec, 0
					pass := func() {
						if passed++; passed != pause+1 {
							return
						}
						first.ExpireLeases()
						require.NoError(t, w.Journal().Signal(t.Context(), plan.ID, lifecycle.Request{Action: action}))
						err := lifecycle.Resume(t.Context(), plan.ID, planner, lifecycle.WithJournal(w.Journal()))
						require.NotEqual(t, lifecycle.StateOpen, lifecycle.StateOf(err))
						require.Equal(t, wantRuns, runs, "by the successor")
					}
					site.Exec = runnerFunc(
						func(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
							pass()
							defer pass()
							return nodes.Run(ctx, n, c)
						})
					err := lifecycle.Run(t.Context(), plan, lifecycle.WithJournal(first))
					require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
					require.Equal(t, wantRuns, runs)
				})
			})
		}
	}
}

// cutOffJournal cannot confirm a lease once it is cut off.
type cutOffJournal struct {
	lifecycle.Journal
	isCutOff atomic.Bool
}

func (j *cutOffJournal) CheckLease(ctx context.Context, lease lifecycle.Lease) error {
	if j.isCutOff.Load() {
		return errors.New("no answer")
	}
	return j.Journal.CheckLease(ctx, lease)
}

// A controller that lives on without its lease ends its program, because a successor runs it again.
func TestProgramEndsWithTheLease(t *testing.T) {
	for _, name := range []string{"expired", "cut off"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			alive := filepath.Join(t.TempDir(), "alive")
			require.NoError(t, syscall.Mkfifo(alive, 0o600))
			plan, _ := planFromPlugin(t, maintenance.Program("/bin/sh", "-c", `
				case $(cat) in *'"do":"check"'*) echo '{"done": false}'; exit;; esac
				sleep 300 >"$0"`, alive), maintenance.Task{Host: ncn.Host{Name: "ncn-w001"}})
			controller := journal.NewMemory().Controller("first")
			j, ended := &cutOffJournal{Journal: controller}, make(chan error, 1)
			go func() { ended <- lifecycle.Run(t.Context(), plan, lifecycle.WithJournal(j)) }()
			pipe, err := os.Open(alive) // waits for the program
			require.NoError(t, err)
			defer pipe.Close()
			if name == "expired" {
				controller.ExpireLeases()
			} else {
				j.isCutOff.Store(true)
			}
			require.NoError(t, pipe.SetReadDeadline(time.Now().Add(2*time.Minute)))
			_, err = io.ReadAll(pipe)
			require.NoError(t, err, "the program still runs")
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(<-ended))
		})
	}
}
