package ncn

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
)

// newDownloadAhead returns the function that downloads a node's updates before its turn, or nil. A
// job with [Spec].If has none, because only planning can tell which nodes meet the condition.
func (b batch) newDownloadAhead() func(ctx context.Context, host string) {
	i := slices.IndexFunc(b.selection.Actions, func(a selected) bool { return a.BuiltIn })
	if i < 0 || b.spec.If != "" {
		return nil
	}

	patch := b.selection.Actions[i]
	return func(ctx context.Context, host string) {
		if patch.isWaivedBy(b.spec.waiversOf(host)) {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, defaultActionTimeout)
		defer cancel()
		if b.site.checkRunnerFitsPatch(ctx, host) != nil {
			return
		}

		// Errors are left to the node's run. It repeats the download, which is quick once the files
		// are there.
		node, err := b.site.findNode(ctx, host)
		table, tableErr := disruption.Read(ctx, b.site.lockStore())
		if cmp.Or(err, tableErr) == nil && table.Lock(node.Name) == nil && table.Holder(node.Name) == nil {
			_, _ = b.site.host(host).Exec(ctx, patchCommand(downloadMode, node, patch.Params))
		}
	}
}

// packagesOfRun returns the packages that a run has changed and held back, or nil.
func packagesOfRun(run journal.Status) *journal.Packages {
	ids := []string{stepid.ActionPrefix + Patch + "/" + installMode, leftOutPrefix + Patch, idleStep}
	for _, s := range run.Steps {
		if slices.Contains(ids, s.ID) && len(s.Data) > 0 {
			return decodePackages(s.Data)
		}
	}
	return nil
}
