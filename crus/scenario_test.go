package crus_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/power"
)

// scenario is a session with default settings on a cluster in memory.
type scenario struct {
	*computemodel.Admin
	t       *testing.T
	cluster *fakes.Cluster
	session crus.Session
	nodes   []string
}

func newScenario(t *testing.T, cluster *fakes.Cluster, session crus.Session) *scenario {
	compute := fakeaccess.ClusterOf(cluster).ComputeAdmin()
	return &scenario{Admin: compute, t: t, cluster: cluster, session: session, nodes: compute.Nodes()}
}

// size is the number of nodes in a scenario, and its session's UpgradeStepSize.
type size struct{ nodes, step int }

// handlerTransport serves HTTP requests in memory.
type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response := httptest.NewRecorder()
	h.ServeHTTP(response, r.Clone(r.Context()))
	return response.Result(), nil
}

// runScenario runs f in each order, once with the fake of BOS and once with package bos over the
// wire.
func runScenario(t *testing.T, size size, f func(*testing.T, *scenario)) {
	for _, order := range []crus.Order{crus.OrderSteps, crus.OrderAsFree} {
		t.Run(string(order), func(t *testing.T) {
			for _, transport := range []string{"memory", "wire"} {
				t.Run(transport, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						cluster, _ := newTestCluster(t, size.nodes)
						session := newTestSession(cluster)
						session.UpgradeStepSize = size.step
						session.Order = order
						session.Journal = cluster.Journal()
						if transport == "wire" {
							session.Boot = newBOSClient(cluster)
						}

						f(t, newScenario(t, cluster, session))
					})
				})
			}
		})
	}
}

// newBOSClient returns the real BOS client, connected to the fake cluster's HTTP API.
func newBOSClient(cluster *fakes.Cluster) crus.Boot {
	client := &http.Client{Transport: handlerTransport{fakehttp.New(fakehttp.Config{Cluster: cluster})}}
	groups := hsm.New(hsm.Config{URL: "http://gw.test/apis/smd/hsm/v2", HTTP: client})
	return bos.New(bos.Config{URL: "http://gw.test/apis/bos", HTTP: client, Inventory: groups})
}

func (s *scenario) runSession() error { return runSession(s.t, s.cluster, s.session) }

// firstNodes returns the nodes that boot first on an idle machine.
func (s *scenario) firstNodes() []string {
	if s.session.Order == crus.OrderAsFree {
		return s.nodes[:1]
	}
	return s.nodes[:s.session.UpgradeStepSize]
}

// outOfServiceNodes returns the nodes that take no jobs.
func (s *scenario) outOfServiceNodes() []string {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(node string) bool {
		state, _ := s.SlurmState(node)
		return state == "IDLE" || state == "ALLOCATED"
	})
}

// afterFirstStart calls f some time after the first request for a reboot.
func (s *scenario) afterFirstStart(delay time.Duration, f func()) {
	var isSeen atomic.Bool
	s.cluster.OnCall(nil, func(call fakes.Call) error {
		if call.Op == fakes.BOSStart && !isSeen.Swap(true) {
			time.AfterFunc(delay, f)
		}
		return nil
	})
}

func (s *scenario) resumeNodes(nodes ...string) {
	require.NoError(s.t, s.session.WLM.Resume(context.Background(), nodes))
}

// requireNoJobKilled waits for any late reboot, and checks that no reboot has killed a job.
func (s *scenario) requireNoJobKilled() {
	time.Sleep(6 * time.Hour)
	require.Empty(s.t, s.KilledJobs())
}

// submitToService submits the session to a service that runs until the test ends.
func (s *scenario) submitToService() (*job.Service, string) {
	jobs := job.New(s.cluster.Journal(), crus.Kind(s.session))
	go func() { _ = jobs.Serve(s.t.Context()) }()
	id, err := jobs.Submit(s.t.Context(), s.session.Spec)
	require.NoError(s.t, err)
	return jobs, id
}

// runWithBMCs runs f with the defaults of ncnctl, on nodes that are booted through their BMCs.
func runWithBMCs(t *testing.T, size size, f func(*testing.T, *scenario)) {
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, size.nodes)
		boot := direct.New(direct.Config{
			Power: compute.Power(), WLM: cluster.Slurm(),
			BMC: func(_ context.Context, node string) (power.BMC, error) { return compute.BMC(node), nil },
		})
		session := crus.Session{Boot: boot, WLM: cluster.Slurm(), Journal: cluster.Journal(), Spec: crus.Spec{
			Partition: "batch", Order: crus.OrderAsFree, UpgradeStepSize: size.step, WorkloadManagerType: "slurm",
		}}

		f(t, newScenario(t, cluster, session))
	})
}

// useScontrolReboot boots the nodes as docs/guides/slurm.md says.
func (s *scenario) useScontrolReboot(cfg computemodel.SlurmConfig) {
	s.ConfigureSlurm(cfg)
	s.session.Boot = direct.New(direct.Config{WLM: s.session.WLM, Command: s.ScontrolReboot, CommandUsesWLM: true})
}

var slurmForReboots = computemodel.SlurmConfig{HasRebootProgram: true, ResumeTimeout: 20 * time.Minute}

// killNodes powers the nodes off, and keeps them from booting again.
func (s *scenario) killNodes(nodes ...string) {
	for _, node := range nodes {
		s.SetBootFault(node, memcompute.NeverBoots)
		s.PowerOff(node)
	}
}

// runJob runs the session as a job, and returns its final status.
func (s *scenario) runJob() job.Status {
	jobs, id := s.submitToService()
	_, err := jobs.Wait(s.t.Context(), id)
	require.NoError(s.t, err)
	status, err := jobs.Get(s.t.Context(), id, job.WithSteps)
	require.NoError(s.t, err)
	return status
}

func hostNamed(status job.Status, name string) job.HostStatus {
	return status.Hosts[slices.IndexFunc(status.Hosts, func(h job.HostStatus) bool { return h.Name == name })]
}

func (s *scenario) requireBoots(want int, nodes ...string) {
	s.t.Helper()
	for _, node := range nodes {
		require.Equal(s.t, want, s.BootCount(node), node)
	}
}

// watchEmptyNodes samples the drained nodes without a job, until the function is called. The result
// is the most that two samples in a row have seen, because a session needs one poll to notice.
func (s *scenario) watchEmptyNodes() func() int {
	stop, result := make(chan struct{}), make(chan int)
	go func() {
		most, last := 0, 0
		for {
			select {
			case <-stop:
				result <- most
				return
			case <-time.After(15 * time.Second):
			}

			now := 0
			for _, node := range s.nodes {
				state, _ := s.SlurmState(node)
				if strings.Contains(state, "+DRAIN") && !strings.Contains(state, "ALLOC") {
					now++
				}
			}
			most = max(most, min(last, now))
			last = now
		}
	}()
	return func() int { close(stop); return <-result }
}

// repairNodes undoes killNodes, with one boot.
func (s *scenario) repairNodes(nodes ...string) {
	for _, node := range nodes {
		s.SetBootFault(node, "")
		require.NoError(s.t, power.TurnOn(s.t.Context(), s.Power(), s.BMC(node)))
	}
	time.Sleep(time.Hour) // until the nodes are up
	s.resumeNodes(nodes...)
	time.Sleep(time.Minute) // Slurm pings a resumed node first
}
