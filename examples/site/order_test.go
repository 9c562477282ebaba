package site_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
)

// slowJournal takes a second to answer which runs there are.
type slowJournal struct {
	lifecycle.Journal
}

func (j slowJournal) Find(ctx context.Context, q lifecycle.Query) ([]lifecycle.Head, error) {
	runs, err := j.Journal.Find(ctx, q)
	time.Sleep(time.Second)
	return runs, err
}

// Of two different orders for one node that arrive at the same time, one is refused: the node would be rebooted twice. An order
// that is repeated at the same time joins the first.
func TestOrdersAtTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		n := w.Site()
		n.Journal = slowJournal{w.Journal()}
		order := func(o site.Order) <-chan error {
			ended := make(chan error, 1)
			go func() {
				_, err := site.NewJobs(n, crus.Session{}, maintenance.Service{}).Order(t.Context(), o)
				ended <- err
			}()
			return ended
		}
		verb := site.Order{Verb: "reboot", Hosts: []string{"ncn-w001"}}
		job := verb
		job.Job = true
		first, second := order(verb), order(job)
		var held *lifecycle.LockedError
		require.ErrorAs(t, errors.Join(<-first, <-second), &held)

		verb.Hosts = []string{"ncn-w002"}
		first, second = order(verb), order(verb)
		require.NoError(t, errors.Join(<-first, <-second))
	})
}

// A job that was canceled before it began a node keeps that node no longer, also while nobody has ended the job yet.
func TestOrderAfterACanceledJob(t *testing.T) {
	n := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
	jobs := site.NewJobs(n, crus.Session{}, maintenance.Service{})
	first, err := jobs.Order(t.Context(), site.Order{Verb: "rebuild", Hosts: []string{"ncn-w001"}, Job: true})
	require.NoError(t, err)
	reboot := site.Order{Verb: "reboot", Hosts: []string{"ncn-w001"}}
	_, err = jobs.Order(t.Context(), reboot)
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.NoError(t, jobs.Delete(t.Context(), first, "me", "a mistake"))
	_, err = jobs.Order(t.Context(), reboot)
	require.NoError(t, err)
}

// An order that is repeated after its job was canceled does not join that job: nobody would carry the order out.
func TestOrderIsNotLostInACanceledJob(t *testing.T) {
	n := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
	jobs := site.NewJobs(n, crus.Session{}, maintenance.Service{})
	reboot := site.Order{Verb: "reboot", Hosts: []string{"ncn-w001"}, Job: true}
	first, err := jobs.Order(t.Context(), reboot)
	require.NoError(t, err)
	require.NoError(t, jobs.Delete(t.Context(), first, "me", "a mistake"))
	_, err = jobs.Order(t.Context(), reboot)
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.ErrorContains(t, err, first)

	require.Equal(t, lifecycle.CanceledBy, lifecycle.StateOf(jobs.Run(t.Context(), first)))
	second, err := jobs.Order(t.Context(), reboot)
	require.NoError(t, err)
	require.NotEqual(t, first, second)
}

// A canceled rebuild leaves an erased node cordoned, and here also off. After a reboot, a new rebuild job takes that cordon over, and
// returns the node to service. A reboot job waits until the node is uncordoned.
func TestRebuildOrderAfterACanceledRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3})
		jobs := site.NewJobs(w.Site(), crus.Session{}, maintenance.Service{})
		rebuild := site.Order{Verb: "rebuild", Hosts: []string{"ncn-w001"}, Job: true}
		first, err := jobs.Order(t.Context(), rebuild)
		require.NoError(t, err)
		var canceled error
		cancel := sync.OnceFunc(func() { canceled = jobs.Delete(t.Context(), first, "me", "a mistake") })
		w.OnCall(func(c fakes.Call) error {
			if c.By.Step == "power-off" {
				cancel()
			}
			return nil
		}, nil)
		require.Equal(t, lifecycle.CanceledBy, lifecycle.StateOf(jobs.Run(t.Context(), first)))
		require.NoError(t, canceled)
		node, _ := w.Kubernetes().Node("ncn-w001")
		require.True(t, node.Unschedulable)

		within, stop := context.WithTimeout(t.Context(), 10*time.Hour)
		defer stop()
		reboot := site.Order{Verb: "reboot", Hosts: []string{"ncn-w001"}, Job: true}
		waits, err := jobs.Order(t.Context(), reboot)
		require.NoError(t, err)
		require.Equal(t, lifecycle.Open, lifecycle.StateOf(jobs.Run(within, waits)))
		require.NoError(t, jobs.Delete(t.Context(), waits, "me", "rebuild it"))

		within, stop = context.WithTimeout(t.Context(), 10*time.Hour)
		defer stop()
		reboot.Job = false
		on, err := jobs.Order(t.Context(), reboot)
		require.NoError(t, err)
		require.NoError(t, jobs.Run(within, on))
		node, _ = w.Kubernetes().Node("ncn-w001")
		require.True(t, node.Unschedulable)
		second, err := jobs.Order(t.Context(), rebuild)
		require.NoError(t, err)
		require.NoError(t, jobs.Run(within, second))
		node, _ = w.Kubernetes().Node("ncn-w001")
		require.False(t, node.Unschedulable)
	})
}

