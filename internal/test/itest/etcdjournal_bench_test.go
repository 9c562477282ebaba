package itest_test

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

var benchHosts = flag.Int("journal.hosts", 0, "size of the job that TestEtcdJournalCost measures; 0 skips the test")

type idleSpec struct{ Hosts []string }

func (idleSpec) JobKind() string { return "idle" }

// idleKind runs five steps on each host, 100 hosts at a time. A step only checks its lease, so all
// time is spent on the journal.
func idleKind() job.Kind {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		p := &lifecycle.Plan{Kind: "idle.run", Target: host}
		for _, id := range []string{"drain", "reboot", "wait", "check", "resume"} {
			p.Steps = append(p.Steps, lifecycle.Step{
				ID: id, Summary: id + " " + host, Effect: lifecycle.Idempotent, Do: lifecycle.CheckLease,
			})
		}
		return p, nil
	}

	newRollout := func(_ string, spec idleSpec, _ struct{}) (*rollout.Rollout, error) {
		return &rollout.Rollout{
			Hosts: spec.Hosts, Policy: rollout.Policy{MaxConcurrent: 100}, Plan: plan,
			Planner: func(ctx context.Context, _ string, _, _ json.RawMessage) (*lifecycle.Plan, error) {
				return plan(ctx, "")
			},
		}, nil
	}
	return job.Define(job.Definition[idleSpec, struct{}]{Rollout: newRollout})
}

// TestEtcdJournalCost measures the time, size and requests of a large job, on three members
// that sync their disks.
func TestEtcdJournalCost(t *testing.T) {
	if *benchHosts == 0 {
		t.Skip("make -C internal/test bench sets -journal.hosts")
	}

	e := startJournalEtcd(t, buildCommand(t, "./etcdmember"), 3, "--unsafe-no-fsync=false")
	j := openJournal(t, e.journalConfig())
	ctx := t.Context()
	jobs := job.New(j, idleKind())

	measure := func(what string, f func() error) {
		requests, etcdCPU := e.sumMetric(t, requestsMetric), e.sumMetric(t, cpuMetric)
		ownCPU := readCPUTime(t)
		began := time.Now()
		require.NoError(t, f())
		t.Logf("etcd journal: %s: %v; CPU time: controller %.2f s, members %.2f s; %.0f requests",
			what, time.Since(began).Round(time.Millisecond), (readCPUTime(t) - ownCPU).Seconds(),
			e.sumMetric(t, cpuMetric)-etcdCPU, e.sumMetric(t, requestsMetric)-requests)
	}

	var id string
	measure(fmt.Sprintf("submit %d hosts", *benchHosts), func() (err error) {
		id, err = jobs.Submit(ctx, idleSpec{hostNames(*benchHosts)})
		return err
	})
	measure("run the job", func() error { return jobs.Execute(ctx, id) })
	measure("get the job", func() error { _, err := jobs.Get(ctx, id); return err })

	queries := map[string]journal.Query{
		"open runs":          {Open: true},
		"one host":           {Target: "nid000001"},
		"the newest 20 runs": {Limit: 20},
		"all runs":           {},
	}
	for what, q := range queries {
		measure("find "+what, func() error { _, err := j.Find(ctx, q); return err })
	}

	c := e.newClient(t)
	status, err := c.Status(ctx, e.nodes[0].http)
	require.NoError(t, err)
	_, err = c.Compact(ctx, status.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	_, err = c.Defragment(ctx, e.nodes[0].http)
	require.NoError(t, err)
	compacted, err := c.Status(ctx, e.nodes[0].http)
	require.NoError(t, err)
	t.Logf("etcd journal: size: %d MB, and %d MB after compaction", status.DbSize/1e6, compacted.DbSize/1e6)
}

func readCPUTime(t *testing.T) time.Duration {
	t.Helper()
	var usage syscall.Rusage
	require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

const (
	requestsMetric = "grpc_server_started_total"
	cpuMetric      = "process_cpu_seconds_total"
)

// sumMetric returns the sum of a Prometheus counter over all members and labels.
func (e *etcdNodes) sumMetric(t *testing.T, name string) (total float64) {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, n := range e.nodes {
		resp, err := client.Get(n.http + "/metrics")
		require.NoError(t, err)
		for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
			if fields := strings.Fields(lines.Text()); len(fields) == 2 && strings.HasPrefix(fields[0], name) {
				count, err := strconv.ParseFloat(fields[1], 64)
				require.NoError(t, err)
				total += count
			}
		}
		require.NoError(t, resp.Body.Close())
	}
	return total
}
