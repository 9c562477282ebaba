package bootsrv

import (
	"context"
	"fmt"
	"runtime"
	"sync"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
)

const maxWarmErrors = 100 // maximum number of listed errors

// Warm makes and caches the Ignition configs and ZTP scripts of all nodes. So errors are found
// before the nodes boot, and a boot storm finds everything in the cache. Call Warm at the start,
// and after changes of nodes or files. Warm uses all CPUs, and takes about a millisecond per
// config. Set Config.BaseURL if templates use .base, because Warm does not know the Host header of
// later requests. The template's .addr is the first address of the node.
//
// Errors: Invalid for a bad configuration; Precondition if nodes have no valid config or script,
// with the first hundred reasons; and those of Nodes.
func (s *Server) Warm(ctx context.Context) error {
	if s.err != nil {
		return lifecycle.Wrap(s.err, "")
	}
	if s.cfg.Nodes == nil {
		return nil
	}
	nodes := make(chan *Node)
	var w warmErrors
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for n := range nodes {
				w.recordError(n, s.precacheNodeConfigs(ctx, n))
			}
		})
	}
	var all []*Node // collected first, because All may hold a lock
	err := s.cfg.Nodes.All(ctx, func(n *Node) bool {
		all = append(all, n)
		return true
	})
	for _, n := range all {
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			break
		}
		nodes <- n
	}
	close(nodes)
	workers.Wait()
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	return w.combinedError()
}

// precacheNodeConfigs makes the Ignition config and ZTP script of one node.
func (s *Server) precacheNodeConfigs(ctx context.Context, n *Node) error {
	r := newSimulatedNodeRequest(ctx, n)
	var errs *multierror.Error
	if n.Attributes[AttrIgnition] != "" && s.cfg.Ignition != nil {
		_, _, err := s.buildIgnitionConfig(ctx, r, n)
		errs = multierror.Append(errs, err)
	}
	if script, err := ztpScriptName(n); err == nil && s.cfg.Content != nil {
		p, err := s.buildFileOrTemplateReply(ctx, r, script, n, nil)
		if err == nil && p.file != nil {
			err = p.file.Body.Close()
		}
		errs = multierror.Append(errs, err)
	}
	return errs.ErrorOrNil()
}

// warmErrors collects the errors of [Server.Warm], and is safe for concurrent use.
type warmErrors struct {
	mu     sync.Mutex
	n      int
	errors *multierror.Error
}

func (w *warmErrors) recordError(n *Node, err error) {
	if err == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.n++; w.n <= maxWarmErrors {
		w.errors = multierror.Append(w.errors, fmt.Errorf("%s: %s", n.Name, errorCauseText(err)))
	}
}

func (w *warmErrors) combinedError() error {
	if w.n == 0 {
		return nil
	}
	return lifecycle.Precondition.Errorf(
		"%d nodes would not get their boot files: correct their attributes and files: %w", w.n, w.errors)
}
