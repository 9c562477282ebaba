package standalone_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// shop is a site with groups, and the job "january", which reboots all its nodes, three at a time.
type shop struct {
	*rig.Fixture
	spec ncn.Spec

	mu  sync.Mutex
	log []string // "+host" when a node is taken out, "-host" when it is back
}

func newShop(f *rig.Fixture, groups map[string]ncn.Group) *shop {
	s := &shop{Fixture: f, spec: ncn.Spec{Op: ncn.OpReboot, Policy: rollout.Policy{MaxConcurrent: 3}}}
	for _, m := range f.Machines() {
		s.spec.Hosts = append(s.spec.Hosts, m.Name())
	}
	maps.Copy(f.Site.Groups, groups)
	for sign, phase := range map[string]ncn.Phase{"+": ncn.Drained, "-": ncn.Returned} {
		f.Site.Actions = append(f.Site.Actions, rig.AlwaysAction(string(phase), phase,
			ncn.Func(func(_ context.Context, task ncn.Task) error {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.log = append(s.log, sign+task.Node.Name)
				return nil
			})))
	}
	return s
}

// inShop runs a test with the web servers host1 and host2, which come first in the inventory, but
// after the databases host3 and host4 in the order. The databases go one at a time.
func inShop(t *testing.T, name string, test func(*testing.T, *shop)) {
	layout := sshOnly(4)
	layout.Groups = map[string]string{"host1": "web", "host2": "web", "host3": "db", "host4": "db"}
	rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
		test(t, newShop(f, map[string]ncn.Group{"db": {OneAtATime: true}, "web": {After: []string{"db"}}}))
	})
}

func (s *shop) run() error { return s.Jobs().Run(s.T.Context(), s.spec, job.WithID("january")) }

func (s *shop) requireBefore(first, second string) {
	s.T.Helper()
	back, out := slices.Index(s.log, "-"+first), slices.Index(s.log, "+"+second)
	require.True(s.T, 0 <= back && back < out, "%s before %s: %v", first, second, s.log)
}

func (s *shop) requireUntouched(hosts ...string) {
	s.T.Helper()
	for _, host := range hosts {
		require.NotContains(s.T, s.log, "+"+host)
	}
}

func TestOrderOfGroups(t *testing.T) {
	inShop(t, "order and width", func(t *testing.T, s *shop) {
		require.NoError(t, s.run())

		s.requireBefore("host3", "host4")
		s.requireBefore("host4", "host1")
		require.ElementsMatch(t, []string{"+host1", "+host2"}, s.log[4:6], "the web servers overlap")
	})
	inShop(t, "through a group that is not selected", func(t *testing.T, s *shop) {
		s.Site.Groups["app"] = ncn.Group{After: []string{"db"}}
		s.Site.Groups["web"] = ncn.Group{After: []string{"app"}}
		s.spec.Op = ncn.OpMaintain

		require.NoError(t, s.run())

		s.requireBefore("host4", "host1")
	})
	inShop(t, "limits stay job-wide", func(t *testing.T, s *shop) {
		s.spec.Policy.MaxConcurrent = 1

		require.NoError(t, s.run())

		s.requireBefore("host1", "host2")
	})
	inShop(t, "an excluded database holds nothing back", func(t *testing.T, s *shop) {
		s.AddFailingCheck(ncn.Disruption, "host3")
		s.spec.Hosts = []string{"host1", "host4"}

		require.NoError(t, s.run())

		s.requireBefore("host4", "host1")
	})
	inShop(t, "a skipped database holds nothing back", func(t *testing.T, s *shop) {
		s.AddFailingCheck(ncn.Disruption, "host3")
		require.ErrorIs(t, s.run(), lifecycle.Deferred)

		require.NoError(t, s.Jobs().Skip(t.Context(), "january", "host3", "retired"))
		require.NoError(t, s.run())

		s.requireBefore("host4", "host1")
	})
	inShop(t, "killed while a database is down", func(t *testing.T, s *shop) {
		ctx, kill := context.WithCancel(t.Context())
		s.After("reboot", kill)
		require.Error(t, s.Jobs().Run(ctx, s.spec, job.WithID("january")))
		require.Equal(t, []string{"+host3"}, s.log)

		require.NoError(t, s.run())

		s.requireBefore("host3", "host4")
		s.requireBefore("host4", "host1")
	})
	inShop(t, "other operations ignore the rules", func(t *testing.T, s *shop) {
		preview, err := s.Jobs().Preview(t.Context(), ncn.Spec{Op: ncn.OpValidate, Hosts: s.spec.Hosts})

		require.NoError(t, err)
		require.Equal(t, "host1", preview.Job.Hosts[0].Name)
	})
}

