package machine

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// The features that the script features.sh reports.
const (
	DVS          = "dvs"
	ISCSITarget  = "iscsi-target"
	ISCSIClients = "iscsi-clients"
	Prechecks    = "prechecks"
	ImageCleanup = "image-cleanup"
	SpireScript  = "spire-script"
	Docs         = "docs"
	DocsRPM      = "docs-rpm"
)

// Features are the optional parts of CSM that a node has.
type Features []string

// Has reports whether the node has a feature.
func (f Features) Has(feature string) bool { return slices.Contains(f, feature) }

// Features asks the node for its features.
func (m Machine) Features(ctx context.Context) (Features, error) {
	out, err := QueryWithTimeout(ctx, func(ctx context.Context) (lifecycle.Result, error) {
		return m.Run(ctx, ScriptCommand("ncn.features"))
	})
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(out.Stdout)), nil
}

// FindMasterByFeatures returns a master, this node included, whose features match. If there is
// none, the error is that of a master that did not answer, or nil.
func (m Machine) FindMasterByFeatures(
	ctx context.Context, inventory lifecycle.Inventory, match func(Features) bool,
) (*Machine, error) {
	nodes, err := inventory.Nodes(ctx)
	for _, n := range nodes {
		if n.Role != lifecycle.Master {
			continue
		}
		master := m.Peer(n)
		features, unanswered := master.Features(ctx)
		if unanswered != nil {
			err = unanswered
		} else if match(features) {
			return &master, nil
		}
	}
	return nil, err
}
