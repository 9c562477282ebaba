package api_test

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

// These bodies have all fields of the Session and SessionStatus schemas in "Compute Rolling Upgrade
// Service v1".
const (
	crusRequestBody = `{
		"starting_label": "compute-all",
		"upgrading_label": "compute-booting",
		"failed_label": "compute-failed",
		"upgrade_template_id": "compute-v2",
		"upgrade_step_size": 30,
		"workload_manager_type": "slurm"
	}`
	crusStatusBody = `{
		"kind": "ComputeUpgradeSession",
		"api_version": "1.0.0",
		"upgrade_id": "5d1e7a42-93bc-4f08-a6d7-21c84be09f63",
		"state": "CREATED",
		"completed": false,
		"messages": [],
		"starting_label": "compute-all",
		"upgrading_label": "compute-booting",
		"failed_label": "compute-failed",
		"upgrade_template_id": "compute-v2",
		"upgrade_step_size": 30,
		"workload_manager_type": "slurm"
	}`
)

func decodeCRUSStatus(t require.TestingT, response reply, code int) (s api.CrusStatus) {
	require.Equal(t, code, response.code, response.body)
	require.NoError(t, json.Unmarshal([]byte(response.body), &s), response.body)
	return s
}

// runCRUSUpgrade sends crusRequestBody once, and returns the reply and the session when it has
// ended. One node fails.
func (sf *serverFixture) runCRUSUpgrade(t require.TestingT) (created reply, ended api.CrusStatus) {
	nodes := sf.lab.Cluster().Compute()
	const key = "upgrade"
	c, ok := sf.changes[key]
	if !ok {
		nodes.SetBootFault(nodes.Nodes()[3], memcompute.NotConfigured)
		c.reply = sf.sendRequest(sf.admin, "POST", "/apis/crus/session", crusRequestBody)
		if sf.changes == nil {
			sf.changes = map[string]nodeChange{}
		}
		sf.changes[key] = c
	}
	id := decodeCRUSStatus(t, c.reply, 201).UpgradeID
	for end := time.Now().Add(time.Minute); !ended.Completed; time.Sleep(20 * time.Millisecond) {
		ended = decodeCRUSStatus(t, sf.sendRequest(sf.read, "GET", "/session/"+id, ""), 200)
		require.True(t, time.Now().Before(end), "the session did not end: %q", ended.Messages)
	}
	require.Equal(t, nodes.Nodes()[3:4], nodes.GroupMembers("compute-failed"), "%q", ended.Messages)
	return c.reply, ended
}

func requireCRUSProblem(t require.TestingT, response reply, code int, field string) {
	require.Equal(t, code, response.code, response.body)
	require.Equal(t, "application/problem+json", response.header.Get("Content-Type"))
	var p struct {
		Status int
		Detail string
		Errors map[string][]string
	}
	require.NoError(t, json.Unmarshal([]byte(response.body), &p))
	require.Equal(t, code, p.Status)
	require.NotEmpty(t, p.Detail)
	if field != "" {
		require.Equal(t, []string{field}, slices.Collect(maps.Keys(p.Errors)), response.body)
	}
}

