package maintenance_test

import (
	"context"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

const allWorkersBody = `{
	"hosts": [], "state": "MAINTENANCE", "maintenance_at": "2020-05-17 22:30:15", "workflow": "default",
	"metadata": {},
	"actions": [
		{"plugin": "prepare", "type": "pre"},
		{"plugin": "patch_os", "type": "host"},
		{"plugin": "finalize", "type": "post"}
	]
}`

// sessionForAllWorkers returns a session that is due, and has one action of each type.
func sessionForAllWorkers(t testing.TB) maintenance.Session {
	return mustParseSession(t, allWorkersBody)
}

func mustParseSession(t testing.TB, body string) maintenance.Session {
	t.Helper()
	var session maintenance.Session
	require.NoError(t, session.Merge([]byte(body)))
	return session
}

// testCluster is a fake cluster with plug-ins that record their runs.
type testCluster struct {
	*fakes.Cluster
	mu        sync.Mutex
	completed []string        // for example, "patch_os ncn-w001"
	broken    map[string]bool // the runs that fail, in the same form
}

// newTestCluster advances the synctest clock to 2026-03-01 08:00, and returns a new cluster.
func newTestCluster(t *testing.T, layout fakes.Layout) *testCluster {
	time.Sleep(time.Until(time.Date(2026, 3, 1, 8, 0, 0, 0, time.UTC)))
	return &testCluster{Cluster: fakes.NewCluster(t, layout), broken: map[string]bool{}}
}

// repairPlugins lets all further runs succeed.
func (c *testCluster) repairPlugins() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.broken)
}

// takeCompleted returns the plug-in runs that have succeeded since its last call.
func (c *testCluster) takeCompleted() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	completed := c.completed
	c.completed = nil
	return completed
}

// recordingPlugin is a plug-in that must not be run twice on a host, nor on a host that is in
// service.
func (c *testCluster) recordingPlugin(plugin string, phase ncn.Phase) ncn.Action {
	return newPlugin(plugin, phase, ncn.Steps(func(t ncn.Task) []lifecycle.Step {
		name := strings.TrimSpace(t.Name + " " + t.Host.Name)
		return []lifecycle.Step{{
			Effect: lifecycle.OneShot,
			Done: func(context.Context) (bool, error) {
				c.mu.Lock()
				defer c.mu.Unlock()
				return slices.Contains(c.completed, name), nil
			},
			Do: func(ctx context.Context) error {
				if t.Host.Name != "" {
					n, err := c.Kube().Node(ctx, t.Host.Name)
					if err != nil {
						return lifecycle.Internal.Errorf("cannot read the Node: %v", err)
					}
					if !strings.HasPrefix(kube.CordonedBy(n), t.Job) {
						return lifecycle.Internal.Errorf("%s is in service", t.Host.Name)
					}
				}

				c.mu.Lock()
				defer c.mu.Unlock()
				if c.broken[name] {
					return lifecycle.Wrap(lifecycle.Precondition.Errorf("no power"), t.Host.Name)
				}
				c.completed = append(c.completed, name)
				return nil
			},
		}}
	}))
}

func newPlugin(name string, phase ncn.Phase, work ncn.Work) ncn.Action {
	return ncn.Action{Name: name, Phase: phase, Applies: ncn.OnRequest, Do: work}
}

func rebootAndRebuildWorkflows() map[string]ncn.Spec {
	return map[string]ncn.Spec{"reboot": {Op: ncn.OpReboot}, "rebuild": {Op: ncn.OpRebuild, Role: ncn.Worker}}
}

// fqdnInventory is an inventory that knows the nodes by their names in a domain, too.
type fqdnInventory struct{ lifecycle.Inventory }

func (i fqdnInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	return i.Inventory.Node(ctx, strings.TrimSuffix(name, ".lab.example"))
}

// sessionService is one process that serves sessions. Tests may change Config until they call jobs.
type sessionService struct {
	maintenance.Config
	jobs func() *job.Service
}

// newSessionService returns a process that serves sessions, from its first call until ctx ends.
func (c *testCluster) newSessionService(
	ctx context.Context, j journal.Journal, opts ...lifecycle.Option,
) *sessionService {
	site := c.Site()
	site.Journal = j
	site.Inventory = fqdnInventory{site.Inventory}
	site.Actions = []ncn.Action{
		c.recordingPlugin("prepare", ncn.BeforeJob), c.recordingPlugin("patch_os", ncn.Drained),
		c.recordingPlugin("flash_bios", ncn.Drained), c.recordingPlugin("update_fw", ncn.Booted),
		c.recordingPlugin("finalize", ncn.AfterJob),
	}

	service := &sessionService{Config: maintenance.Config{Site: site, Workflows: rebootAndRebuildWorkflows()}}
	service.jobs = sync.OnceValue(func() *job.Service {
		jobs := job.New(j, maintenance.Kind(service.Config)).With(opts...)
		go func() { _ = jobs.Serve(ctx) }()
		return jobs
	})
	return service
}

