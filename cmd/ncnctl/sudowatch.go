package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

// sudoPause is how long pam_faillock counts a failed authentication by default (fail_interval).
const sudoPause = 15 * time.Minute

// sudoWatch notices a failed authentication with sudo. A reloaded site does not remember it, and a
// timer's error need not have it, because other nodes may go on.
type sudoWatch struct{ hasRefused atomic.Bool }

func (w *sudoWatch) watch(s *sitefile.Site) {
	if s.NCN.Exec != nil {
		s.NCN.Exec = watchedRunner{Runner: s.NCN.Exec, watch: w}
	}
}

type watchedRunner struct {
	lifecycle.Runner
	watch *sudoWatch
}

func (r watchedRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := r.Runner.Run(ctx, node, cmd)
	if errors.Is(err, lifecycle.ErrSudoRefused) {
		r.watch.hasRefused.Store(true)
	}
	return out, err
}
