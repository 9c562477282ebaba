package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/examples/server/bearer"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// scenario is one request, written down for each of the four ways into the library.
type scenario struct {
	name    string
	host    string
	prepare func(t *testing.T, s *site.Site)

	verb       func(ctx context.Context, h ncn.Host) error
	spec       ncn.Spec // without Hosts
	path, body string   // of a POST
	command    string   // without the host

	outcome outcome
	node    string // the host afterwards, as in effects.Nodes; "" if nothing may be changed at all
}

// outcome is how a request ended, as far as all four ways can tell.
type outcome string

const (
	done    outcome = "done"
	refused outcome = "refused"
	locked  outcome = "locked"
)

var newImage = &bss.Image{Path: "ncn-images/k8s", Version: "0.1.110"}

var scenarios = []scenario{{
	name: "rebuild of a worker with an image", host: "ncn-w001",
	verb: func(ctx context.Context, h ncn.Host) error {
		return ncn.Rebuild(ctx, h, ncn.Worker, ncn.Image(newImage.Path, newImage.Version))
	},
	spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Image: newImage},
	path: "/ncn/rebuild", body: `{"hosts": ["ncn-w001"], "imageId": "ncn-images/k8s/0.1.110"}`,
	command: "rebuild --image ncn-images/k8s:0.1.110",
	outcome: done, node: "installation 2, rebooted true, ncn-images/k8s/0.1.110, on, armed false, ready, 1 backups",
}, {
	name: "reboot of a master", host: "ncn-m002",
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Reboot(ctx, h) },
	spec: ncn.Spec{Op: ncn.OpReboot}, path: "/ncn/ncn-m002/reboot", command: "reboot",
	outcome: done, node: "installation 1, rebooted true, ncn-images/k8s/0.1.109, on, armed false, ready, 0 backups",
}, {
	name: "rebuild of a storage node", host: "ncn-s002",
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Rebuild(ctx, h, ncn.Storage) },
	spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Storage},
	path: "/ncn/rebuild", body: `{"hosts": ["ncn-s002"]}`, command: "rebuild",
	outcome: done, node: "installation 2, rebooted true, ncn-images/ceph/0.1.109, on, armed false, , 1 backups",
}, {
	name: "drain", host: "ncn-w002",
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Drain(ctx, h) },
	spec: ncn.Spec{Op: ncn.OpDrain}, path: "/kubernetes/ncn-w002/drain", command: "drain",
	outcome: done, node: "installation 1, rebooted false, ncn-images/k8s/0.1.109, on, armed false, cordoned, 0 backups",
}, {
	name: "backup", host: "ncn-m001",
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Backup(ctx, h) },
	spec: ncn.Spec{Op: ncn.OpBackup}, path: "/ncn/ncn-m001/backup", command: "step backup",
	outcome: done, node: "installation 1, rebooted false, ncn-images/k8s/0.1.109, on, armed false, ready, 1 backups",
}, {
	name: "waiver of a quorum check", host: "ncn-w001",
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Reboot(ctx, h, ncn.Waive("quorum", "haste")) },
	spec: ncn.Spec{Op: ncn.OpReboot, Waive: ncn.Waivers{"quorum": "haste"}},
	path: "/ncn/reboot", body: `{"hosts": ["ncn-w001"], "waive": {"quorum": "haste"}}`,
	command: "reboot --waive quorum=haste",
	outcome: refused,
}, {
	name: "rebuild with an unknown configuration", host: "ncn-w001",
	verb: func(ctx context.Context, h ncn.Host) error {
		return ncn.Rebuild(ctx, h, ncn.Worker, ncn.Configuration("x"))
	},
	spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Configuration: "x"},
	path: "/ncn/rebuild", body: `{"hosts": ["ncn-w001"], "desiredCfsConfig": "x"}`,
	command: "rebuild --configuration x",
	outcome: refused,
}, {
	name: "reboot with an image", host: "ncn-w001",
	verb: func(ctx context.Context, h ncn.Host) error {
		return ncn.Reboot(ctx, h, ncn.Image(newImage.Path, newImage.Version))
	},
	spec: ncn.Spec{Op: ncn.OpReboot, Image: newImage},
	path: "/ncn/reboot", body: `{"hosts": ["ncn-w001"], "imageId": "ncn-images/k8s/0.1.110"}`,
	command: "reboot --image ncn-images/k8s:0.1.110",
	outcome: refused,
}, {
	name: "wipe of a worker with pods", host: "ncn-w001",
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Wipe(ctx, h, ncn.Worker) },
	spec: ncn.Spec{Op: ncn.OpWipe, Role: ncn.Worker}, path: "/ncn/ncn-w001/wipe", command: "step wipe",
	outcome: refused,
}, {
	name: "rebuild of a node that an open job has", host: "ncn-w001",
	prepare: func(t *testing.T, s *site.Site) {
		id, err := s.Jobs().Submit(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w002", "ncn-w001"}})
		require.NoError(t, err)
		require.NoError(t, s.Jobs().Pause(t.Context(), id, "the server must not begin it"))
	},
	verb: func(ctx context.Context, h ncn.Host) error { return ncn.Rebuild(ctx, h, ncn.Worker) },
	spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker},
	path: "/ncn/rebuild", body: `{"hosts": ["ncn-w001"]}`, command: "rebuild",
	outcome: locked,
}}

