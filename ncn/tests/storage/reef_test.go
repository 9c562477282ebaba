package storage_test

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// reef adds what Ceph 18.2.0 to 18.2.4 print while a pool's score cannot be computed (Ceph tracker
// 66215). The fakes imitate an older release.
type reef struct{ lifecycle.Runner }

func (r reef) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.ceph-osds" {
		return r.Runner.Run(ctx, node, c)
	}

	var listing bytes.Buffer
	out := c.Stdout
	c.Stdout = &listing
	result, err := r.Runner.Run(ctx, node, c)

	const score = `"read_balance":{"score_acting":inf,"score_stable":inf,"optimal_score":0},`
	text := bytes.ReplaceAll(listing.Bytes(), []byte(`"pool_name"`), []byte(score+`"pool_name"`))
	if out == nil {
		result.Stdout = text
	} else if _, err := out.Write(text); err != nil {
		return result, err
	}
	return result, err
}

func TestRebuildThatDestroysOSDsOnReef(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 4})
		site := cluster.Site()
		site.Exec = reef{site.Exec}

		err := ncn.Rebuild(t.Context(), site.Host("ncn-s004"), ncn.Storage, ncn.Accept(ncn.LossOSDs, "new disks"))

		require.NoError(t, err)
	})
}
