package docs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// PackagePath is the place of the package on a master, relative to /.
const PackagePath = "root/docs-csm-latest.noarch.rpm"

// Missing is the advice for a cluster without the package.
const Missing = "no master has /root/docs-csm-latest.noarch.rpm: put the package docs-csm there, or name it (docs)"

// HasDocsRPM reports whether the package can be copied from a master with these features.
func HasDocsRPM(f machine.Features) bool { return f.Has(machine.DocsRPM) }

// InstallFromMasterStep installs the package of another master on a master that lacks docs-csm.
func (i Installer) InstallFromMasterStep(inventory lifecycle.Inventory) lifecycle.Step {
	return lifecycle.Step{
		ID: "docs", Effect: lifecycle.Idempotent, Timeout: 30 * time.Minute,
		Summary: "install docs-csm on " + i.Machine.Node.Name + ", from a master that has the package",
		Help:    "Run the operation post-rebuild with the package (docs).",
		Do:      func(ctx context.Context) error { return i.EnsureInstalled(ctx, inventory, i.Machine) },
	}
}

// EnsureInstalled installs docs-csm on a master that lacks it, as CSM does before a promotion and
// after a rebuild (docs-csm, ncn-upgrade-master-nodes.sh). The package is the named one, or else a
// master's.
func (i Installer) EnsureInstalled(ctx context.Context, inventory lifecycle.Inventory, master machine.Machine) error {
	i.Machine = master
	if features, err := master.Features(ctx); err != nil || features.Has(machine.Docs) {
		return err
	}
	if i.File != nil {
		return i.installWithRetry(ctx)
	}
	rpm, from, err := i.fetchFromMasterOrBackup(ctx, inventory)
	if err != nil {
		return err
	}
	if i.File, err = parseAndHashRPM(bytes.NewReader(rpm)); err != nil {
		return lifecycle.Precondition.Errorf("the package docs-csm in /root of %s: %w; replace it", from, err)
	}
	i.copied = rpm
	return i.installWithRetry(ctx)
}

// fetchFromMasterOrBackup reads the package from a master, or else from the backup of a master that
// has lost it.
func (i Installer) fetchFromMasterOrBackup(
	ctx context.Context, inventory lifecycle.Inventory,
) (data []byte, from string, err error) {
	source, err := i.Machine.FindMasterByFeatures(ctx, inventory, HasDocsRPM)
	if source == nil && i.ReadSaved != nil {
		data, unread := i.ReadSaved(ctx, PackagePath)
		if !errors.Is(unread, lifecycle.NotFound) {
			return data, "the backup", unread
		}
	}
	if source == nil {
		return nil, "", cmp.Or(err,
			lifecycle.Precondition.Errorf("%s lacks docs-csm, and %s", i.Machine.Node.Name, Missing))
	}
	var rpm limitedBuffer
	fetch := machine.ScriptCommand("ncn.docs-fetch")
	fetch.Stdout = &rpm
	_, err = source.Run(ctx, fetch)
	return rpm.data, source.Node.Name, err
}

// limitedBuffer takes at most maxSize bytes.
type limitedBuffer struct{ data []byte }

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if len(b.data)+len(p) > maxSize {
		return 0, errors.New("the package is larger than 1 GiB")
	}
	b.data = append(b.data, p...)
	return len(p), nil
}