func TestDeferredDatabaseDefersTheWebServers(t *testing.T) {
	policies := map[string]rollout.Policy{
		"in one wave": {MaxConcurrent: 3},
		"with a soak": {MaxConcurrent: 2, Waves: rollout.Waves{Soak: lifecycle.Duration(time.Hour)}},
	}
	for name, policy := range policies {
		inShop(t, name, func(t *testing.T, s *shop) {
			s.spec.Policy = policy
			repair := s.AddFailingCheck(ncn.Disruption, "host3")

			require.ErrorIs(t, s.run(), lifecycle.Deferred)
			s.requireUntouched("host1", "host2", "host3")

			repair()
			s.Site.Groups["web"] = ncn.Group{} // The job has recorded its order.
			require.NoError(t, s.run())
			s.requireBefore("host3", "host1")
		})
	}

	inShop(t, "in every call of a timer", func(t *testing.T, s *shop) {
		for _, m := range s.Machines() {
			require.NoError(t, m.WriteFile("/run/reboot-required", fakes.File{}))
		}
		s.AddFailingCheck(ncn.Disruption, "host3")

		for range 3 {
			_, err := ncn.Timer{Site: s.Site, Spec: s.spec}.Run(t.Context())
			require.ErrorIs(t, err, lifecycle.Deferred)
			s.Wait(24 * time.Hour)
		}

		require.Contains(t, s.log, "+host4")
		s.requireUntouched("host1", "host2")
	})
}

func TestFailedDatabaseHaltsTheJobDespiteItsBudget(t *testing.T) {
	const halt = " failed, and later groups have to wait for it"
	withBudget := func(name string, test func(*testing.T, *shop)) {
		inShop(t, name, func(t *testing.T, s *shop) {
			s.spec.Policy.Budget.Total.Count = 3
			test(t, s)
		})
	}
	addForDatabases := func(s *shop, phase ncn.Phase, work ncn.Work) {
		s.Site.Actions = append(s.Site.Actions,
			ncn.Action{Name: "dump", Phase: phase, Applies: ncn.Always, Groups: []string{"db"}, Do: work})
	}

	withBudget("after its reboot", func(t *testing.T, s *shop) {
		repair := s.AddFailingCheck(ncn.Return, "host4")

		require.ErrorContains(t, s.run(), "host4"+halt)
		s.requireUntouched("host1", "host2")

		repair()
		require.NoError(t, s.run())
		s.requireBefore("host4", "host1")
	})
	withBudget("during planning", func(t *testing.T, s *shop) {
		addForDatabases(s, ncn.Drained, unplannableWork{})

		require.Error(t, s.run())

		s.requireUntouched("host1", "host2")
	})
	// The scheduler never defers a node that has failed before.
	withBudget("when its second attempt is blocked", func(t *testing.T, s *shop) {
		s.spec.Hosts = []string{"host1", "host3"}
		addForDatabases(s, ncn.BeforeDisruption, ncn.Func(func(context.Context, ncn.Task) error {
			return errors.New("the disk is full")
		}))
		require.ErrorContains(t, s.run(), "host3"+halt)
		s.AddFailingCheck(ncn.Planning, "host3")

		require.NoError(t, s.Jobs().Continue(t.Context(), "january"))
		require.ErrorContains(t, s.Jobs().Execute(t.Context(), "january"), "host3"+halt)

		s.requireUntouched("host1")
	})
	withBudget("but a web server does not", func(t *testing.T, s *shop) {
		s.spec.Policy.MaxConcurrent, s.spec.Policy.MaxUnavailable.Count = 1, 2
		s.AddFailingCheck(ncn.Return, "host1")

		require.Error(t, s.run())

		require.Contains(t, s.log, "-host2")
	})
}

type unplannableWork struct{ ncn.Func }

func (unplannableWork) Plan(context.Context, ncn.Task) (json.RawMessage, error) {
	return nil, errors.New("the dump directory is missing")
}

