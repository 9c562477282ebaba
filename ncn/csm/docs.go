package csm

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/rpmfile"
	"github.com/ncnkit/lifecycle/ncn"
)

// docsPackagePath is the location of the docs-csm package on a master, relative to /.
const docsPackagePath = "root/docs-csm-latest.noarch.rpm"

const docsMissing = "no master has /" + docsPackagePath + ": put the package docs-csm there, or name it (docs)"

const (
	maxRPMTries      = 13
	rpmRetryInterval = 5 * time.Second
	maxRPMSize       = 1 << 30 // bytes
	docsTimeout      = 30 * time.Minute
)

// rpmInfo identifies a package. It is stored in the journal as JSON.
type rpmInfo struct {
	Name   string `json:"name"`   // "docs-csm"
	NEVRA  string `json:"nevra"`  // "docs-csm-1.5.12-1.noarch"
	SHA256 string `json:"sha256"` // of the file, in hexadecimal
}

// docsFacts records where a node's documentation package comes from.
type docsFacts struct {
	Named      *rpmInfo `json:"named,omitempty"`      // the package named in the spec
	FromMaster bool     `json:"fromMaster,omitempty"` // a master or the node's backup has the package
}

func planDocs(ctx context.Context, t ncn.Task) (f docsFacts, err error) {
	switch {
	case t.Spec.Docs != "":
		f.Named, err = readRPMInfo(t.Spec.Docs)
	case t.Node.Role == lifecycle.Master && t.Op.Rebuilds() && followsInstallation(t):
		f.FromMaster, _ = canCopyDocs(ctx, t) // checkDocsPackageAvailable reports a failure
	}
	return f, cmp.Or(err, ctx.Err())
}

// canCopyDocs reports whether the package is available on a master or in the node's backup.
func canCopyDocs(ctx context.Context, t ncn.Task) (bool, error) {
	source, err := machineOf(t).findMasterWith(ctx, featureDocsRPM)
	if source != nil {
		return true, nil
	}
	if _, readErr := t.ReadSavedFile(ctx, docsPackagePath); readErr == nil {
		return true, nil
	}
	return false, err
}

// checkDocsPackageAvailable blocks the rebuild of a master if the docs-csm scripts would be missing
// for a promotion or a post-upgrade step.
func (p *plugin) checkDocsPackageAvailable(ctx context.Context, t ncn.Task) error {
	if t.Spec.Docs != "" {
		_, err := readRPMInfo(t.Spec.Docs)
		return err
	}
	canCopy, queryErr := canCopyDocs(ctx, t)
	switch {
	case canCopy:
		return nil
	case t.Op == ncn.OpUpgrade:
		return cmp.Or(queryErr,
			lifecycle.Precondition.Errorf("rebuilt masters need the scripts of docs-csm, but %s", docsMissing))
	}

	first, err := p.readFirstMaster(ctx)
	if err != nil {
		return err
	}
	if first != t.Node.Name {
		return nil
	}

	peers, err := machineOf(t).listPeers(ctx, lifecycle.Master)
	for _, peer := range peers {
		if hasDocs, _ := peer.hasFeature(ctx, featureDocs); hasDocs {
			return nil
		}
	}
	return cmp.Or(err, ctx.Err(),
		lifecycle.Precondition.Errorf("the promotion of another master needs docs-csm, but %s", docsMissing))
}

// installDocs installs the package named in the spec, or else a copy from another master.
func installDocs(t ncn.Task, f docsFacts) []lifecycle.Step {
	m := machineOf(t)
	if f.FromMaster {
		return []lifecycle.Step{{
			Effect: lifecycle.Idempotent, Timeout: docsTimeout,
			Summary: "install docs-csm on " + m.Name + " from a master that has the package",
			Help:    "Run the operation post-rebuild with the package (docs).",
			Do:      func(ctx context.Context) error { return ensureDocsInstalled(ctx, t, m) },
		}}
	}
	if f.Named == nil {
		return nil
	}

	i := rpmInstaller{machine: m, rpm: *f.Named, path: t.Spec.Docs}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: docsTimeout, Summary: "install " + i.rpm.NEVRA + " on " + m.Name,
		Help: "Find the program that holds rpm's lock on the node, then run the operation post-rebuild.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && t.Outline.Erases {
				return false, nil
			}
			return i.isInstalled(ctx)
		},
		Precondition: func(context.Context) error {
			now, err := readRPMInfo(i.path)
			if err != nil {
				return err
			}
			if *now != i.rpm {
				return lifecycle.Precondition.Errorf(
					"%s was replaced after the plan was made and is now %s: make a new plan, or put %s back",
					filepath.Base(i.path), now.NEVRA, i.rpm.NEVRA)
			}
			return nil
		},
		Do: i.installWithRetry,
	}}
}

// ensureDocsInstalled installs docs-csm on a master that is missing it, as CSM does before a
// promotion and after a rebuild (docs-csm, ncn-upgrade-master-nodes.sh).
func ensureDocsInstalled(ctx context.Context, t ncn.Task, master machine) error {
	hasDocs, err := master.hasFeature(ctx, featureDocs)
	if err != nil {
		return err
	}
	if hasDocs {
		return nil
	}

	if t.Spec.Docs != "" {
		info, err := readRPMInfo(t.Spec.Docs)
		if err != nil {
			return err
		}
		return rpmInstaller{machine: master, rpm: *info, path: t.Spec.Docs}.installWithRetry(ctx)
	}
	data, from, err := fetchDocs(ctx, t, master)
	if err != nil {
		return err
	}
	info, err := parseAndHashRPM(bytes.NewReader(data))
	if err != nil {
		return lifecycle.Precondition.Errorf("the package docs-csm in /root of %s: %w; replace it", from, err)
	}
	return rpmInstaller{machine: master, rpm: *info, data: data}.installWithRetry(ctx)
}

