package main

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/job"
)

// serveStandaloneLab runs the server, with the lab's own files, for three hosts.
func serveStandaloneLab(t *testing.T) (*lab.Lab, client) {
	dir := t.TempDir()
	l, err := lab.Start(t.Context(), lab.Config{Dir: dir, Standalone: 3, Speed: 1000})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	config := listenOnAnyPort(t, l)

	cmd, url, _ := startServer(t, l.ServerConfigPath())
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context kills it
	return l, client{t, url, fetchToken(t, dir, config)}
}

func (c client) awaitJob(id string) job.Status {
	for end := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) {
		var status job.Status
		require.Equal(c.t, 200, c.sendRequest("GET", "/jobs/"+id+"/detail", "", &status))
		if status.State != lifecycle.StateOpen {
			return status
		}
		require.True(c.t, time.Now().Before(end), "the job does not end: %v", status)
	}
}

func TestFenixSessionWithoutKubernetes(t *testing.T) {
	l, c := serveStandaloneLab(t)
	var session struct {
		ID    string `json:"session_id"`
		State string `json:"state"`
	}

	require.Equal(t, 200, c.sendRequest("POST", "/v1/maintenance", `{
		"hosts": [], "state": "MAINTENANCE", "maintenance_at": "2020-05-17 22:30:15",
		"workflow": "default", "metadata": {},
		"actions": [
			{"plugin": "prepare", "type": "pre"},
			{"plugin": "patch_os", "type": "host", "metadata": {"bundle": "kernel"}},
			{"plugin": "finalize", "type": "post"}]}`, &session))
	status := c.awaitJob(session.ID)

	require.Equal(t, 200, c.sendRequest("GET", "/v1/maintenance/"+session.ID, "", &session))
	require.Equal(t, "MAINTENANCE_DONE", session.State, status.Message)

	var actions []string
	for _, host := range status.Hosts {
		for _, step := range host.Steps {
			if name, ok := strings.CutPrefix(step.ID, "action-"); ok && step.Outcome == lifecycle.OutcomeDone {
				actions = append(actions, name)
			}
		}
	}
	require.Equal(t, []string{"prepare", "patch_os", "patch_os", "patch_os", "finalize"}, actions)

	for _, m := range l.Cluster().Machines() {
		patched, _ := m.ReadFile("/etc/patch_os")
		require.Contains(t, string(patched), "bundle=kernel", m.Name())
	}
	require.Empty(t, l.Violations())
}

func TestMetricsShowTheLockFile(t *testing.T) {
	_, c := serveStandaloneLab(t)
	var status job.Status
	const powerOff = `{"kind": "ncn", "spec": {"op": "power-off", "hosts": ["host1"]}}`
	require.Equal(t, 202, c.sendRequest("POST", "/jobs", powerOff, &status))
	c.awaitJob(status.ID)

	resp, err := http.Get(c.url + "/metrics")

	require.NoError(t, err)
	defer resp.Body.Close()
	metrics, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Contains(t, string(metrics), "lifecycle_maintenance_lock_start_time_seconds{")
	require.NotRegexp(t, `lifecycle_collector_success\S* 0`, string(metrics))
}