func TestOneAtATimeCountsTheWholeGroup(t *testing.T) {
	const refusal = "host4 of the same group is not in service"

	inShop(t, "an excluded node is down", func(t *testing.T, s *shop) {
		s.Machine("host4").Crash()
		s.spec.Hosts = []string{"host1", "host2", "host3"}

		err := s.run()

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.ErrorContains(t, err, refusal)
		require.Empty(t, s.log)
	})
	inShop(t, "a node of the job is down", func(t *testing.T, s *shop) {
		s.Machine("host4").Crash()
		s.spec.Op = ncn.OpMaintain

		require.ErrorIs(t, s.run(), lifecycle.Deferred)

		require.Empty(t, s.log)
	})
	inShop(t, "a failed job has left a node locked", func(t *testing.T, s *shop) {
		s.AddFailingCheck(ncn.Return, "host4")
		require.Error(t, s.Reboot("host4"))
		s.spec.Hosts = []string{"host1", "host2", "host3"}

		err := s.run()

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.ErrorContains(t, err, refusal+": job ")
		require.ErrorContains(t, err, "has locked it")
		s.requireUntouched("host1", "host2", "host3")
	})
	inShop(t, "a waiver overrides it", func(t *testing.T, s *shop) {
		s.Machine("host4").Crash()

		require.NoError(t, s.Reboot("host3", ncn.Waive("group", "host4 is retired")))
	})
	withBMCs := fakes.Layout{Standalone: 2, Groups: map[string]string{"host1": "db", "host2": "db"}}
	rig.Subtest(t, "a node that is down itself can be repaired", withBMCs, func(t *testing.T, f *rig.Fixture) {
		f.Site.Groups["db"] = ncn.Group{OneAtATime: true}
		f.Machine("host1").PowerOff()
		f.Machine("host2").PowerOff()
		f.Wait(time.Minute)

		require.NoError(t, f.Reboot("host1"))
	})
	// A node under maintenance stays reachable, so only the lock table shows it.
	for name, delay := range map[string]time.Duration{"two jobs start at once": 0, "another job is at work": time.Minute} {
		inShop(t, name, func(t *testing.T, s *shop) {
			s.Site.Limits.MaxUnavailable = 2
			s.Site.Checks = []ncn.Check{
				{Name: "slow", Before: ncn.Disruption, Run: func(context.Context, ncn.Task) error {
					time.Sleep(5 * time.Second) // between the check of the group and the lock
					return nil
				}},
			}
			patch := s.AddAction("patch", ncn.Drained, func(context.Context, ncn.Task) error {
				time.Sleep(3 * time.Minute)
				return nil
			})

			other := make(chan error)
			go func() { other <- ncn.Maintain(t.Context(), s.Site.Host("host4"), patch) }()
			time.Sleep(delay + time.Second)
			err := ncn.Maintain(t.Context(), s.Site.Host("host3"), patch)

			require.NoError(t, errors.Join(err, <-other))
			s.requireBefore("host4", "host3")
		})
	}
}

func inLargeGroup(t *testing.T, name string, size int, test func(*testing.T, *shop)) {
	layout := sshOnly(size)
	layout.Groups = map[string]string{}
	for _, host := range listHosts(size) {
		layout.Groups[host] = "db"
	}
	rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
		s := newShop(f, map[string]ncn.Group{"db": {OneAtATime: true}})
		s.spec.Op, s.spec.Hosts = ncn.OpMaintain, listHosts(6)
		test(t, s)
	})
}

func TestOneAtATimeInALargeGroup(t *testing.T) {
	inLargeGroup(t, "a dead node defers the others without a halt", 60, func(t *testing.T, s *shop) {
		s.Machine("host60").Crash()

		require.ErrorIs(t, s.run(), lifecycle.Deferred)

		require.Empty(t, s.log)
	})
	inLargeGroup(t, "a node that dies later is found in its turn", 60, func(t *testing.T, s *shop) {
		s.After("action-drained", s.Machine("host60").Crash)

		require.ErrorIs(t, s.run(), lifecycle.Deferred)

		s.requireUntouched("host5", "host6")
	})

	commands := map[int]int64{}
	for _, size := range []int{40, 80} {
		inLargeGroup(t, fmt.Sprint("commands for ", size), size, func(t *testing.T, s *shop) {
			count := countCommands(s.Fixture)
			require.NoError(t, s.run())
			commands[size] = count.Load()
		})
	}
	require.EqualValues(t, 40, commands[80]-commands[40], "each further node is probed once, not once for each peer")
}

