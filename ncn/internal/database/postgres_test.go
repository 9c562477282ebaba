package database_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
)

const (
	pgName    = "cray-sls-postgres"
	leaderWAL = 5 << 30 // the leader's position in the write-ahead log
)

// addPostgres adds a healthy cluster whose member 0 leads.
func (s *stubKube) addPostgres(namespace, name string, members int) {
	s.putObject("postgresqls", namespace, name, nil, pgBody("Running", members))
	s.putObject("endpoints", namespace, name, pgRecord(name+"-0", time.Now()), map[string]any{})
	for i := range members {
		p := runningPod(namespace, fmt.Sprintf("%s-%d", name, i), fmt.Sprintf("ncn-w%03d", i%3+1),
			map[string]string{"application": "spilo", "cluster-name": name})
		p.Annotations["status"] = pgStatus(map[string]any{})
		if i > 0 {
			p.Annotations["status"] = pgStatus(map[string]any{"role": "replica"})
		}
		s.pods = append(s.pods, p)
	}
}

func pgBody(status string, members int) map[string]any {
	return map[string]any{
		"spec":   map[string]any{"numberOfInstances": members},
		"status": map[string]any{"PostgresClusterStatus": status},
	}
}

// pgRecord is a leader record as Patroni 2.1 writes it.
func pgRecord(leader string, renewed time.Time) map[string]string {
	return map[string]string{
		"acquireTime": "2023-04-12T09:14:05.123456+00:00", "leader": leader, "optime": strconv.Itoa(leaderWAL),
		"renewTime": renewed.UTC().Format("2006-01-02T15:04:05.999999") + "+00:00", "transitions": "4", "ttl": "30",
	}
}

// pgStatus is a leader's status annotation as Patroni 2.1 writes it, with changes; nil removes.
func pgStatus(change map[string]any) string {
	status := map[string]any{
		"conn_url": "postgres://10.32.0.12:5432/postgres", "api_url": "http://10.32.0.12:8008/patroni",
		"state": "running", "role": "master", "version": "2.1.1", "xlog_location": leaderWAL, "timeline": 7,
	}
	for k, v := range change {
		status[k] = v
		if v == nil {
			delete(status, k)
		}
	}
	text, _ := json.Marshal(status)
	return string(text)
}

// setMemberStatus publishes a replica's status for the member, with the given fields changed.
func (s *stubKube) setMemberStatus(member int, change map[string]any) {
	full := map[string]any{"role": "replica"}
	maps.Copy(full, change)
	s.findPod(fmt.Sprintf("%s-%d", pgName, member)).Annotations["status"] = pgStatus(full)
}

// setLeaderRecord replaces the leader record.
func (s *stubKube) setLeaderRecord(resource, name string, annotations map[string]string) {
	s.putObject("endpoints", "services", pgName, nil, map[string]any{})
	s.putObject(resource, "services", name, annotations, map[string]any{})
}

