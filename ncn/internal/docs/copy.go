package docs

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Missing is the advice for a cluster without the package.
const Missing = "no master has /root/docs-csm-latest.noarch.rpm: put the package docs-csm there, or name it (docs)"

// HasPackage matches a master from which the package can be copied.
func HasPackage(f machine.Features) bool { return f.Has(machine.DocsRPM) }

// CopyStep installs the package of another master on a master that lacks docs-csm.
func (i Installer) CopyStep(inventory lifecycle.Inventory) lifecycle.Step {
	return lifecycle.Step{
		ID: "docs", Effect: lifecycle.Idempotent, Timeout: 30 * time.Minute,
		Summary: "install docs-csm on " + i.Machine.Node.Name + ", from a master that has the package",
		Help:    "Run the operation post-rebuild with the package (docs).",
		Do:      func(ctx context.Context) error { return i.Ensure(ctx, inventory, i.Machine) },
	}
}

// Ensure installs docs-csm on a master that lacks it, as CSM does before a promotion and after a
// rebuild (docs-csm, ncn-upgrade-master-nodes.sh). The package is the named one, or else a master's.
func (i Installer) Ensure(ctx context.Context, inventory lifecycle.Inventory, master machine.Machine) error {
	i.Machine = master
	if features, err := master.Features(ctx); err != nil || features.Has(machine.Docs) {
		return err
	}
	if i.File != nil {
		return i.install(ctx)
	}
	source, err := master.FindMaster(ctx, inventory, HasPackage)
	if source == nil && err == nil {
		err = lifecycle.Precondition.Errorf("%s lacks docs-csm, and %s", master.Node.Name, Missing)
	}
	if err != nil {
		return err
	}
	var rpm limitedBuffer
	fetch := machine.Command("ncn.docs-fetch")
	fetch.Stdout = &rpm
	if _, err := source.Run(ctx, fetch); err != nil {
		return err
	}
	if i.File, err = describe(bytes.NewReader(rpm.data)); err != nil {
		return lifecycle.Precondition.Errorf("the package docs-csm in /root of %s: %w; replace it", source.Node.Name, err)
	}
	i.copied = rpm.data
	return i.install(ctx)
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