func TestOwnNodeInAGroup(t *testing.T) {
	inShop(t, "goes last if no group waits for it", func(t *testing.T, s *shop) {
		s.Site.LocalNode = "host1"
		s.Site.Groups["web"] = ncn.Group{}
		s.Site.Groups["db"] = ncn.Group{After: []string{"cache"}}
		s.Site.Groups["cache"] = ncn.Group{}
		nodes, err := s.Nodes(t.Context())
		require.NoError(t, err)
		nodes[1].Group = "cache"
		s.Site.Inventory = lifecycle.StaticInventory(nodes)

		require.ErrorAs(t, s.run(), new(*ncn.SelfTargetError))

		status, err := s.Jobs().Get(t.Context(), "january")
		require.NoError(t, err)
		require.Equal(t, "host1", status.Hosts[3].Name)
		require.Contains(t, s.log, "-host4")
	})
	inShop(t, "holds later groups back until another controller takes over", func(t *testing.T, s *shop) {
		s.Site.LocalNode = "host3"

		require.ErrorAs(t, s.run(), new(*ncn.SelfTargetError))
		require.Equal(t, []string{"+host4", "-host4"}, s.log)

		s.Site.LocalNode = "host4"
		require.NoError(t, s.run())
		s.requireBefore("host3", "host1")
	})
}

func TestActionsAndChecksOfAGroup(t *testing.T) {
	inShop(t, "run only on its nodes", func(t *testing.T, s *shop) {
		var ran sync.Map
		record := func(_ context.Context, task ncn.Task) error {
			ran.Store(task.Name+" "+task.Node.Name, true)
			return nil
		}
		s.Site.Actions = append(s.Site.Actions, ncn.Action{
			Name: "dump", Phase: ncn.Drained, Applies: ncn.Always, Groups: []string{"db"}, Do: ncn.Func(record),
		})
		s.Site.Checks = []ncn.Check{{Name: "http", Groups: []string{"web"}, Run: record}}

		require.NoError(t, s.run())

		var runs []any
		for run := range ran.Range {
			runs = append(runs, run)
		}
		require.ElementsMatch(t, []any{"dump host3", "dump host4", "http host1", "http host2"}, runs)
	})
	inShop(t, "are left out of the advice for other nodes", func(t *testing.T, s *shop) {
		passes := func(context.Context, ncn.Task) error { return nil }
		s.Site.Checks = []ncn.Check{{Name: "replica", Applies: ncn.OnRequest, Groups: []string{"db"}, Run: passes}}
		s.AddFailingCheck(ncn.Return, "host1")
		s.spec.Hosts, s.spec.Checks = []string{"host1", "host3"}, []ncn.Use{{Name: "replica"}}
		require.Error(t, s.run())
		require.NoError(t, s.Jobs().Skip(t.Context(), "january", "host1", "later"))

		specs := rig.SpecsAdvisedFor(t, s.Jobs(), "january", job.RemedySubmit)

		require.NotEmpty(t, specs)
		for _, spec := range specs {
			require.Empty(t, spec.Checks)
		}
	})
}