func (s *sessionService) sessionState(ctx context.Context, id string) (string, error) {
	status, err := s.jobs().Get(ctx, id)
	return maintenance.StateOf(status), err
}

// updateSession merges a JSON object into a session, as PUT does.
func (s *sessionService) updateSession(t *testing.T, id, change string) error {
	t.Helper()
	status, err := s.jobs().Get(t.Context(), id)
	require.NoError(t, err)
	session, err := job.SpecOf[maintenance.Session](status)
	require.NoError(t, err)
	require.NoError(t, session.Merge([]byte(change)))
	return s.jobs().Update(t.Context(), id, session)
}

// echoSource is a source that has every file: the content is the URL.
type echoSource struct{}

func (echoSource) Copy(_ context.Context, url string, w io.Writer, _ int64) error {
	_, err := io.WriteString(w, url)
	return err
}

// heldSource is an echoSource whose downloads wait until release is closed.
type heldSource struct{ release chan struct{} }

func (s heldSource) Copy(ctx context.Context, url string, w io.Writer, limit int64) error {
	select {
	case <-s.release:
		return echoSource{}.Copy(ctx, url, w, limit)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// waitForSession waits until the session has ended, and returns its Fenix state.
func waitForSession(t *testing.T, service *sessionService, id string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Hour)
	defer cancel()
	status, err := service.jobs().Wait(ctx, id)
	require.NoError(t, err)
	return maintenance.StateOf(status)
}

// requireCordoned fails unless exactly these hosts are cordoned.
func (c *testCluster) requireCordoned(t *testing.T, hosts ...string) {
	t.Helper()
	nodes, err := c.Kube().Nodes(t.Context())
	require.NoError(t, err)

	var cordoned []string
	for _, node := range nodes {
		if node.Unschedulable {
			cordoned = append(cordoned, node.Name)
		}
	}
	require.ElementsMatch(t, hosts, cordoned)
}

func (c *testCluster) requireNoHostCordoned(t *testing.T) {
	t.Helper()
	c.requireCordoned(t)
}

// defaultWorkflow drains each host and runs the plug-ins, without a reboot.
const defaultWorkflow = "default"

// newSession returns a session that is due, and names the plug-ins for each host.
func newSession(workflow string, plugins []ncn.Action, hosts ...string) maintenance.Session {
	session := maintenance.Session{
		Hosts: hosts, State: "MAINTENANCE", Workflow: workflow, StartAt: maintenance.Time{Time: time.Unix(1, 0)},
	}
	for _, p := range plugins {
		session.Actions = append(session.Actions, maintenance.Action{Plugin: p.Name, Type: maintenance.ActionHost})
	}
	return session
}

// runSession runs all of the site's actions on one host at a time. It returns the largest number of
// machines that were down at once, during the session or in the minute after it.
func runSession(
	t *testing.T, cluster *testCluster, site *ncn.Site, workflow string, hosts ...string,
) (mostDown int, err error) {
	jobs := newJobs(site)
	session := newSession(workflow, site.Actions, hosts...)
	done := make(chan error, 1)
	go func() {
		err := jobs.Run(t.Context(), session)
		time.Sleep(time.Minute)
		done <- err
	}()

	for {
		select {
		case err := <-done:
			return mostDown, err
		case <-time.After(2 * time.Second):
			mostDown = max(mostDown, len(slices.DeleteFunc(cluster.Machines(), (*fakes.Machine).IsUp)))
		}
	}
}

func pluginFromFunc(name string, do func(ctx context.Context, host string) error) ncn.Action {
	return newPlugin(name, ncn.Drained, ncn.Func(func(ctx context.Context, t ncn.Task) error {
		return do(ctx, t.Node.Name)
	}))
}

func siteWithPlugins(cluster *testCluster, plugins ...ncn.Action) *ncn.Site {
	site := cluster.Site()
	site.Actions = plugins
	return site
}

func nineNodes() fakes.Layout { return fakes.Layout{Masters: 3, Workers: 3, Storage: 3} }

func newJobs(site *ncn.Site) *job.Service {
	config := maintenance.Config{Site: site, Workflows: rebootAndRebuildWorkflows()}
	return job.New(site.Journal, ncn.Kind(site), maintenance.Kind(config))
}

// canceledContext is for a session service that accepts requests, but runs no sessions.
func canceledContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}