func TestPostgres(t *testing.T) {
	start := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // of synctest's clock
	renewedAgo := func(d time.Duration) map[string]string { return pgRecord(pgName+"-0", start.Add(-d)) }
	recordWith := func(key, value string) map[string]string {
		r := renewedAgo(0)
		r[key] = value
		if value == "" {
			delete(r, key)
		}
		return r
	}
	endpoints := func(r map[string]string) func(*stubKube) {
		return func(s *stubKube) { s.setLeaderRecord("endpoints", pgName, r) }
	}
	publishes := func(member int, change map[string]any) func(*stubKube) {
		return func(s *stubKube) { s.setMemberStatus(member, change) }
	}
	status := func(status string, n int) func(*stubKube) {
		return func(s *stubKube) {
			s.objects = map[kube.ObjectQuery][]kube.Object{}
			s.putObject("endpoints", "services", pgName, renewedAgo(0), nil)
			s.putObject("postgresqls", "services", pgName, nil, pgBody(status, n))
		}
	}
	pod := func(member int, change func(*kube.Pod)) func(*stubKube) {
		return func(s *stubKube) { change(s.findPod(fmt.Sprintf("%s-%d", pgName, member))) }
	}

	tests := map[string]struct {
		change     func(*stubKube)
		wantReason string // empty if healthy
	}{
		"healthy":             {func(*stubKube) {}, ""},
		"no clusters":         {func(s *stubKube) { clear(s.objects) }, ""},
		"two clusters":        {func(s *stubKube) { s.addPostgres("sma", "sma-postgres", 2) }, ""},
		"same name elsewhere": {func(s *stubKube) { s.addPostgres("other", pgName, 2) }, ""},
		"updating":            {status("Updating", 3), ""},
		"create failed": {
			status("CreateFailed", 3), `services/cray-sls-postgres: the Postgres operator reports "CreateFailed"`,
		},
		"no status":    {status("", 3), `the Postgres operator reports ""`},
		"switched off": {func(s *stubKube) { status("Running", 0)(s); endpoints(nil)(s); s.pods = nil }, ""},
		"scaled down":  {status("Running", 2), ""},
		"scaled up":    {status("Running", 4), "3 of 4 members are running"},

		"no record":            {endpoints(nil), "it has no leader"},
		"no leader":            {endpoints(recordWith("leader", "")), "it has no leader"},
		"renewed a minute ago": {endpoints(renewedAgo(time.Minute)), ""},
		"expired":              {endpoints(renewedAgo(time.Minute + time.Second)), "has not renewed its record since"},
		"clock a minute ahead": {endpoints(renewedAgo(-time.Minute)), ""},
		"clock far ahead":      {endpoints(renewedAgo(-time.Minute - time.Second)), "in the future"},
		"invalid ttl":          {endpoints(recordWith("ttl", "soon")), `has ttl "soon"`},
		"ttl overflows":        {endpoints(recordWith("ttl", "9999999999")), "has ttl"},
		"ttl of zero":          {endpoints(recordWith("ttl", "0")), "has ttl"},
		"invalid renewTime":    {endpoints(recordWith("renewTime", "now")), `renewed at "now"`},
		"leader is not a member": {
			endpoints(recordWith("leader", "cray-bss-postgres-0")),
			"leader cray-bss-postgres-0 is not one of its members",
		},
		"record names another leader": {
			endpoints(recordWith("leader", pgName+"-1")),
			"the leader record names cray-sls-postgres-1, but cray-sls-postgres-0 is leading",
		},

		"two leaders": {
			publishes(1, map[string]any{"role": "master"}),
			"more than one leader: cray-sls-postgres-0, cray-sls-postgres-1",
		},
		"master and primary": {publishes(1, map[string]any{"role": "primary"}), "more than one leader"},
		"only replicas":      {publishes(0, nil), `leader cray-sls-postgres-0 reports its role as "replica"`},
		"Patroni 4":          {publishes(0, map[string]any{"role": "primary"}), ""},
		"standby cluster":    {publishes(0, map[string]any{"role": "standby_leader"}), ""},
		"leader is starting": {
			publishes(0, map[string]any{"role": "master", "state": "starting"}), `cray-sls-postgres-0 is "starting"`,
		},
		"invalid status of the leader": {
			pod(0, func(p *kube.Pod) { p.Annotations["status"] = "[" }),
			"the state of its leader is unknown: cray-sls-postgres-0: its status annotation is not valid",
		},

		"streaming":        {publishes(1, map[string]any{"state": "streaming"}), ""},
		"a member missing": {pod(2, func(p *kube.Pod) { p.Labels = nil }), "2 of 3 members are running"},
		"a member stopped": {publishes(2, map[string]any{"state": "stopped"}), `cray-sls-postgres-2 is "stopped"`},
		"a member failed to start": {
			publishes(2, map[string]any{"state": "start failed"}), `cray-sls-postgres-2 is "start failed"`,
		},
		"invalid status of a member": {
			pod(1, func(p *kube.Pod) { p.Annotations["status"] = "running" }),
			"cray-sls-postgres-1: its status annotation is not valid",
		},
		"nothing published": {
			pod(1, func(p *kube.Pod) { p.Annotations = nil }), "cray-sls-postgres-1: its status annotation is missing",
		},
		"its pod is gone": {pod(1, func(p *kube.Pod) { p.Phase = kube.Failed }), "2 of 3 members are running"},
		"its node is lost": {
			pod(1, func(p *kube.Pod) { p.Conditions = readyCondition("False") }),
			"cray-sls-postgres-1 on ncn-w002 is not ready",
		},
		"a member is terminating": {pod(1, func(p *kube.Pod) { p.Deleting = time.Unix(1, 0) }), "is being deleted"},
		"leader is not ready": {
			pod(0, func(p *kube.Pod) { p.Conditions = readyCondition("False") }),
			"the state of its leader is unknown: services/cray-sls-postgres-0 on ncn-w001 is not ready",
		},

		"16 MiB behind": {publishes(1, map[string]any{"xlog_location": leaderWAL - 16<<20}), ""},
		"lag": {
			publishes(1, map[string]any{"xlog_location": leaderWAL - 16<<20 - 1}),
			"cray-sls-postgres-1 is 16777217 bytes behind the leader",
		},
		"ahead of the record": {publishes(1, map[string]any{"xlog_location": leaderWAL + 64<<20}), ""},
		"unknown position": {
			publishes(1, map[string]any{"xlog_location": nil}), "cray-sls-postgres-1 does not report its WAL position",
		},
		"negative position": {publishes(1, map[string]any{"xlog_location": -1}), "negative WAL position"},
		"old timeline": {
			publishes(1, map[string]any{"timeline": 6}), "cray-sls-postgres-1 is on timeline 6, but the leader is on 7",
		},
		"unknown timeline": {publishes(1, map[string]any{"timeline": nil}), "cray-sls-postgres-1 is on timeline 0"},
		"no timelines": {func(s *stubKube) {
			for i, role := range []string{"master", "replica", "replica"} {
				s.setMemberStatus(i, map[string]any{"role": role, "timeline": nil})
			}
		}, "is on timeline 0"},
		"the old leader's pod": {func(s *stubKube) {
			p := runningPod("services", pgName+"-3", "ncn-w003",
				map[string]string{"application": "spilo", "cluster-name": pgName})
			p.Phase, p.Annotations["status"] = kube.Failed, pgStatus(nil)
			s.pods = append(s.pods, p)
		}, ""},
		"the old leader's node is lost": {func(s *stubKube) {
			endpoints(recordWith("leader", pgName+"-1"))(s)
			publishes(1, map[string]any{"role": "master"})(s)
			pod(0, func(p *kube.Pod) { p.Conditions = readyCondition("False") })(s)
		}, "2 of 3 members are running; services/cray-sls-postgres-0 on ncn-w001 is not ready"},
		"invalid optime": {endpoints(recordWith("optime", "far")), `the position "far"`},
		"no optime":      {endpoints(recordWith("optime", "")), ""},
		"no position of the leader": {func(s *stubKube) {
			endpoints(recordWith("optime", ""))(s)
			s.setMemberStatus(0, map[string]any{"role": "master", "xlog_location": nil})
		}, "leader cray-sls-postgres-0 does not report"},

		"in <name>-leader": {
			func(s *stubKube) { s.setLeaderRecord("configmaps", pgName+"-leader", renewedAgo(0)) }, "",
		},
		"in a config map": {func(s *stubKube) { s.setLeaderRecord("configmaps", pgName, renewedAgo(0)) }, ""},
		"expired in a config map": {
			func(s *stubKube) {
				s.setLeaderRecord("configmaps", pgName+"-leader", renewedAgo(time.Hour))
			}, "has not renewed",
		},
		"an old record elsewhere": {func(s *stubKube) {
			s.setLeaderRecord("configmaps", pgName+"-leader", renewedAgo(0))
			endpoints(recordWith("leader", ""))(s)
		}, "it has no leader"},
		"two unhealthy clusters": {func(s *stubKube) {
			s.addPostgres("sma", "sma-postgres", 2)
			s.findPod("sma-postgres-1").Annotations["status"] = pgStatus(map[string]any{
				"role": "replica", "timeline": 1,
			})
			s.setMemberStatus(2, map[string]any{"state": "crashed"})
		}, "sma/sma-postgres: sma-postgres-1 is on timeline 1"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &stubKube{objects: map[kube.ObjectQuery][]kube.Object{}}
				s.addPostgres("services", pgName, 3)
				tt.change(s)

				ok, why, err := database.CheckPostgres(t.Context(), s)

				require.NoError(t, err)
				if tt.wantReason == "" {
					require.True(t, ok, why)
					return
				}
				require.False(t, ok)
				require.Contains(t, why, tt.wantReason)
			})
		})
	}
}

func TestPostgresErrors(t *testing.T) {
	s := &stubKube{objects: map[kube.ObjectQuery][]kube.Object{}}
	s.putObject("postgresqls", "services", "odd", nil, map[string]any{"spec": 1})
	_, _, err := database.CheckPostgres(t.Context(), s)
	require.ErrorContains(t, err, "cannot decode postgresql services/odd")

	s.readErr = lifecycle.Denied.Errorf("no")
	_, _, err = database.CheckPostgres(t.Context(), s)
	require.ErrorIs(t, err, lifecycle.Denied)
}

func FuzzPublishedMember(f *testing.F) {
	seeds := []string{
		"", "{", "null", "[]", pgStatus(nil), `{"xlog_location":-1}`, `{"xlog_location":1e30}`, `{"timeline":"7"}`,
		`{"state":1}`,
	}

	for _, seed := range seeds {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		status, err := database.ParsePatroniStatus(text)
		if err != nil {
			require.Zero(t, status)
			return
		}
		require.True(t, json.Valid([]byte(text)))
		if status.Location != nil {
			require.GreaterOrEqual(t, *status.Location, int64(0))
		}
		require.GreaterOrEqual(t, status.Timeline, int64(0))
	})
}