func crusRows() map[string]rowCheck {
	said := func(text string) rowCheck {
		return func(t require.TestingT, r *serverFixture) {
			_, ended := r.runCRUSUpgrade(t)
			require.Contains(t, ended.Messages, text)
		}
	}
	all := func(f func(t require.TestingT, r *serverFixture, c memcompute.Admin, ended api.CrusStatus)) rowCheck {
		return func(t require.TestingT, r *serverFixture) {
			_, ended := r.runCRUSUpgrade(t)
			f(t, r, r.lab.Cluster().Compute(), ended)
		}
	}
	unknown := func(method string) rowCheck {
		return func(t require.TestingT, r *serverFixture) {
			_, ended := r.runCRUSUpgrade(t)
			for _, id := range []string{
				"5d1e7a42-93bc-4f08-a6d7-21c84be09f63", "x", ended.UpgradeID + "-compute-all.0",
			} {
				requireCRUSProblem(t, r.sendRequest(r.admin, method, "/session/"+id, ""), 404, "")
			}
		}
	}
	deleted := func(t require.TestingT, r *serverFixture) {
		_, ended := r.runCRUSUpgrade(t)
		requireCRUSProblem(t, r.sendRequest(r.read, "DELETE", "/session/"+ended.UpgradeID, ""), 403, "")
		r.lab.Cluster().Compute().CreateGroup("one", r.lab.Cluster().Compute().Nodes()[0])
		r.lab.Cluster().Compute().CreateGroup("two")
		r.lab.Cluster().Compute().CreateGroup("three")
		one := decodeCRUSStatus(t, r.sendRequest(r.admin, "POST", "/session",
			`{"starting_label":"one","upgrading_label":"two","failed_label":"three","upgrade_step_size":1,`+
				`"upgrade_template_id":"compute-v2","workload_manager_type":"slurm"}`), 201)
		gone := decodeCRUSStatus(t, r.sendRequest(r.admin, "DELETE", "/apis/crus/session/"+one.UpgradeID, ""), 200)
		require.Equal(t, "DELETING", gone.State)
		for end := time.Now().Add(time.Minute); r.sendRequest(r.read, "GET", "/session/"+one.UpgradeID,
			"").code != 404; time.Sleep(20 * time.Millisecond) {
			require.True(t, time.Now().Before(end), "the session is still there")
		}
	}
	rows := map[string]rowCheck{
		"procedure | divide the set into groups by step size": all(
			func(t require.TestingT, _ *serverFixture, c memcompute.Admin, ended api.CrusStatus) {
				require.Equal(t, 30, ended.UpgradeStepSize)
				require.Contains(t, ended.Messages, "Quiesce requested in step 1: moving to QUIESCING",
					"40 nodes are two steps")
				require.NotContains(t, ended.Messages, "Quiesce requested in step 2: moving to QUIESCING")
			}),
		"procedure | quiesce by the workload manager": said("All nodes quiesced in step 1: moving to QUIESCED"),
		"procedure | take out of service": all(
			func(t require.TestingT, _ *serverFixture, c memcompute.Admin, _ api.CrusStatus) {
				require.Equal(t, 30, c.PeakDrainedNodes())
			}),
		"procedure | BOS reboot with the template": all(
			func(t require.TestingT, _ *serverFixture, c memcompute.Admin, _ api.CrusStatus) {
				for _, x := range c.Nodes() {
					require.Equal(t, "compute-v2", c.LastBootedImage(x))
				}
			}),
		"procedure | put back into service": all(
			func(t require.TestingT, _ *serverFixture, c memcompute.Admin, _ api.CrusStatus) {
				for _, x := range c.Nodes() {
					if state, _ := c.SlurmState(x); !slices.Contains(c.GroupMembers("compute-failed"), x) {
						require.NotContains(t, state, "+", x)
					}
				}
			}),
		"procedure | each group ends before the next begins": all(
			func(t require.TestingT, _ *serverFixture, c memcompute.Admin, ended api.CrusStatus) {
				require.Equal(t, 30, c.PeakDrainedNodes())
				require.Less(t, slices.Index(ended.Messages, "Began the boot session for step 0: moving to BOOTING"),
					slices.Index(ended.Messages, "Quiesce requested in step 1: moving to QUIESCING"))
			}),
		"procedure | list of in-progress and completed": all(
			func(t require.TestingT, r *serverFixture, _ memcompute.Admin, ended api.CrusStatus) {
				require.Contains(t, r.sendRequest(r.read, "GET", "/session", "").body, ended.UpgradeID)
			}),
		"procedure | HSM groups viewed and modified": all(
			func(t require.TestingT, _ *serverFixture, c memcompute.Admin, _ api.CrusStatus) {
				require.Len(t, c.GroupMembers("compute-failed"), 1)
				require.Empty(t, c.GroupMembers("compute-booting"))
			}),

		"endpoints | POST /session": func(t require.TestingT, r *serverFixture) {
			created, _ := r.runCRUSUpgrade(t)
			var want, got map[string]any // as JSON values; what differs from one session to another is set apart
			require.NoError(t, json.Unmarshal([]byte(crusStatusBody), &want))
			require.NoError(t, json.Unmarshal([]byte(created.body), &got))
			for _, field := range []string{"api_version", "completed", "messages", "state", "upgrade_id"} {
				require.IsType(t, want[field], got[field], field)
				delete(want, field)
				delete(got, field)
			}
			require.Equal(t, want, got)
		},
		"endpoints | GET /session": all(
			func(t require.TestingT, r *serverFixture, _ memcompute.Admin, ended api.CrusStatus) {
				var list []api.CrusStatus
				require.NoError(t, json.Unmarshal([]byte(r.sendRequest(r.read, "GET", "/apis/crus/session", "").body),
					&list))
				require.True(t, slices.ContainsFunc(list, func(s api.CrusStatus) bool {
					return s.UpgradeID == ended.UpgradeID && s.Completed
				}))
			}),
		"endpoints | GET /session/{upgrade_id}":    said("Upgrade Session Completed"),
		"endpoints | DELETE /session/{upgrade_id}": deleted,
		"endpoints | codes 201 400 422": func(t require.TestingT, r *serverFixture) {
			r.runCRUSUpgrade(t)
			good := crusRequestBody
			requireCRUSProblem(t, r.sendRequest(r.admin, "POST", "/session", "{"), 400, "")
			requireCRUSProblem(t, r.sendRequest(r.admin, "POST", "/session", strings.Replace(good, "30", `"30"`, 1)),
				422, "upgrade_step_size")
			requireCRUSProblem(t, r.sendRequest(r.admin, "POST", "/session",
				strings.Replace(good, "{", `{"limit":1,`, 1)), 422, "limit")
			requireCRUSProblem(t, r.sendRequest(r.admin, "POST", "/session",
				strings.Replace(good, "compute-v2", "no-such-template", 1)), 422, "")
			// it is not empty any more
			requireCRUSProblem(t, r.sendRequest(r.admin, "POST", "/session", good), 422, "failed_label")
		},
		"endpoints | code 200 of the list": all(
			func(t require.TestingT, r *serverFixture, _ memcompute.Admin, _ api.CrusStatus) {
				require.Equal(t, 200, r.sendRequest(r.read, "GET", "/session", "").code)
			}),
		"endpoints | codes 200 404 of GET":    unknown("GET"),
		"endpoints | codes 200 404 of DELETE": unknown("DELETE"),
		"endpoints | bearerAuth": func(t require.TestingT, r *serverFixture) {
			r.runCRUSUpgrade(t)
			requireCRUSProblem(t, r.sendRequest("", "GET", "/session", ""), 401, "")
			requireCRUSProblem(t, r.sendRequest(r.read, "POST", "/session", crusRequestBody), 403, "")
		},
		"endpoints | samples: curl, Python, Go": func(t require.TestingT, r *serverFixture) {
			// with a body: 201
			r.runCRUSUpgrade(t)
			requireCRUSProblem(t, r.sendRequest(r.admin, "POST", "/session", ""), 400, "") // the samples send none
		},
	}
	const where = "parameters and schema | "
	for name, value := range map[string]string{
		"failed_label": `"compute-failed"`, "starting_label": `"compute-all"`, "upgrade_step_size": `30`,
		"upgrade_template_id":           `"compute-v2"`,
		"workload_manager_type (slurm)": `"slurm"`, "upgrading_label": `"compute-booting"`,
		"api_version": `"1.0.0"`, "completed": `true`,
		"kind": `"ComputeUpgradeSession"`, "upgrade_id (uuid)": "", "messages": "",
		"state CREATED READY DELETING UPDATING": `"READY"`,
	} {
		field, _, _ := strings.Cut(name, " ")
		rows[where+name] = func(t require.TestingT, r *serverFixture) {
			created, ended := r.runCRUSUpgrade(t)
			var fields map[string]json.RawMessage
			require.NoError(t,
				json.Unmarshal([]byte(r.sendRequest(r.read, "GET", "/session/"+ended.UpgradeID, "").body), &fields))
			switch field {
			case "upgrade_id":
				require.Regexp(t, `^"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"$`, string(fields[field]))
			case "messages":
				require.Greater(t, len(ended.Messages), 10)
			case "state":
				require.Contains(t, []string{"CREATED", "UPDATING"}, decodeCRUSStatus(t, created, 201).State)
				fallthrough
			default:
				require.Equal(t, value, string(fields[field]))
			}
			schema, err := json.Marshal(r.findOperation(t, "GET /session/{upgrade_id}").Responses["200"])
			require.NoError(t, err)
			require.Contains(t, string(schema), `"`+field+`"`)
		}
	}
	return rows
}