func TestMistakesWithGroups(t *testing.T) {
	nothing := ncn.Func(func(context.Context, ncn.Task) error { return nil })
	addAction := func(s *shop, phase ncn.Phase, group string) {
		s.Site.Actions = append(s.Site.Actions,
			ncn.Action{Name: "dump", Phase: phase, Applies: ncn.OnRequest, Groups: []string{group}, Do: nothing})
	}
	tests := map[string]struct {
		mistake func(*shop)
		want    string
	}{
		"a cycle": {
			func(s *shop) { s.Site.Groups["db"] = ncn.Group{After: []string{"web"}} }, "db comes after itself",
		},
		"a misspelled order": {
			func(s *shop) { s.Site.Groups["web"] = ncn.Group{After: []string{"dbs"}} }, `did you mean "db"?`,
		},
		"a node in an unknown group": {func(s *shop) { delete(s.Site.Groups, "web") }, `no group "web"`},
		"a reserved name":            {func(s *shop) { s.Site.Groups["after-job"] = ncn.Group{} }, "cannot be called"},
		"a name with a blank": {
			func(s *shop) { s.Site.Groups["control plane"] = ncn.Group{} },
			"cannot be called",
		},
		"a misspelled action": {func(s *shop) { addAction(s, ncn.Drained, "DB") }, `did you mean "db"?`},
		"a misspelled check": {
			func(s *shop) { s.Site.Checks = []ncn.Check{{Name: "http", Groups: []string{"wbe"}, Run: nothing}} },
			"choose from db, web",
		},
		"a phase without a node": {func(s *shop) { addAction(s, ncn.BeforeJob, "db") }, "cannot be limited to groups"},
		"a check of the platform": {
			func(s *shop) {
				s.Site.Platform.Checks = []ncn.Check{{Name: "http", Groups: []string{"web"}, Run: nothing}}
			},
			"a platform has no groups",
		},
		"an action for none of the nodes": {
			func(s *shop) {
				addAction(s, ncn.Drained, "db")
				s.spec.Hosts, s.spec.Actions = []string{"host1"}, []ncn.Use{{Name: "dump"}}
			},
			"applies only to the groups [db]",
		},
		"an action for an empty list of groups": {
			func(s *shop) { s.Site.Actions[0].Groups = []string{} }, "list of roles or groups is empty",
		},
		"an action for an empty list of roles": {
			func(s *shop) { s.Site.Actions[0].Roles = []lifecycle.Role{} }, "list of roles or groups is empty",
		},
		"zone by zone":     {func(s *shop) { s.spec.Policy.Serial = true }, "remove the limits by zone"},
		"a limit per zone": {func(s *shop) { s.spec.Policy.MaxPerGroup = 1 }, "remove the limits by zone"},
	}
	for name, tt := range tests {
		inShop(t, name, func(t *testing.T, s *shop) {
			tt.mistake(s)

			err := s.run()

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, tt.want)
			require.Empty(t, s.log)
		})
	}
}

func TestCanaryWithinOneGroup(t *testing.T) {
	inShop(t, "web", func(t *testing.T, s *shop) {
		s.spec.Hosts, s.spec.Policy.Canary = []string{"host1", "host2"}, 1

		require.NoError(t, s.run())

		s.requireBefore("host1", "host2")
	})
}

func TestGroupsWithKubernetes(t *testing.T) {
	// The order is host2, then the Kubernetes nodes, then host1.
	inMixedShop := func(name string, regrouped map[string]string, test func(*testing.T, *shop)) {
		layout := fakes.Layout{Standalone: 2, Masters: 3, Workers: 3, Groups: map[string]string{
			"host1": "web", "host2": "db", "master1": "k8s", "master2": "k8s", "master3": "k8s",
			"worker1": "k8s", "worker2": "k8s", "worker3": "k8s",
		}}
		maps.Copy(layout.Groups, regrouped)
		rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
			s := newShop(f, map[string]ncn.Group{"k8s": {After: []string{"db"}}, "web": {After: []string{"k8s"}}})
			s.spec.Policy.MaxConcurrent = 2
			test(t, s)
		})
	}

	inMixedShop("masters go first within their group", nil, func(t *testing.T, s *shop) {
		require.NoError(t, s.run())

		s.requireBefore("host2", "master1")
		s.requireBefore("master1", "master2")
		s.requireBefore("master3", "worker1")
		s.requireBefore("worker3", "host1")
	})
	inMixedShop("a deferred database defers the masters", nil, func(t *testing.T, s *shop) {
		s.AddFailingCheck(ncn.Disruption, "host2")

		require.ErrorIs(t, s.run(), lifecycle.Deferred)

		require.Empty(t, s.log)
	})
	inMixedShop("a deferred master defers only later groups", nil, func(t *testing.T, s *shop) {
		s.spec.Hosts = []string{"host1", "master1", "worker1"}
		s.AddFailingCheck(ncn.Disruption, "master1")

		require.ErrorIs(t, s.run(), lifecycle.Deferred)

		require.Equal(t, []string{"+worker1", "-worker1"}, s.log)
	})
	inMixedShop("a cordoned peer defers a worker", nil, func(t *testing.T, s *shop) {
		s.Site.Groups["k8s"] = ncn.Group{OneAtATime: true}
		s.Site.Limits.MaxUnavailable = 2
		require.NoError(t, ncn.Drain(t.Context(), s.Site.Host("worker2")))

		require.ErrorContains(t, s.Reboot("worker1"), "worker2 of the same group is not in service")
	})
	for name, regrouped := range map[string]map[string]string{
		"a worker before the masters": {"worker1": ""},
		"masters in two groups":       {"master2": "web"},
	} {
		inMixedShop(name, regrouped, func(t *testing.T, s *shop) {
			err := s.run()

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "put the masters into one group")
		})
	}
}

