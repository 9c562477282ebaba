package rest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/jsclient"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// pageCluster runs jobs on standalone hosts, for the stages of a browser test.
type pageCluster struct {
	embeddedServer
	t     *testing.T
	hosts []string
}

func newPageCluster(t *testing.T, layout fakes.Layout, configure func(*ncn.Site)) pageCluster {
	cluster := fakes.NewCluster(t, layout)
	site := cluster.Site()
	if configure != nil {
		configure(site)
	}
	hosts, err := lifecycle.ExpandHosts(fmt.Sprintf("host[1-%d]", layout.Standalone))
	require.NoError(t, err)
	return pageCluster{embedServer(t, cluster, site), t, hosts}
}

func (c pageCluster) start(id string, spec ncn.Spec) {
	time.Sleep(time.Second) // jobs are ordered by time
	_, err := c.Jobs.Submit(c.t.Context(), spec, job.WithID(id))
	require.NoError(c.t, err)
}

func (c pageCluster) finish(id string, spec ncn.Spec) {
	c.start(id, spec)
	_, err := c.Jobs.Wait(c.t.Context(), id)
	require.NoError(c.t, err)
}

func (c pageCluster) sleepUntil(condition func() bool) {
	for deadline := time.Now().Add(time.Hour); !condition(); time.Sleep(2 * time.Second) {
		require.True(c.t, time.Now().Before(deadline), "the job has not reached the wanted state")
	}
}

func TestPageFindsJobsAndNodesInChromium(t *testing.T) {
	work := jsclient.New(t)
	work.AddChromium(t)

	runAgainstBubble(t, work, "search.js", func(t *testing.T) (embeddedServer, stages) {
		fail := ncn.Func(func(context.Context, ncn.Task) error { return lifecycle.Denied.Errorf("bad checksum") })
		c := newPageCluster(t, fakes.Layout{Standalone: 100}, func(site *ncn.Site) {
			site.Actions = []ncn.Action{{Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: fail}}
		})
		reboot := func(hosts ...string) ncn.Spec { return ncn.Spec{Op: ncn.OpReboot, Hosts: hosts} }
		startAndCancel := func(id string, spec ncn.Spec) {
			spec.Policy.NotBefore = time.Now().Add(24 * time.Hour)
			c.start(id, spec)
			require.NoError(t, c.Jobs.Cancel(t.Context(), id, "test"))
			_, err := c.Jobs.Wait(t.Context(), id)
			require.NoError(t, err)
		}

		return c.embeddedServer, stages{
			"200 jobs": func() {
				for i := range 5 {
					c.finish(fmt.Sprint("big-", i+1), reboot("host1"))
				}
				for i := range 194 {
					startAndCancel(fmt.Sprint("nightly-", i+1), reboot("host2"))
				}
				startAndCancel("fleet", reboot(c.hosts...))
			},
			"another job on host80": func() { c.finish("newer", reboot("host80")) },
			"long names": func() {
				c.Jobs = c.Jobs.With(lifecycle.WithActor(strings.Repeat("u", 200)))
				c.finish(strings.Repeat("w", 60), // fails, so that it is in the lock table
					ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"host3"}, Actions: []ncn.Use{{Name: "flash"}}})
			},
		}
	})
}

// Only "make integration LEVEL=full" runs this test.
func TestPageShowsEachOutcome(t *testing.T) {
	for name, setUp := range map[string]func(*testing.T) (embeddedServer, stages){
		"failed soak":   setUpFailedSoak,
		"patch run":     setUpPatchRun,
		"five failures": setUpFiveFailures,
		"paused node":   setUpPausedNode,
		"canceled boot": setUpCanceledBoot,
		"rescue copy":   setUpRescueCopy,
	} {
		t.Run(name, func(t *testing.T) {
			work := jsclient.New(t)
			work.AddChromium(t)
			work.Env = append(work.Env, "SCENARIO="+name)

			runAgainstBubble(t, work, "outcomes.js", setUp)
		})
	}
}

func setUpFailedSoak(t *testing.T) (embeddedServer, stages) {
	groups := map[string]string{"host1": "web", "host2": "web", "host3": "web"}
	c := newPageCluster(t, fakes.Layout{Standalone: 3, Groups: groups}, func(site *ncn.Site) {
		site.Groups = map[string]ncn.Group{"web": {OneAtATime: true}}
	})
	policy := rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(30 * time.Minute)}}

	return c.embeddedServer, stages{
		"the canary soaks": func() {
			c.start("one", ncn.Spec{Op: ncn.OpReboot, Hosts: c.hosts, Policy: policy})
			time.Sleep(20 * time.Minute)
		},
		"the canary restarts": func() {
			c.cluster.Machine("host1").Reboot()
			time.Sleep(25 * time.Minute)
		},
		"pause": func() {
			require.NoError(t, c.Jobs.Pause(t.Context(), "one", "test"))
			time.Sleep(time.Minute)
		},
		"cancel": func() {
			require.NoError(t, c.Jobs.Cancel(t.Context(), "one", "test"))
			time.Sleep(time.Minute)
		},
	}
}

