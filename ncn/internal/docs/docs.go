// Package docs installs the rpm package with a site's documentation on a node.
package docs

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
	"os"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/rpmfile"
	"github.com/ncnkit/lifecycle/ncn/internal/fence"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// File is the documentation package at planning. The journal keeps it as JSON.
type File struct {
	Name   string `json:"name"`   // "docs-csm"
	NEVRA  string `json:"nevra"`  // "docs-csm-1.5.12-1.noarch"
	SHA256 string `json:"sha256"` // of the file, in hexadecimal digits
}

const (
	maxTries      = 13
	retryInterval = 5 * time.Second
	maxSize       = 1 << 30 // bytes
)

// Installer installs a package.
type Installer struct {
	Machine machine.Machine
	Path    string // on this machine
	File    *File  // nil if there is no package
	// Reinstalls tells a dry run that the node loses its packages before this step.
	Reinstalls bool

	copied []byte // the package of another master, instead of Path

	// ReadSaved reads a file from the backup of a node that lacks its files. It may be nil.
	ReadSaved func(ctx context.Context, name string) ([]byte, error)
}

// InstallPackageSteps returns the step that installs the package, if one is named.
func (i Installer) InstallPackageSteps() []lifecycle.Step {
	docs := i.File
	if docs == nil {
		return nil
	}
	return []lifecycle.Step{{
		ID: "docs", Effect: lifecycle.Idempotent, Timeout: 30 * time.Minute,
		Summary: "install " + docs.NEVRA + " on " + i.Machine.Node.Name,
		Help:    "Find the program that holds rpm's lock on the node, then run the operation post-rebuild.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && i.Reinstalls {
				return false, nil
			}
			return i.isInstalled(ctx)
		},
		Precondition: func(context.Context) error {
			now, err := ReadRPMInfo(i.Path)
			if err == nil && *now != *docs {
				err = lifecycle.Precondition.Errorf(
					"%s was replaced after the plan was made, and is now %s: make a new plan, or put %s back", i.Path,
					now.NEVRA, docs.NEVRA)
			}
			return err
		},
		Do: i.installWithRetry,
	}}
}

func (i Installer) isInstalled(ctx context.Context) (bool, error) {
	out, err := i.Machine.Run(ctx, machine.ScriptCommand("ncn.docs-status", i.File.Name, i.File.NEVRA))
	return err == nil && strings.TrimSpace(string(out.Stdout)) == "installed", err
}

// installWithRetry retries after every failure of rpm, because a held lock has no exit status of
// its own. After a lost answer, install first checks whether the package is installed.
func (i Installer) installWithRetry(ctx context.Context) error {
	node := i.Machine.Node.Name
	for try := 1; ; try++ {
		why, err := i.tryInstall(ctx)
		if kind := lifecycle.KindOf(err); (kind == lifecycle.Unknown || kind == lifecycle.Unavailable) &&
			ctx.Err() == nil {
			why = err.Error()
			if installed, err := i.isInstalled(ctx); err == nil && installed {
				return nil
			}
		} else if err != nil || why == "" {
			return err
		}
		lifecycle.NotifyWaiting(ctx,
			fmt.Sprintf("rpm to install %s on %s, try %d of %d", i.File.NEVRA, node, try, maxTries), why)
		if try == maxTries {
			return lifecycle.Timeout.Errorf(
				"rpm did not install %s, %d times %v apart: %s; find the program that holds rpm's lock on the node, "+
					"such as a configuration run or zypper", i.File.NEVRA, maxTries, retryInterval, why)
		}
		if err := step.Sleep(ctx, min(retryInterval, cmp.Or(i.Machine.SitePollInterval, retryInterval))); err != nil {
			return err
		}
	}
}

// tryInstall sends the package once. why is the reason if the package was not installed.
func (i Installer) tryInstall(ctx context.Context) (why string, err error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return "", err
	}
	f := io.NopCloser(bytes.NewReader(i.copied))
	if i.copied == nil {
		if f, err = os.Open(i.Path); err != nil {
			return "", lifecycle.Invalid.Errorf("the documentation package: %w", err)
		}
	}
	defer func() { _ = f.Close() }()
	cmd := machine.ScriptCommand("ncn.docs", i.File.Name, i.File.NEVRA, i.File.SHA256)
	cmd.Stdin = fence.ReaderWithLeaseCheck(ctx, f)
	out, err := i.Machine.Run(ctx, cmd)
	var exit *lifecycle.ExitError
	switch {
	case errors.As(err, &exit):
		return lastStderrLine(exit), nil
	case err != nil:
		return "", err
	case strings.TrimSpace(string(out.Stdout)) != "installed":
		return "", lifecycle.Unknown.Errorf("the node answered %.100q", out.Stdout)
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

// ReadRPMInfo returns the name and the hash of a package.
func ReadRPMInfo(path string) (*File, error) {
	fail := func(err error) (*File, error) {
		return nil, lifecycle.Invalid.Errorf("the documentation package: %w; name an rpm package of this machine", err)
	}
	info, err := os.Stat(path) // check the type first, because opening a pipe would wait for its writer
	switch {
	case err != nil:
		return fail(err)
	case !info.Mode().IsRegular() || info.Size() > maxSize:
		return fail(fmt.Errorf("%s is not a regular file of at most 1 GiB", path))
	}
	f, err := os.Open(path)
	if err != nil {
		return fail(err)
	}
	defer func() { _ = f.Close() }()
	file, err := parseAndHashRPM(f)
	if err != nil {
		return fail(fmt.Errorf("%s: %w", path, err))
	}
	return file, nil
}

func parseAndHashRPM(rpm io.Reader) (*File, error) {
	sum := sha256.New()
	p, err := rpmfile.Read(bufio.NewReader(io.TeeReader(rpm, sum)))
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(sum, rpm); err != nil {
		return nil, err
	}
	return &File{Name: p.Name, NEVRA: p.NEVRA(), SHA256: hex.EncodeToString(sum.Sum(nil))}, nil
}