var ways = map[string]func(t *testing.T, l *lab.Lab, s *site.Site, c scenario) outcome{
	"library": func(t *testing.T, _ *lab.Lab, s *site.Site, c scenario) outcome {
		return outcomeOf(t, c.verb(t.Context(), s.NCN.Host(c.host)))
	},
	"job": func(t *testing.T, _ *lab.Lab, s *site.Site, c scenario) outcome {
		c.spec.Hosts = []string{c.host}
		return outcomeOf(t, s.Jobs().Run(t.Context(), c.spec))
	},
	"REST": requestOverHTTP,
	"CLI": func(t *testing.T, l *lab.Lab, _ *site.Site, c scenario) outcome {
		code, _, said := runOn(l, append(strings.Fields(c.command), c.host, "--confirm", c.host)...)
		t.Log(said)
		return map[int]outcome{exitOK: done, exitUsage: refused, exitRefused: refused, exitLocked: locked}[code]
	},
}

// A request has the same outcome and the same effects on the cluster, whichever way it takes.
func TestAllWaysHaveEqualEffects(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for nodes in real time")
	}
	for _, c := range scenarios {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var first *effects
			for _, way := range slices.Sorted(maps.Keys(ways)) {
				l := startLab(t, lab.Config{Masters: 3, Workers: 3, Storage: 3})
				s, before := loadSite(t, l), l.Nodes()
				if c.prepare != nil {
					c.prepare(t, s)
				}
				require.Equal(t, c.outcome, ways[way](t, l, s, c), way)
				got := readEffects(t, l, s, before)
				if c.node == "" {
					require.Empty(t, got.Calls, way)
				} else {
					require.Equal(t, c.node, got.Nodes[c.host], way)
				}
				if first == nil {
					first = &got
				}
				require.Equal(t, *first, got, way)
				require.Empty(t, l.Violations(), way)
			}
		})
	}
}

func outcomeOf(t *testing.T, err error) outcome {
	t.Log(err)
	switch {
	case err == nil:
		return done
	case lifecycle.KindOf(err) == lifecycle.Conflict:
		return locked
	case lifecycle.KindOf(err) == lifecycle.Invalid, lifecycle.KindOf(err) == lifecycle.Precondition:
		return refused
	}
	return outcome(err.Error())
}

// effects are the state of all nodes, and the kinds of calls that changed something.
type effects struct {
	Nodes map[string]string
	Calls map[string]bool
}

func readEffects(t *testing.T, l *lab.Lab, s *site.Site, before []lab.Node) effects {
	e := effects{Nodes: map[string]string{}, Calls: map[string]bool{}}
	for _, call := range l.Cluster().Calls() {
		if call.Op == fakes.KubeDeleteObject && strings.HasSuffix(call.Detail, "-failover") {
			continue // a switchover is requested again if Patroni answers between two reads
		}
		if call.Op != fakes.Exec {
			call.Name = "" // the names of pods and backups differ from run to run
		}
		e.Calls[fmt.Sprintf("%s %s %s", call.Host, call.Op, call.Name)] = true
	}
	for i, n := range l.Nodes() {
		states, err := s.NCN.NodeStates(t.Context(), n.Name)
		require.NoError(t, err)
		backups, err := backup.List(t.Context(), s.NCN.Backups, n.Name)
		require.NoError(t, err)
		e.Nodes[n.Name] = fmt.Sprintf("installation %d, rebooted %t, %s, %s, armed %t, %s, %d backups", n.Generation,
			n.BootID != before[i].BootID, states[0].RunningImage, n.Power, n.Armed, states[0].Kubernetes, len(backups))
	}
	return e
}

// requestOverHTTP starts a server, sends the request, and waits for the job that it makes.
func requestOverHTTP(t *testing.T, l *lab.Lab, s *site.Site, c scenario) outcome {
	var config struct {
		Tokens struct {
			bearer.Config
			URL string
		}
	}
	text, err := os.ReadFile(l.ServerConfigPath())
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(text, &config))
	server := api.New(api.Config{Site: s.NCN, Jobs: s.Jobs(), Authorize: bearer.New(config.Tokens.Config).Authorize})
	ctx, stop := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer stop()
	serving.Go(func() { assert.NoError(t, server.Serve(ctx)) })

	req := httptest.NewRequestWithContext(ctx, http.MethodPost, c.path, strings.NewReader(c.body))
	req.Header.Set("Authorization", "Bearer "+fetchToken(t, s, config.Tokens.URL))
	reply := httptest.NewRecorder()
	server.Handler().ServeHTTP(reply, req)
	t.Log(reply.Code, reply.Body)
	if reply.Code != http.StatusAccepted {
		// The API has only 400 for a refusal. The message of a conflict names the open job.
		open, err := s.Jobs().List(ctx, job.Filter{Open: true})
		require.NoError(t, err)
		if reply.Code == http.StatusBadRequest && len(open) > 0 && strings.Contains(reply.Body.String(), open[0].ID) {
			return locked
		}
		return map[int]outcome{http.StatusOK: done, http.StatusBadRequest: refused}[reply.Code]
	}
	var status job.Status
	require.NoError(t, json.Unmarshal(reply.Body.Bytes(), &status))
	status, err = s.Jobs().Wait(ctx, status.ID)
	require.NoError(t, err)
	return outcomeOf(t, status.Err())
}

func fetchToken(t *testing.T, s *site.Site, url string) string {
	client, err := s.NCN.Credentials.Credential(t.Context(), "token")
	require.NoError(t, err)
	req, err := http.NewRequest(http.MethodPost, url, strings.NewReader("grant_type=client_credentials"))
	require.NoError(t, err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.SetBasicAuth(client.Username, client.Password.Reveal())
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	var answer struct {
		Token string `json:"access_token"`
	}
	require.NoError(t, json.Unmarshal(body, &answer))
	return answer.Token
}
