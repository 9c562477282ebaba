package csm

import (
	"bufio"
	"bytes"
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

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/rpmfile"
)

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
					"the node, such as a configuration run or zypper",
				i.rpm.NEVRA, maxRPMTries, rpmRetryInterval, reason)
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
