package ncn

import (
	"context"
	"fmt"
	"path"
	"slices"

	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
)

// This file plans the rescue copy, which keeps the files that are neither restored nor a loss
// (invariant I24).

// RescueSuffix turns a node's name into the name under which the backup store lists its rescue
// copies, such as "worker1.rescue". Pass that name to [Site.FindBackup] or [backup.List], and
// unpack a copy with [backup.Extract].
//
// Before a reachable node is erased, a rescue copy stores /etc and every file that no package
// owns, except caches, runtime state, credentials that a join regenerates, and whatever is backed
// up, kept, accepted as a [Loss] or in [Site].DisposablePaths. The copy is never restored or
// removed automatically.
const RescueSuffix = files.RescueSuffix

// takesRescueCopy reports whether a plan with these facts stores a rescue copy. A wiped node
// already has its copy, and commands may hang there.
func (s *Site) takesRescueCopy(op Op, f planFacts) bool {
	erases := f.installsSystem(op) && f.Backup != "" && !f.Finishes && !f.UpToDate
	isOff := unsaved.Scope{Disposable: s.DisposablePaths}.SkipsEverything()
	return erases && f.wasReachable() && !f.State.isWiped() && !isOff
}

// measureRescueCopy returns the plan for the rescue copy, or nil if there is none.
func (e evidence) measureRescueCopy(ctx context.Context) (*unsaved.Rescue, error) {
	f := e.facts
	if !e.site.takesRescueCopy(e.spec.Op, f) {
		return nil, nil
	}

	accepted := slices.DeleteFunc(e.spec.consent().acceptedSubjects(lossData), func(name string) bool {
		return !path.IsAbs(name)
	})
	skipped := slices.Concat(f.Record.Paths, accepted)
	if f.Unsaved != nil { // the run does not start unless these are accepted
		for _, l := range f.Unsaved.Locations {
			skipped = append(skipped, l.Path)
		}
	}
	scope := unsaved.Scope{Covered: e.listCoveredPaths(skipped, e.volumes), Disposable: e.site.DisposablePaths}

	listing, err := unsaved.ListRescueFiles(ctx, e.machine, scope)
	if err != nil {
		return nil, err
	}
	return &unsaved.Rescue{Scope: scope, TooLarge: listing.ListTooLarge(), Gap: listing.Gap}, nil
}

// findUncopiedFiles returns the files that the rescue copy cannot hold.
func findUncopiedFiles(e evidence) (all []finding) {
	rescue := e.facts.Rescue
	if rescue == nil {
		return nil
	}

	for _, l := range rescue.TooLarge {
		all = append(all, finding{
			subject: l.Path,
			description: fmt.Sprintf("%s is erased, and is too large for the rescue copy (%s in %d entries)",
				l.Path, disk.FormatSize(l.Bytes), l.Files),
			remedy: "back up or move its large parts, declare them disposable, or accept the loss",
		})
	}
	if rescue.Gap != "" {
		all = append(all, finding{
			subject:     unknownData,
			description: "the rescue copy may miss files: " + rescue.Gap,
			remedy:      "fix that, declare the path disposable, or accept the loss",
		})
	}
	return all
}
