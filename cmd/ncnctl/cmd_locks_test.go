package main

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// failToFlash leaves a node locked with the pending action "flash", and returns the job's ID.
func (o operator) failToFlash(node string) string {
	o.site.Actions = []ncn.Action{{
		Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Func(func(context.Context, ncn.Task) error { return lifecycle.Internal.Errorf("bad checksum") }),
	}}
	o.expectConfirmed(exitFailed, "maintain --action flash --actor ada "+node)
	return o.newestJob().ID
}

func TestForcedUnlockShowsThePendingItemsAndPrompts(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.failToFlash("ncn-w001")

		o.expectConfirmed(exitRefused, "reboot ncn-w002 --dry-run")
		code, next := o.runConfirmed("reboot ncn-w002")
		require.Equal(o.t, exitRefused, code)
		require.Contains(o.t, next, "continue "+id)
		o.expectConfirmed(exitRefused, "unlock ncn-w001")

		code, _, stderr := o.run("unlock", "ncn-w001", "--force", "flashed by hand")
		require.Equal(o.t, exitRefused, code)
		require.Contains(o.t, stderr, "pending actions: flash")
		require.NotRegexp(o.t, "power|safety checks", stderr)
		require.Len(o.t, o.locks(), 1)

		o.expectConfirmed(exitOK, "unlock ncn-w001 --force flashed")
		require.Empty(o.t, o.locks())
		node, _ := o.Kubernetes().Node("ncn-w001")
		require.True(o.t, node.Unschedulable)

		o.expectConfirmed(exitOK, "uncordon ncn-w001")
		o.expectConfirmed(exitOK, "reboot ncn-w002")
	})
}

// inventoryWithout is an inventory from which one node was removed.
type inventoryWithout struct {
	lifecycle.Inventory
	gone string
}

func (i inventoryWithout) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if name == i.gone {
		return lifecycle.Node{}, lifecycle.NotFound.Errorf("no such node")
	}
	return i.Inventory.Node(ctx, name)
}

func (i inventoryWithout) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	all, err := i.Inventory.Nodes(ctx)
	return slices.DeleteFunc(slices.Clone(all), func(n lifecycle.Node) bool { return n.Name == i.gone }), err
}

func TestLockOfARemovedNodeIsListedAndUnlocked(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.failToFlash("ncn-w001")
		o.site.Inventory = inventoryWithout{o.site.Inventory, "ncn-w001"}

		_, listed, _ := o.run("nodes", "-o", "wide")
		require.Regexp(o.t, `\nncn-w001 +failed +`+id+` +\S+ +maintain +ada +\S+.* actions: flash`, listed)

		o.expectConfirmed(exitOK, "unlock ncn-w001 --force scrapped")
		require.Empty(o.t, o.locks())
	})
}

func TestCommandWaitsForTheLockOfAnotherJob(t *testing.T) {
	tests := []struct{ command, first, second string }{
		{"reboot", "ncn-m002", "ncn-m003"}, {"reboot", "ncn-s001", "ncn-s002"},
		{"rebuild", "ncn-m001", "ncn-m003"}, {"rebuild", "ncn-s001", "ncn-s002"}, {"rebuild", "ncn-m001", "ncn-w001"},
		{"upgrade --image " + newImage.Path + ":" + newImage.Version, "ncn-m002", "ncn-w001"},
	}
	for _, tt := range tests {
		t.Run(tt.command+" "+tt.second, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				first := make(chan error, 1)
				go func() { first <- ncn.Rebuild(o.t.Context(), o.site.Host(tt.first), ncn.AnyRole) }()
				for o.Machine(tt.first).IsUp() && len(first) == 0 {
					time.Sleep(time.Second)
				}
				time.Sleep(time.Minute) // until the cluster has noticed that the node is down

				args := append(strings.Fields(tt.command), tt.second, "--confirm", tt.second, "--quiet")
				code, _, stderr := o.run(args...)

				assert.Equal(o.t, exitOK, code)
				assert.Contains(o.t, stderr, tt.first+" (rebuild, job ")
				require.NoError(o.t, <-first)
				require.Empty(o.t, o.Check())
			})
		})
	}
}

// A command releases the lock of a failed node that is healthy again. A dry run does not.
func TestCommandReleasesTheLockOfARepairedNode(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.failAt("ncn-m002", "uncordon")
		o.expectConfirmed(exitFailed, "reboot ncn-m002")
		o.clearFault()
		require.Len(o.t, o.locks(), 1)

		o.expectConfirmed(exitOK, "reboot ncn-m003 --dry-run")
		require.Len(o.t, o.locks(), 1)

		o.expectConfirmed(exitOK, "reboot ncn-m003")
		require.Empty(o.t, o.locks())
	})
}

func TestUnattendedIsBlockedByTheFailedNodeOfAnotherJob(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.site.Limits.MaxUnavailable = 2
		o.expectConfirmed(exitOK, "drain ncn-w001")
		id := o.failToFlash("ncn-s002")

		code, _, _ := o.run("unattended", "maintain", "ncn-w001", "ncn-s002", "--action", "flash")

		require.Equal(o.t, exitNeedsAttention, code)
		require.Equal(o.t, id, o.newestJob().ID)
	})
}

func TestDoctorChecksThePermissionsForLocks(t *testing.T) {
	for _, op := range []fakes.Op{fakes.KubeCreateObject, fakes.KubeUpdateObject, fakes.KubeCreateNode} {
		t.Run(string(op), func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				o.Fail(fakes.Match{Op: op}, lifecycle.Denied)

				require.Contains(o.t, o.expectText(exitFailed, "doctor"), "locks - FAILED denied")
			})
		})
	}
}

func TestDoctorCreatesNothingAndFindsADamagedLockTable(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		require.Contains(o.t, o.expectText(exitOK, "doctor"), "locks - good")

		lockTable := kube.ObjectQuery{
			Version: "v1", Resource: "configmaps", Namespace: "kube-system", Name: "lifecycle-maintenance-locks",
		}
		require.NoError(o.t, o.site.Kube.CreateObject(o.t.Context(), lockTable, []byte(`{"apiVersion": "v1",
			"kind": "ConfigMap", "metadata": {"name": "lifecycle-maintenance-locks"}, "data": {"locks.json": "{"}}`)))

		require.Contains(o.t, o.expectText(exitFailed, "doctor"), "locks - FAILED precondition")
	})
}
