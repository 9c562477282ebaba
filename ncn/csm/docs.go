package csm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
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

	installer := rpmInstaller{machine: m, rpm: *f.Named, path: t.Spec.Docs}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: docsTimeout, Summary: "install " + installer.rpm.NEVRA + " on " + m.Name,
		Help: "Find the program that holds rpm's lock on the node, then run the operation post-rebuild.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && t.Outline.Erases {
				return false, nil
			}
			return installer.isInstalled(ctx)
		},
		Precondition: func(context.Context) error {
			current, err := readRPMInfo(installer.path)
			if err != nil {
				return err
			}
			if *current != installer.rpm {
				return lifecycle.Precondition.Errorf(
					"%s was replaced after the plan was made and is now %s: make a new plan, or put %s back",
					filepath.Base(installer.path), current.NEVRA, installer.rpm.NEVRA)
			}
			return nil
		},
		Do: installer.installWithRetry,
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
