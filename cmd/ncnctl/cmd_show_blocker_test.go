package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestShowNamesTheBlockerAndTheOwner(t *testing.T) {
	onCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 4}, func(o operator) {
		ctx := o.t.Context()
		jobs := job.New(o.site.Journal, ncn.Kind(o.site)).With(lifecycle.WithOwner("server-1"))
		id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}})
		require.NoError(o.t, err)

		_, stdout, _ := o.run("show", id)
		require.Contains(o.t, stdout, "Owner: none")

		// The server starts the job while another run holds the node.
		_, err = o.site.Journal.Acquire(ctx, "ncn-w001", "repair-7", "bob")
		require.NoError(o.t, err)
		go func() { _ = jobs.Execute(ctx, id) }()
		time.Sleep(time.Minute) // until the job has recorded its blocker

		_, stdout, _ = o.run("show", id)
		require.Contains(o.t, stdout, "Owner: server-1")
		require.Regexp(o.t, "ncn-w001 is waiting for another run: .*repair-7", stdout)
	})
}
