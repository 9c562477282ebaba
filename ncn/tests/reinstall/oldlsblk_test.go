package reinstall_test

import (
	"bytes"
	"context"
	"regexp"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// untypedLsblk prints only strings and null, like util-linux before 2.33 (libsmartcols,
// table_print.c). The fakes imitate 2.38.
type untypedLsblk struct{ lifecycle.Runner }

func (r untypedLsblk) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.disks" {
		return r.Runner.Run(ctx, node, c)
	}

	var listing bytes.Buffer
	out := c.Stdout
	c.Stdout = &listing
	result, err := r.Runner.Run(ctx, node, c)

	text := regexp.MustCompile(`"size": ?(\d+)`).ReplaceAll(listing.Bytes(), []byte(`"size": "$1"`))
	text = regexp.MustCompile(`"ro": ?false`).ReplaceAll(text, []byte(`"ro": "0"`))
	text = regexp.MustCompile(`"ro": ?true`).ReplaceAll(text, []byte(`"ro": "1"`))
	if out == nil {
		result.Stdout = text
	} else if _, err := out.Write(text); err != nil {
		return result, err
	}
	return result, err
}

func TestRebuildOfANodeWithTheLsblkOfRHEL8(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3})
		site := cluster.Site()
		site.Exec = untypedLsblk{site.Exec}
		before := cluster.Machine("worker2").Generation()

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("worker2"), ncn.Worker))

		require.Greater(t, cluster.Machine("worker2").Generation(), before)
	})
}