// A server carries out an order that another program repeats in the name of that program's actor, and not of the first sender.
func TestRerunOfAnOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		server := site.NewJobs(w.Site(), crus.Session{}, maintenance.Service{})
		program := site.NewJobs(w.Site(), crus.Session{}, maintenance.Service{}, lifecycle.WithActor("bob"))
		first, err := server.Order(t.Context(), site.Order{Verb: "reboot", Hosts: []string{"ncn-w001"}, Job: true, Actor: "alice"})
		require.NoError(t, err)
		require.NoError(t, server.Run(t.Context(), first))
		second, err := program.Rerun(t.Context(), first)
		require.NoError(t, err)
		require.NoError(t, server.Run(t.Context(), second))
		for job, actor := range map[string]string{first: "alice", second: "bob"} {
			run, err := lifecycle.StatusOf(t.Context(), w.Journal(), rollout.RunID(job, "ncn-w001"))
			require.NoError(t, err)
			require.Equal(t, actor, run.Actor)
		}
	})
}

// A slow disk shows the end of a job before the process that drives the job releases it. An order that is repeated then is a new order.
func TestOrderRightAfterTheSameOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		jobs := site.NewJobs(w.Site(), crus.Session{}, maintenance.Service{})
		reboot := site.Order{Verb: "reboot", Hosts: []string{"ncn-w001"}}
		first, err := jobs.Order(t.Context(), reboot)
		require.NoError(t, err)
		second := make(chan string, 1)
		w.Journal().OnAppend(func(before bool, _ lifecycle.Lease, r lifecycle.Record) error {
			if !before && r.Run == first && r.Type == lifecycle.RecordEnd {
				go func() {
					id, err := jobs.Order(t.Context(), reboot)
					assert.NoError(t, err)
					second <- id
				}()
				time.Sleep(time.Second)
			}
			return nil
		})
		require.NoError(t, jobs.Run(t.Context(), first))
		require.NotEqual(t, first, <-second)
	})
}

// endsMeanwhile is a journal in which a run ends right before somebody looks who has its node.
type endsMeanwhile struct {
	*journal.Memory
	run lifecycle.Lease
}

func (j endsMeanwhile) Acquire(ctx context.Context, target, run, owner string) (lifecycle.Lease, error) {
	err := errors.Join(j.Append(ctx, j.run, lifecycle.Record{Type: lifecycle.RecordEnd, State: lifecycle.Done}), j.Release(ctx, j.run))
	if err != nil {
		return lifecycle.Lease{}, err
	}
	return j.Memory.Acquire(ctx, target, run, owner)
}

// A node whose run ends while Free looks is not free if the node also waits in a rollout.
func TestFreeWhileARunEnds(t *testing.T) {
	n := fakes.New(fakes.Layout{Workers: 1}).Site()
	j := n.Journal.(*journal.Memory)
	waits, err := site.NewJobs(n, crus.Session{}, maintenance.Service{}).Order(t.Context(), site.Order{Verb: "rebuild", Hosts: []string{"ncn-w001"}, Job: true})
	require.NoError(t, err)
	run, err := j.Acquire(t.Context(), "ncn-w001", "r1", "me")
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), run, lifecycle.Record{Type: lifecycle.RecordPlan, Plan: &lifecycle.PlanRecord{Kind: "ncn.validate", Target: "ncn-w001"}}))
	require.ErrorContains(t, site.Free(t.Context(), endsMeanwhile{j, run}, "ncn-w001"), waits)
}
