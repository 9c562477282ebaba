package ncn

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/rpmfile"
)

// DocsFile is the documentation package at planning. The journal keeps it as JSON.
type DocsFile struct {
	Name   string `json:"name"`   // "docs-csm"
	NEVRA  string `json:"nevra"`  // "docs-csm-1.5.12-1.noarch"
	SHA256 string `json:"sha256"` // of the file, in hexadecimal digits
}

// PostRebuild finishes the rebuild of a node of any role: it installs the documentation package of [DocsPackage], if any, and
// disarms the node (metal.no-wipe=1). Work that is done is not repeated.
//
// A storage node is also added to Ceph again, and its daemons are deployed. The node gets haproxy and
// keepalived, which serve the S3 address, and joins Spire. The first three get a master's admin.conf.
//
// rpm is retried 12 times, 5 s apart, because the configuration service may hold its lock.
//
// Errors: Invalid (no such file, or no rpm package), NotFound, Precondition (the file has changed since planning), Conflict
// (another program keeps overwriting metal.no-wipe), Unavailable, and Timeout when rpm failed every time.
func PostRebuild(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PostRebuild", OpPostRebuild, opts)
}

const (
	docsTries   = 13
	docsPause   = 5 * time.Second
	docsTimeout = 30 * time.Minute
	docsMost    = 1 << 30 // bytes
)

// docsSteps returns the step that installs the package, if one is named.
func (w *work) docsSteps() []lifecycle.Step {
	docs := w.facts.Docs
	if docs == nil {
		return nil
	}
	return []lifecycle.Step{{
		ID: "docs", Effect: lifecycle.Idempotent, Timeout: docsTimeout,
		Summary: "install " + docs.NEVRA + " on " + w.facts.Node.Name,
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && w.needs.has(newBackup) { // the rebuild takes it away
				return false, nil
			}
			return w.hasDocs(ctx)
		},
		Before: func(context.Context) error {
			now, err := readDocs(w.args.Docs)
			if err == nil && *now != *docs {
				err = lifecycle.Errorf(lifecycle.Precondition, "ncn.PostRebuild", w.facts.Node.Name,
					"%s was replaced after the plan was made, and is now %s: make a new plan, or put %s back", w.args.Docs, now.NEVRA, docs.NEVRA)
			}
			return err
		},
		Do: w.installDocs,
	}}
}

func (w *work) hasDocs(ctx context.Context) (bool, error) {
	out, err := w.site.Exec.Run(ctx, w.facts.Node, command("ncn.docs-look", w.facts.Docs.Name, w.facts.Docs.NEVRA))
	return err == nil && strings.TrimSpace(string(out.Stdout)) == "installed", explainExec(err, w.facts.Node.Name)
}

// installDocs retries after every failure of rpm, because a held lock has no exit status of its own. After a lost answer,
// installDocs first checks whether the package is installed.
func (w *work) installDocs(ctx context.Context) error {
	node := w.facts.Node.Name
	for try := 1; ; try++ {
		why, err := w.tryDocs(ctx)
		if kind := lifecycle.KindOf(err); (kind == lifecycle.Unknown || kind == lifecycle.Unavailable) && ctx.Err() == nil {
			why = err.Error()
			if installed, err := w.hasDocs(ctx); err == nil && installed {
				return nil
			}
		} else if err != nil || why == "" {
			return err
		}
		lifecycle.Notify(ctx, fmt.Sprintf("rpm to install %s on %s, try %d of %d", w.facts.Docs.NEVRA, node, try, docsTries), why)
		if try == docsTries {
			return lifecycle.Errorf(lifecycle.Timeout, "ncn.PostRebuild", node,
				"rpm did not install %s, %d times %v apart: %s; find the program that holds rpm's lock on the node, such as a configuration run or zypper", w.facts.Docs.NEVRA, docsTries, docsPause, why)
		}
		if err := pause(ctx, min(docsPause, or(w.site.Poll, docsPause))); err != nil {
			return err
		}
	}
}

// tryDocs sends the package once. why is the reason if the package was not installed.
func (w *work) tryDocs(ctx context.Context) (why string, err error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return "", err
	}
	f, err := os.Open(w.args.Docs)
	if err != nil {
		return "", lifecycle.Errorf(lifecycle.Invalid, "ncn.PostRebuild", w.facts.Node.Name, "the documentation package: %w", err)
	}
	defer func() { _ = f.Close() }()
	cmd := command("ncn.docs", w.facts.Docs.Name, w.facts.Docs.NEVRA, w.facts.Docs.SHA256)
	cmd.Stdin = &fencedReader{ctx: ctx, r: f}
	out, err := w.site.Exec.Run(ctx, w.facts.Node, cmd)
	var exit *lifecycle.ExitError
	switch {
	case errors.As(err, &exit):
		return lastLine(exit), nil
	case err != nil:
		return "", explainExec(err, w.facts.Node.Name)
	case strings.TrimSpace(string(out.Stdout)) != "installed":
		return "", lifecycle.Errorf(lifecycle.Unknown, "ncn.PostRebuild", w.facts.Node.Name, "the node answered %.100q", out.Stdout)
	}
	return "", nil
}

func lastLine(exit *lifecycle.ExitError) string {
	lines := strings.Split(strings.TrimSpace(exit.Stderr), "\n")
	if last := oneLine(lines[len(lines)-1], maxMessage); last != "" {
		return last
	}
	return fmt.Sprintf("exit status %d", exit.Status)
}

// gatherDocs reads the name and hash of the package to install.
func (w *work) gatherDocs() error {
	if w.args.Docs == "" || !w.needs.has(factDocs) {
		return nil
	}
	err := need("ncn.Site", "", transport{"Exec", w.site.Exec})
	if err == nil {
		w.facts.Docs, err = readDocs(w.args.Docs)
	}
	return err
}

func readDocs(path string) (*DocsFile, error) {
	fail := func(err error) (*DocsFile, error) {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.DocsPackage", "", "the documentation package: %w; name an rpm package of this machine", err)
	}
	info, err := os.Stat(path) // check the type first, because opening a pipe would wait for its writer
	switch {
	case err != nil:
		return fail(err)
	case !info.Mode().IsRegular() || info.Size() > docsMost:
		return fail(fmt.Errorf("%s is no file of at most 1 GiB", path))
	}
	f, err := os.Open(path)
	if err != nil {
		return fail(err)
	}
	defer func() { _ = f.Close() }()
	sum := sha256.New()
	p, err := rpmfile.Read(bufio.NewReader(io.TeeReader(f, sum)))
	if err != nil {
		return fail(fmt.Errorf("%s: %w", path, err))
	}
	if _, err := io.Copy(sum, f); err != nil {
		return fail(err)
	}
	return &DocsFile{Name: p.Name, NEVRA: p.NEVRA(), SHA256: hex.EncodeToString(sum.Sum(nil))}, nil
}