func setUpPatchRun(t *testing.T) (embeddedServer, stages) {
	c := newPageCluster(t, fakes.Layout{Standalone: 2}, func(site *ncn.Site) {
		site.Checks = append(site.Checks, ncn.Check{Name: "shop", Run: func(_ context.Context, task ncn.Task) error {
			if task.Node.Name == "host2" {
				return errors.New("the shop does not answer")
			}
			return nil
		}})
	})
	patch := func(id, host string, updates fakes.Updates) {
		c.cluster.Machine(host).SetUpdates(updates)
		c.finish(id, ncn.Spec{
			Op: ncn.OpMaintain, Hosts: []string{host}, Actions: []ncn.Use{{Name: ncn.Patch}},
			RebootIf: "reboot-required",
		})
	}

	return c.embeddedServer, stages{
		"no reboot": func() {
			libraries, err := lifecycle.ExpandHosts("lib[01-12]")
			require.NoError(t, err)
			patch("one", "host1", fakes.Updates{Pending: libraries, Held: []string{"postgresql"}})
		},
		"a check fails after the reboot": func() {
			patch("two", "host2", fakes.Updates{Pending: []string{"linux-image"}, NeedsReboot: true})
		},
	}
}

func setUpFiveFailures(t *testing.T) (embeddedServer, stages) {
	flash := ncn.Func(func(_ context.Context, task ncn.Task) error {
		time.Sleep(10 * time.Minute) // until all hosts have started
		if name := task.Node.Name; len(name) == len("host21") && name >= "host21" && name <= "host25" {
			return lifecycle.Denied.Errorf("bad checksum")
		}
		return nil
	})
	c := newPageCluster(t, fakes.Layout{Standalone: 32}, func(site *ncn.Site) {
		site.Limits.MaxUnavailable = 32
		site.Actions = []ncn.Action{{Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: flash}}
	})
	skip := func(hosts ...string) {
		for _, host := range hosts {
			require.NoError(t, c.Jobs.Skip(t.Context(), "one", host, "broken"))
		}
	}

	return c.embeddedServer, stages{
		"five hosts fail": func() {
			c.finish("one", ncn.Spec{
				Op: ncn.OpMaintain, Hosts: c.hosts, Actions: []ncn.Use{{Name: "flash"}},
				Policy: rollout.Policy{MaxConcurrent: 32},
			})
		},
		"skip one":      func() { skip("host21") },
		"skip the rest": func() { skip("host22", "host23", "host24", "host25") },
		"continue": func() {
			require.NoError(t, c.Jobs.Continue(t.Context(), "one"))
			time.Sleep(time.Hour)
		},
	}
}

func setUpPausedNode(t *testing.T) (embeddedServer, stages) {
	c := newPageCluster(t, fakes.Layout{Standalone: 3}, nil)

	return c.embeddedServer, stages{"the others finish": func() {
		c.start("one", ncn.Spec{Op: ncn.OpReboot, Hosts: c.hosts})
		require.NoError(t, c.Jobs.Hold(t.Context(), "one", "host3", "busy"))
		time.Sleep(time.Hour)
	}}
}

func setUpCanceledBoot(t *testing.T) (embeddedServer, stages) {
	c := newPageCluster(t, fakes.Layout{Standalone: 2}, nil)

	return c.embeddedServer, stages{"cancel": func() {
		c.start("one", ncn.Spec{Op: ncn.OpReboot, Hosts: c.hosts})
		c.sleepUntil(func() bool { return !c.cluster.Machine("host1").IsUp() })
		time.Sleep(10 * time.Second)
		require.NoError(t, c.Jobs.Cancel(t.Context(), "one", "test"))
		time.Sleep(time.Hour)
	}}
}

func setUpRescueCopy(t *testing.T) (embeddedServer, stages) {
	srv := newEmbeddedServer(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
	c := pageCluster{embeddedServer: srv, t: t}

	return srv, stages{"rebuild": func() {
		file := fakes.File{Data: []byte("key"), Mode: 0o600}
		require.NoError(t, c.cluster.Machine("worker1").PutFile("/etc/wireguard/wg0.conf", file))
		c.finish("one", ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1"}})
	}}
}
