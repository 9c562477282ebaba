package maintenance_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
)

// A controller with its own folder takes a session over, while the first host is drained.
func TestDownloadsAfterATakeover(t *testing.T) {
	for name, tt := range map[string]struct {
		later string // the content of the URL at the takeover
		state lifecycle.State
		read  []string
	}{
		"the same content": {"7.2", lifecycle.Done, []string{"7.2", "7.2", "7.2"}},
		"other content":    {"7.3", lifecycle.Failed, nil},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, fakes.Layout{Workers: 3}, func(ctx context.Context, t *testing.T, s *shop) {
				var read []string
				flash := maintenance.Plugin{Steps: func(task maintenance.Task) ([]lifecycle.Step, error) {
					return []lifecycle.Step{{ID: "flash", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
						content, err := os.ReadFile(filepath.Join(task.Folder, "firmware"))
						read = append(read, string(content))
						return err
					}}}, nil
				}}
				newController := func(content string) *job.Service {
					return job.New(s.Journal(), maintenance.Kind(maintenance.Config{
						Site: s.Site(), Plugins: map[string]maintenance.Plugin{"flash": flash}, Source: packed(content), Folder: t.TempDir(),
					}))
				}
				session := parse(t, twoHosts)
				session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.Host}}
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
				require.Equal(t, lifecycle.Open, lifecycle.StateOf(err))

				err = newController(tt.later).Drive(ctx, id)
				require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, tt.read, read)
			})
		})
	}
}
