package main

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestEveryPausesAfterSudoHasRefused(t *testing.T) {
	tests := map[string]struct {
		refusing string // a prefix of the nodes' names
		runs     int    // after the first, in 15.5 minutes
	}{
		"all hosts": {"host", 1},
		"one host":  {"host2", 1},
		"no host":   {"none", 15},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onCluster(t, fakes.Layout{Standalone: 2, NoBMC: true}, func(o operator) {
				exec := o.site.Exec
				refuse := func(ctx context.Context, n lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
					if strings.HasPrefix(n.Name, tt.refusing) {
						return lifecycle.Result{}, lifecycle.Unauthenticated.Errorf("%w", lifecycle.ErrSudoRefused)
					}
					return exec.Run(ctx, n, cmd)
				}
				o.site.Exec = rig.ExecFunc(refuse)
				ctx, cancel := context.WithTimeout(o.t.Context(), 15*time.Minute+30*time.Second)
				defer cancel()
				missing := filepath.Join(o.t.TempDir(), "site.yaml") // so that each reload leaves a message
				args := []string{"--site", missing, "unattended", "reboot", "--all", "--every", "1m"}
				var out syncBuffer

				run(ctx, args, nil, &out, &out, noEnv, func(a *app) {
					a.site = &sitefile.Site{NCN: o.site, Journal: o.site.Journal}
				})

				text := strings.Join(strings.Fields(out.String()), " ")
				require.Equal(o.t, tt.runs, strings.Count(text, "does not exist"), text)
			})
		})
	}
}
