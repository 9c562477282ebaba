package yamlnodes

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/internal/reload"
)

// Config configures the directory and its limits. Only Dir is required.
type Config struct {
	Dir           string
	MaxFileBytes  int64        // size of one file. Default: 4 MiB
	MaxTotalBytes int64        // total size of all files. Default: 64 MiB
	OnError       func(error)  // called when Run fails to load the files; repeated errors are reported once
	Log           *slog.Logger // logs the same errors; nil means discard
}

// Nodes is a [bootsrv.Nodes] backed by YAML files. Until the first successful load, all lookups
// return Unavailable. Nodes is safe for concurrent use.
type Nodes struct {
	cfg   Config
	index bootsrv.Index

	loading      sync.Mutex  // one load at a time; guards the fields below
	loaded       []fileStamp // the files of the last load, also of a failed one
	seen         []fileStamp // the files at the last check
	failure      error       // why the last load failed, or nil
	lastReported string      // the last reported error, until a load succeeds
}

var _ bootsrv.Nodes = (*Nodes)(nil)

// New returns an empty Nodes, and does no I/O; the first load reports a bad Config as Invalid.
func New(cfg Config) *Nodes {
	cfg.MaxFileBytes = cmp.Or(cfg.MaxFileBytes, 4<<20)
	cfg.MaxTotalBytes = cmp.Or(cfg.MaxTotalBytes, 64<<20)
	return &Nodes{cfg: cfg}
}

// Find returns the node with that key; see [bootsrv.Nodes].
func (n *Nodes) Find(ctx context.Context, kind bootsrv.KeyKind, key string) (*bootsrv.Node, error) {
	return n.index.Find(ctx, kind, key)
}

// All calls yield for each node, sorted by name; see [bootsrv.Nodes].
func (n *Nodes) All(ctx context.Context, yield func(*bootsrv.Node) bool) error {
	return n.index.All(ctx, yield)
}

// Load reads the directory. If Load fails, the old nodes stay in use. Errors: NotFound for a
// missing directory, Denied without permission to read, Invalid for a bad file, Precondition if
// there are no nodes (the directory may not be mounted), Unavailable if files change while they are
// read.
func (n *Nodes) Load(ctx context.Context) error {
	n.loading.Lock()
	defer n.loading.Unlock()
	return lifecycle.Wrap(n.loadLocked(ctx), "")
}

// loadLocked is Load for callers that hold n.loading.
func (n *Nodes) loadLocked(ctx context.Context) error {
	var files []fileStamp
	files, n.failure = n.readFilesIntoIndex(ctx)
	n.loaded, n.seen = files, files
	return n.failure
}

func (n *Nodes) readFilesIntoIndex(ctx context.Context) ([]fileStamp, error) {
	dir, err := openDir(n.cfg)
	if err != nil {
		return nil, err
	}
	defer dir.close()

	before, err := dir.statYAMLFiles()
	if err != nil {
		return nil, err
	}
	nodes, err := dir.readNodes(ctx, before)
	if err != nil {
		return before, err
	}

	after, err := dir.statYAMLFiles()
	if err != nil {
		return before, err
	}
	if !slices.EqualFunc(before, after, fileStamp.isUnchanged) {
		return before, lifecycle.Unavailable.Errorf("the files in %s changed while they were read: retry later",
			n.cfg.Dir)
	}

	return before, n.index.Replace(nodes)
}

// Run loads the files, unless Load has already done so, and reloads them whenever they change. It
// returns nil when ctx ends. every is the polling interval. Run compares names, inodes, sizes and
// times. Changed files are loaded when two polls in a row find the same state, so that Run does not
// load incomplete files. Run returns Invalid if every is not positive.
func (n *Nodes) Run(ctx context.Context, every time.Duration) error {
	return lifecycle.Wrap(reload.Periodically(ctx, every, n.pollOnce, n.reportErrorUnlessRepeated), "")
}

// pollOnce loads changed files when they have settled.
func (n *Nodes) pollOnce(ctx context.Context) error {
	n.loading.Lock()
	defer n.loading.Unlock()

	if err := n.reloadIfChanged(ctx); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if n.failure == nil {
		n.lastReported = ""
	}
	return nil
}

// reloadIfChanged loads the files again after a change, or after a temporary error. Unchanged files
// with an error in their content are not loaded again.
func (n *Nodes) reloadIfChanged(ctx context.Context) error {
	if n.loaded == nil {
		return n.loadLocked(ctx)
	}

	stamps, err := n.statYAMLFiles()
	if err != nil {
		return err
	}
	settled := slices.EqualFunc(stamps, n.seen, fileStamp.isUnchanged)
	n.seen = stamps
	if !settled {
		return nil
	}

	isUnchanged := slices.EqualFunc(stamps, n.loaded, fileStamp.isUnchanged)
	if isUnchanged && !isRetryable(n.failure) {
		return nil
	}
	return n.loadLocked(ctx)
}

// isRetryable reports whether a failed load may succeed without a change of the files.
func isRetryable(failure error) bool {
	switch lifecycle.KindOf(failure) {
	case "", lifecycle.Invalid, lifecycle.Precondition:
		return false
	}
	return true
}

func (n *Nodes) statYAMLFiles() ([]fileStamp, error) {
	dir, err := openDir(n.cfg)
	if err != nil {
		return nil, err
	}
	defer dir.close()
	return dir.statYAMLFiles()
}

// reportErrorUnlessRepeated reports and logs an error, unless the last one was the same.
func (n *Nodes) reportErrorUnlessRepeated(err error) {
	n.loading.Lock()
	known := n.lastReported == err.Error()
	n.lastReported = err.Error()
	n.loading.Unlock()
	if known {
		return
	}

	if n.cfg.OnError != nil {
		n.cfg.OnError(err)
	}
	if n.cfg.Log != nil {
		n.cfg.Log.Warn("loading nodes failed; the previous list stays in use", "dir", n.cfg.Dir, "error", err)
	}
}