// fetchDocs reads the package from a master, falling back to the backup of the task's node.
func fetchDocs(ctx context.Context, t ncn.Task, target machine) (data []byte, from string, err error) {
	source, err := target.findMasterWith(ctx, featureDocsRPM)
	if source == nil {
		if data, readErr := t.ReadSavedFile(ctx, docsPackagePath); !errors.Is(readErr, lifecycle.NotFound) {
			return data, "the backup", readErr
		}
		return nil, "", cmp.Or(err,
			lifecycle.Precondition.Errorf("%s does not have docs-csm, and %s", target.Name, docsMissing))
	}
	fetch := scripts.Command("csm.docs-fetch")
	fetch.ReadOnly = true
	rpm, err := output.Collect(ctx, source.run, fetch)
	return rpm.Stdout, source.Name, err
}

// rpmInstaller installs a package on a node.
type rpmInstaller struct {
	machine
	rpm  rpmInfo
	path string // on the controller
	data []byte // the package's content, used instead of path
}

func (i rpmInstaller) isInstalled(ctx context.Context) (bool, error) {
	response, err := i.query(ctx, scripts.Command("csm.docs-status", i.rpm.Name, i.rpm.NEVRA))
	return response == "installed", err
}

// installWithRetry retries after any rpm failure, because rpm has no distinct exit status for a
// held database lock. After a lost response, it first checks whether the package was installed.
func (i rpmInstaller) installWithRetry(ctx context.Context) error {
	node := i.Name
	for try := 1; ; try++ {
		reason, err := i.tryInstall(ctx)
		kind := lifecycle.KindOf(err)
		isConnectionLost := kind == lifecycle.Unknown || kind == lifecycle.Unavailable
		switch {
		case isConnectionLost && ctx.Err() == nil:
			reason = err.Error()
			if installed, err := i.isInstalled(ctx); err == nil && installed {
				return nil
			}
		case err != nil:
			return err
		case reason == "":
			return nil
		}

		lifecycle.NotifyWaiting(ctx,
			fmt.Sprintf("rpm to install %s on %s, try %d of %d", i.rpm.NEVRA, node, try, maxRPMTries), reason)
		if try == maxRPMTries {
			return lifecycle.Timeout.Errorf(
				"rpm did not install %s in %d attempts, %v apart: %s; find the program that holds rpm's lock on "+
					"the node, such as a configuration run or zypper", i.rpm.NEVRA, maxRPMTries, rpmRetryInterval, reason)
		}
		if err := clock.Sleep(ctx, min(rpmRetryInterval, pollInterval(i.site))); err != nil {
			return err
		}
	}
}

// tryInstall makes one attempt to install the package. If rpm fails, reason explains why.
func (i rpmInstaller) tryInstall(ctx context.Context) (reason string, err error) {
	f := io.NopCloser(bytes.NewReader(i.data))
	if i.data == nil {
		if f, err = os.Open(i.path); err != nil {
			return "", lifecycle.Invalid.Errorf("the documentation package: %w", withoutDir(err))
		}
	}
	defer func() { _ = f.Close() }()
	cmd := scripts.Command("csm.docs", i.rpm.Name, i.rpm.NEVRA, i.rpm.SHA256)
	cmd.Stdin = f
	out, err := i.run(ctx, cmd)
	var exit *lifecycle.ExitError
	switch {
	case errors.As(err, &exit):
		return lastStderrLine(exit), nil
	case err != nil:
		return "", err
	case strings.TrimSpace(string(out.Stdout)) != "installed":
		return "", lifecycle.Unknown.Errorf("the node returned %.100q", out.Stdout)
	}
	return "", nil
}

func lastStderrLine(exit *lifecycle.ExitError) string {
	lines := strings.Split(strings.TrimSpace(exit.Stderr), "\n")
	if last := printable.SanitizeLine(lines[len(lines)-1], 500); last != "" {
		return last
	}
	return fmt.Sprintf("exit status %d", exit.Status)
}

// readRPMInfo returns the name and the hash of a package.
func readRPMInfo(path string) (*rpmInfo, error) {
	fail := func(err error) (*rpmInfo, error) {
		return nil, lifecycle.Invalid.Errorf("the documentation package: %w; name an rpm package of this machine",
			withoutDir(err))
	}
	info, err := os.Stat(path) // check the type first, because opening a pipe would wait for its writer
	switch {
	case err != nil:
		return fail(err)
	case !info.Mode().IsRegular() || info.Size() > maxRPMSize:
		return fail(fmt.Errorf("%s is not a regular file of at most 1 GiB", filepath.Base(path)))
	}
	f, err := os.Open(path)
	if err != nil {
		return fail(err)
	}
	defer func() { _ = f.Close() }()
	file, err := parseAndHashRPM(f)
	if err != nil {
		return fail(fmt.Errorf("%s: %w", filepath.Base(path), withoutDir(err)))
	}
	return file, nil
}

// withoutDir strips the directory from the path in a file system error. The error is stored in the
// journal, whose readers should not learn the controller's directory layout.
func withoutDir(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: e.Op, Path: filepath.Base(e.Path), Err: e.Err}
	}
	return err
}

func parseAndHashRPM(rpm io.Reader) (*rpmInfo, error) {
	sum := sha256.New()
	p, err := rpmfile.Read(bufio.NewReader(io.TeeReader(rpm, sum)))
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(sum, rpm); err != nil {
		return nil, err
	}
	return &rpmInfo{Name: p.Name, NEVRA: p.NEVRA(), SHA256: hex.EncodeToString(sum.Sum(nil))}, nil
}
