package guides

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// plantedBugs are mistakes that are easy to make in a first program.
type plantedBugs struct {
	flashesBeforeDrain bool
	passesPassword     bool
	checkWrites        bool
	rejoinsEarly       bool
	omitsJobID         bool
	losesStartFirst    bool
}

// flashShop is a user's program. It flashes the firmware of a Kubernetes worker, and of a web
// server behind a load balancer.
func flashShop(ctx context.Context, s *ncn.Site, lb *fakes.LoadBalancer, bugs plantedBugs) error {
	web := []lifecycle.Role{lifecycle.Standalone}
	leave := ncn.Action{
		Name: "lb-leave", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Roles: web,
		Do: ncn.Func(func(ctx context.Context, t ncn.Task) error { return lb.Remove(ctx, t.Node.Name) }),
	}
	flash := ncn.Action{
		Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Script{Run: "fwtool flash && systemctl reboot"},
	}
	join := ncn.Action{
		Name: "lb-join", Phase: ncn.Returned, Applies: ncn.Always, Roles: web,
		Do: ncn.Func(func(ctx context.Context, t ncn.Task) error { return lb.Add(ctx, t.Node.Name) }),
	}
	readSensors := lifecycle.Command{Name: "sensors", Script: "fwtool sensors", ReadOnly: true}
	spec := ncn.Spec{
		Op: ncn.OpMaintain, Hosts: []string{"worker1", "host1"},
		Actions: []ncn.Use{{Name: "flash", Params: map[string]any{"version": "2.1"}}},
		Drain:   &ncn.DrainArgs{StartFirst: lifecycle.Duration(5 * time.Minute)},
	}
	opts := []job.Option{job.WithID("firmware-2.1")}

	switch {
	case bugs.flashesBeforeDrain:
		flash.Phase = ncn.BeforeDisruption
	case bugs.passesPassword:
		spec.Actions[0].Params["password"] = "bmc-password"
	case bugs.checkWrites:
		readSensors = lifecycle.Command{Name: "sensors", Script: "fwtool sensors --clear-log"}
	case bugs.rejoinsEarly:
		join.Phase = ncn.Booted
	case bugs.omitsJobID:
		opts = nil
	case bugs.losesStartFirst:
		spec.Drain = nil
	}

	s.Actions = append(s.Actions, leave, flash, join)
	s.Checks = append(s.Checks, ncn.Check{Name: "sensors", Run: func(ctx context.Context, t ncn.Task) error {
		_, err := t.Host.Exec(ctx, readSensors)
		return err
	}})
	return job.New(s.Journal, ncn.Kind(s)).Run(ctx, spec, opts...)
}

// testFlashShop is the user's test, with only the cluster and assertions of the testing guide.
func testFlashShop(t fakes.TB, bugs plantedBugs) {
	var lb *fakes.LoadBalancer
	newCluster := func(t fakes.TB) (cluster *fakes.Cluster) {
		cluster, lb = newShopCluster(t)
		cluster.HandleCommand("action.flash", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			m.Reboot()
			return nil
		})
		cluster.HandleCommand("sensors",
			func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil })
		t.Cleanup(func() {
			cluster.AssertNoDowntime(t, "shop", "cart")
			cluster.AssertInService(t)
		})
		return cluster
	}

	fakes.AssertSurvivesKills(t, newCluster, func(ctx context.Context, s *ncn.Site) error {
		return flashShop(ctx, s, lb, bugs)
	})
}

func TestProgramWithoutPlantedBugsPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { testFlashShop(t, plantedBugs{}) })
}

func TestGuideAssertionsCatchSixPlantedBugs(t *testing.T) {
	tests := map[string]struct {
		bug  plantedBugs
		want string // a regular expression
	}{
		"the firmware step resets the node before the drain": {
			plantedBugs{flashesBeforeDrain: true}, `I15 broken: worker1 .* while the pod \S+ runs on it`,
		},
		"a BMC password is a parameter": {
			plantedBugs{passesPassword: true}, `I13 broken: the journal of run \S+ contains a secret`,
		},
		"a check sends a command that writes": {
			plantedBugs{checkWrites: true}, `I14 broken: the check sensors must change nothing`,
		},
		"the host rejoins the load balancer before its checks": {
			plantedBugs{rejoinsEarly: true}, `I25 broken: host1 was changed, and rejoins the pool web .*sensors`,
		},
		"without a job ID, a retry reboots again": {
			plantedBugs{omitsJobID: true}, `started again: worker1 was rebooted twice`,
		},
		"start-first is lost": {
			plantedBugs{losesStartFirst: true}, `the workload shop/cart was down for`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			result := &recordingTB{}

			synctest.Test(t, func(t *testing.T) {
				result.T = t
				testFlashShop(result, tt.bug)
			})

			require.Regexp(t, tt.want, strings.Join(result.failures, "\n"))
		})
	}
}
