package sitefile_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/ncn"
)

const groupedHosts = inDir + `inventory: file
nodes: {db1: {role: standalone, group: db}, web1: {role: standalone, group: web}}
`

func TestGroupsOfASiteFile(t *testing.T) {
	s, err := loadKeysIn(t, t.TempDir(), groupedHosts+`
groups:
  db: {oneAtATime: true}
  web: {after: [db]}
  cache:
actions: [{name: silence, phase: before-disruption, applies: always, groups: [web], run: mute, ended: page}]
checks: [{name: replica, groups: [db], run: pg_isready}]`)

	require.NoError(t, err)
	want := map[string]ncn.Group{"db": {OneAtATime: true}, "web": {After: []string{"db"}}, "cache": {}}
	require.Equal(t, want, s.NCN.Groups)
	require.Equal(t, []string{"web"}, s.NCN.Actions[0].Groups)
	require.Equal(t, ncn.Script{Run: "mute", Ended: "page"}, s.NCN.Actions[0].Do)
	require.Equal(t, []string{"db"}, s.NCN.Checks[0].Groups)
	hosts, err := s.NCN.FilterHosts(t.Context(), ncn.HostFilter{Groups: []string{"db"}})
	require.NoError(t, err)
	require.Equal(t, []string{"db1"}, hosts)
}

func TestMisspelledGroupsInASiteFile(t *testing.T) {
	const groups = "groups: {db: {}, web: {}}\n"
	tests := map[string]string{
		`nodes.web1.group "web" is not a key of groups: did you mean "Web"?`: "groups: {db: {}, Web: {}}",
		`nodes.db1.group "db" is not a key of groups: define it first`:       "",

		`groups: the order of web: the site has no group "dbs"; did you mean "db"?`: "groups: {db: {}, web: {after: [dbs]}}",
		`groups: the group db comes after itself`:                                   "groups: {db: {after: [db]}, web: {}}",

		`actions[0]: the action "a": the site has no group "webs"; did you mean "web"?`: groups +
			"actions: [{name: a, phase: drained, applies: always, groups: [webs], run: a}]",
		`checks[0]: the check "c": the site has no group "DB"; did you mean "db"?`: groups +
			"checks: [{name: c, groups: [DB], run: c}]",
	}
	for want, keys := range tests {
		t.Run(want, func(t *testing.T) {
			_, err := loadKeysIn(t, t.TempDir(), groupedHosts+keys)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, want)
		})
	}
}

func TestGroupsWithAGateway(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Workers: 2})
	s := loadWith(t, l, `{"groups": {"gpu": {}}, "nodes": {"ncn-w002": {"group": "gpu"}}}`)

	hosts, err := s.NCN.FilterHosts(t.Context(), ncn.HostFilter{Groups: []string{"gpu"}})

	require.NoError(t, err)
	require.Equal(t, []string{"ncn-w002"}, hosts)
}
