package backups_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// storeOfUnknownKind fails the listing that would show whether it is a bucket.
type storeOfUnknownKind struct{ backup.Store }

func (s storeOfUnknownKind) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	if prefix == "store-id" {
		return nil, lifecycle.Denied.Errorf("the policy allows listing only the backups")
	}
	return s.Store.List(ctx, prefix)
}

func TestSecretsAreNotStoredUnencryptedInAStoreThatMayBeABucket(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		n.Site.Backups = storeOfUnknownKind{n.Backups()}

		require.ErrorIs(t, n.RunOp(ncn.Rebuild), lifecycle.Denied)

		rig.RequireNotErased(t, n.Cluster, n.Name)
	})
}
