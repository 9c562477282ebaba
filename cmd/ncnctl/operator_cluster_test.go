package main

import (
	"context"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// failAt makes all calls fail that a step makes for a host, until clearFault.
func (o operator) failAt(host, step string) {
	o.OnCall(func(c fakes.Call) error {
		if c.By.Target == host && c.By.Step == step {
			return lifecycle.Internal.Errorf("injected")
		}
		return nil
	}, nil)
}

// failCalls makes all calls of an operation return err, until clearFault.
func (o operator) failCalls(op fakes.Op, err error) {
	o.OnCall(func(c fakes.Call) error {
		if c.Op == op {
			return err
		}
		return nil
	}, nil)
}

func (o operator) clearFault() { o.OnCall(nil, nil) }

// keptFileOf returns a file that a rebuild must preserve on a CSM node.
func keptFileOf(host string) string {
	pathsByRole := map[string]string{
		"ncn-w": "/root/.ssh/id_rsa", "ncn-m": "/root/.config/sat/sat.toml", "ncn-s": "/etc/ceph/own.conf",
	}
	return pathsByRole[strings.TrimRight(host, "0123456789")]
}

func (o operator) writeKeptFile(host, text string) {
	require.NoError(o.t, o.Machine(host).PutFile(keptFileOf(host), fakes.File{Mode: 0o600, Data: []byte(text)}))
}

// requireInService checks that a host is healthy and uncordoned, and that its kept file contains
// text.
func (o operator) requireInService(host, text string) {
	got, _ := o.Machine(host).ReadFile(keptFileOf(host))
	require.Equal(o.t, text, string(got))

	require.NoError(o.t, ncn.CheckHealthy(o.t.Context(), o.Site().Host(host)))
	states, err := o.Site().NodeStates(o.t.Context(), host)
	require.NoError(o.t, err)
	require.Empty(o.t, states[0].Problems)
	require.Empty(o.t, states[0].CordonedBy)
	require.Empty(o.t, o.Check())
}

// backUp writes "mine" to the host's kept file, and backs up the host.
func (o operator) backUp(host string) {
	o.writeKeptFile(host, "mine")
	require.NoError(o.t, ncn.Backup(o.t.Context(), o.Site().Host(host)))
	time.Sleep(time.Minute) // the next job is the host's newest
}

// turnOff cuts a host's power outside of any job, and waits until the cluster has noticed.
func (o operator) turnOff(host string) {
	bmc := power.BMC{Host: o.Machine(host).BMC()}
	require.NoError(o.t, power.TurnOff(fakes.AllowUnsafe(o.t.Context()), o.Power(), bmc))
	time.Sleep(time.Hour)
}

// failJobAt runs a command whose job fails at a step of a host.
func (o operator) failJobAt(host, step, command string) {
	o.failAt(host, step)
	code, _ := o.runConfirmed(command)
	require.NotEqual(o.t, exitOK, code)
	o.clearFault()
}

// requestReboots marks nodes as needing a reboot, as a kernel update does.
func (o operator) requestReboots(nodes ...string) {
	for _, node := range nodes {
		require.NoError(o.t, o.Machine(node).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
	}
}

// listRebooted returns the nodes that were rebooted over SSH, in order.
func (o operator) listRebooted() (nodes []string) {
	for _, call := range o.Calls() {
		if call.Name == "ncn.reboot" {
			nodes = append(nodes, call.Host)
		}
	}
	return nodes
}

func (o operator) listJobs() []job.Status {
	all, err := job.New(o.Journal()).List(o.t.Context(), job.Filter{})
	require.NoError(o.t, err)
	return all
}

// addWebPods adds a Deployment whose pods start on ncn-w001, and a PodDisruptionBudget for it.
func (o operator) addWebPods(replicas int, budget kube.PodDisruptionBudget) {
	o.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "default", Name: "web", Replicas: replicas, On: []string{"ncn-w001"},
	})
	budget.Name = "web"
	budget.Selector = &kube.Selector{MatchLabels: map[string]string{"app": "web"}}
	o.Kubernetes().AddBudget(budget)
}

// refuseNode sets the check "idle", which fails for one node. With an empty name, it always passes.
func (o operator) refuseNode(name string, before ncn.CheckStage) {
	run := func(_ context.Context, task ncn.Task) error {
		if task.Node.Name == name {
			return lifecycle.Precondition.Errorf("a user is logged in")
		}
		return nil
	}
	o.site.Checks = []ncn.Check{{Name: "idle", Before: before, Applies: ncn.Always, Timeout: time.Minute, Run: run}}
}

func (o operator) locks() []ncn.MaintenanceLock {
	locks, err := o.site.MaintenanceLocks(o.t.Context())
	require.NoError(o.t, err)
	return locks
}

func (o operator) diskIDs(node string) (system, data string) {
	m := o.Machine(node)
	return "wwn-" + m.BlockDevice("/dev/sda").WWN, "wwn-" + m.BlockDevice("/dev/sdb").WWN
}

func (o operator) runningImage(node string) string {
	states, err := o.site.NodeStates(o.t.Context(), node)
	require.NoError(o.t, err)
	return states[0].RunningImage
}

func (o operator) getJob(id string) job.Status {
	status, err := o.newServer().Get(o.t.Context(), id)
	require.NoError(o.t, err)
	return status
}

// newServer returns the job service of another process that shares the journal.
func (o operator) newServer() *job.Service {
	s := o.Site()
	s.Journal = o.Journal().Process("server")
	return job.New(s.Journal, ncn.Kind(s))
}

// serve runs a server until the test ends.
func (o operator) serve() {
	ended := make(chan error, 1)
	go func() { ended <- o.newServer().Serve(o.t.Context()) }()
	o.t.Cleanup(func() { require.NoError(o.t, <-ended) })
}

func (o operator) newestJob() job.Status {
	list, err := o.newServer().List(context.Background(), job.Filter{Limit: 1})
	require.NoError(o.t, err)
	return list[0]
}
