package files

import (
	"archive/tar"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/internal/tarfile"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
)

// A rescue copy holds the unpackaged files that a rebuild erases without asking: see package
// unsaved. It is stored as a partial backup of NODE.rescue rather than NODE, so that no plan
// restores it and no retention policy removes it.

// RescueSuffix turns a node's name into the name under which the store lists its rescue copies.
const RescueSuffix = ".rescue"

// UnknownFilesLoss is the loss that an operator accepts to set Backup.RescueMayHaveGaps.
const UnknownFilesLoss = "data:unknown"

// freshRescueKey is in a run's cache if the run has not been interrupted since it copied the files.
type freshRescueKey struct{}

// rescueCopy returns the client for the rescue copy that accompanies the new backup.
func (b Backup) rescueCopy() Backup {
	host := b.Info.Host + RescueSuffix
	return Backup{
		Machine: b.Machine, Store: b.Store, Options: b.Options, omitsKeys: b.Store.Sealer() == nil,
		Prefix: backup.Prefix(host, b.Info.Created, b.Info.Run),
		Info:   backup.Info{Host: host, XName: b.Info.XName, Run: b.Info.Run, Created: time.Now(), Partial: true},
	}
}

// createRescueCopy stores and verifies the rescue copy, if the plan takes one.
func (b Backup) createRescueCopy(ctx context.Context) error {
	if b.Rescue == nil {
		return nil
	}

	rescue := b.rescueCopy()
	omittedLogs := 0
	write := func(ctx context.Context, w io.Writer) (absent []string, err error) {
		listing, err := unsaved.ListRescueFiles(ctx, b.Machine, b.Rescue.Scope)
		if err != nil {
			return nil, err
		}
		if err := b.checkGapIsAccepted(listing.Gap); err != nil {
			return nil, err
		}

		if cache, inRun := ctx.Value(runenv.CacheKey{}).(*sync.Map); inRun {
			cache.Store(freshRescueKey{}, true)
		}

		var paths []string
		paths, omittedLogs = listing.Select()
		_, err = rescue.repackTar(ctx, tarfile.NewWriter(w), func(w io.Writer) (tarReport, error) {
			return tarReport{}, b.streamRescueTar(ctx, paths, w)
		})
		return nil, err
	}
	anyLink := backup.AllowLinks(func(backup.Entry) bool { return true })
	if err := rescue.Upload(ctx, write, anyLink, backup.AllowMissing()); err != nil {
		return fmt.Errorf("cannot store the rescue copy: %w", err)
	}

	if omittedLogs > 0 {
		lifecycle.SetStepWarning(ctx, fmt.Sprintf("the rescue copy omits the %d oldest logs", omittedLogs))
	}
	return rescue.Verify(ctx)
}

// streamRescueTar writes a tar archive of the entries at the absolute paths.
func (b Backup) streamRescueTar(ctx context.Context, paths []string, w io.Writer) error {
	if len(paths) == 0 {
		return tar.NewWriter(w).Close()
	}

	cmd := machine.ScriptCommand("ncn.rescue")
	cmd.Stdin = strings.NewReader("." + strings.Join(paths, "\n.") + "\n")
	cmd.Stdout = progressWriter{ctx, w}
	out, err := b.Machine.Run(ctx, cmd)
	if err != nil {
		return err
	}
	_, gap, _ := strings.Cut(string(out.Stderr), "unreadable ")
	return b.checkGapIsAccepted(printable.SanitizeLine(strings.TrimSpace(gap), 300))
}

// checkGapIsAccepted returns an error if the copy would miss files without consent. gap is the
// reason, or "".
func (b Backup) checkGapIsAccepted(gap string) error {
	if gap == "" || b.RescueMayHaveGaps {
		return nil
	}
	refusal := lifecycle.Precondition.Errorf(
		"some files cannot be copied (%s); fix that, or accept losing them (loss ID: %s)", gap, UnknownFilesLoss)
	return lifecycle.WrapOption(refusal, "Consent.Accept["+UnknownFilesLoss+"]")
}

// verifyRescueCopy reads the rescue copy back, if the plan takes one.
func (b Backup) verifyRescueCopy(ctx context.Context) error {
	if b.Rescue == nil {
		return nil
	}
	return b.rescueCopy().Verify(ctx)
}

// checkRescueCopyCurrent returns an error if somebody has edited a file since it was copied. That
// is likely only if the run was interrupted after the copy, possibly for days.
func (b Backup) checkRescueCopyCurrent(ctx context.Context) error {
	execution, _ := lifecycle.ExecutionFrom(ctx)
	if b.Rescue == nil || !execution.Resumed {
		return nil
	}
	if cache, inRun := ctx.Value(runenv.CacheKey{}).(*sync.Map); inRun {
		if _, isFresh := cache.Load(freshRescueKey{}); isFresh {
			return nil
		}
	}

	m, err := b.ReadBack(ctx, b.rescueCopy().Prefix)
	if err != nil {
		return err
	}
	period := time.Since(m.Created)
	listing, err := unsaved.ListRescueFiles(ctx, b.Machine, b.Rescue.Scope)
	if err != nil {
		return err
	}
	if name := listing.FindEdited(period); name != "" {
		return lifecycle.Precondition.Errorf("%s has changed since the rescue copy; continue the job for a new copy",
			printable.SanitizeLine(name, 200))
	}
	return b.checkGapIsAccepted(listing.Gap)
}