// hostAliases is an inventory in which "www" is an alias of host1.
type hostAliases struct{ lifecycle.Inventory }

func (i hostAliases) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if name == "www" {
		name = "host1"
	}
	return i.Inventory.Node(ctx, name)
}

func TestFilterHosts(t *testing.T) {
	type list = []string
	tests := map[string]struct {
		filter  ncn.HostFilter
		want    list
		wantErr string
	}{
		"all":                 {filter: ncn.HostFilter{All: true}, want: list{"host1", "host2", "host3", "host4"}},
		"a group in capitals": {filter: ncn.HostFilter{Groups: list{"DB"}}, want: list{"host3", "host4"}},
		"groups with blanks":  {filter: ncn.HostFilter{Groups: list{" db, web "}}, want: listHosts(4)},
		"a range and a capital": {
			filter: ncn.HostFilter{All: true, Exclude: list{"host[1-2], HOST4"}},
			want:   list{"host3"},
		},
		"named nodes and no groups": {
			filter: ncn.HostFilter{Hosts: list{"host2"}, Groups: list{}},
			want:   list{"host2"},
		},
		"an alias": {
			filter: ncn.HostFilter{Groups: list{"web"}, Exclude: list{"www"}},
			want:   list{"host2"},
		},
		"a node of other groups": {
			filter: ncn.HostFilter{Groups: list{"web"}, Exclude: list{"host3"}},
			want:   listHosts(2),
		},
		"named nodes keep their order": {
			filter: ncn.HostFilter{
				Hosts:   list{"host4", "host[1-2]"},
				Exclude: list{"www"},
			},
			want: list{"host4", "host2"},
		},
		"a misspelled group": {filter: ncn.HostFilter{Groups: list{"webs"}}, wantErr: `did you mean "web"?`},
		"a misspelled node":  {filter: ncn.HostFilter{All: true, Exclude: list{"hots1"}}, wantErr: "no such node"},
		"a blank group":      {filter: ncn.HostFilter{Groups: list{""}}, wantErr: "not a list of groups"},
		"a blank node":       {filter: ncn.HostFilter{All: true, Exclude: list{" "}}, wantErr: "is empty"},
		"another role":       {filter: ncn.HostFilter{All: true, Role: lifecycle.Worker}, wantErr: "matches no node"},
	}
	for name, tt := range tests {
		inShop(t, name, func(t *testing.T, s *shop) {
			s.Site.Inventory = hostAliases{s.Site.Inventory}

			hosts, err := s.Site.FilterHosts(t.Context(), tt.filter)

			if tt.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tt.wantErr)
			}
			require.Equal(t, tt.want, hosts)
		})
	}
}

// I10: a service decodes a request whose list came out empty, or whose key is misspelled.
func TestEmptyListSelectsNoNode(t *testing.T) {
	for _, request := range []string{
		`{}`, `{"nodes": ["host1"]}`, `{"hosts": null}`, `{"hosts": []}`, `{"groups": []}`,
		`{"hosts": [""]}`, `{"hosts": [" , "]}`, `{"groups": [""]}`,
		`{"role": "standalone"}`, `{"exclude": ["host1"]}`, `{"hosts": [], "groups": ["web"]}`,
		`{"all": true, "hosts": []}`, `{"all": true, "groups": []}`, `{"all": true, "hosts": ["host1"]}`,
	} {
		inShop(t, request, func(t *testing.T, s *shop) {
			var filter ncn.HostFilter
			require.NoError(t, json.Unmarshal([]byte(request), &filter))

			hosts, err := s.Site.FilterHosts(t.Context(), filter)

			require.Empty(t, hosts)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}
