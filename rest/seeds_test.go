package rest_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

var printSeeds = flag.Bool("seeds", false, "print each row of the seeds, and whether it works")

// A rowCheck tests one statement of the specification. It must not change what other checks
// observe.
type rowCheck func(t require.TestingT, srv *serverFixture)

// allRowChecks has the check of each row, by its place and name in testdata/rows.txt. A row without
// a check does not work.
func allRowChecks() map[string]rowCheck {
	all := map[string]rowCheck{}
	groups := []map[string]rowCheck{
		ncnRows(), preRebuildRows(), crusProcedureRows(), crusEndpointRows(), crusSchemaRows(),
		maintenanceRows(), bootRows(),
	}
	for _, rows := range groups {
		for name, check := range rows {
			if all[name] != nil {
				panic("two checks of " + name)
			}
			all[name] = check
		}
	}
	return all
}

// The verdicts on a row.
const (
	works   = "works"
	differs = "differs"
	missing = "missing"
)

// seedTitles maps the numbers in testdata to the short titles that docs/specification.md uses.
var seedTitles = map[string]string{
	"000": "NCN Lifecycle", "001": "Compute Rolling Upgrade", "002": "Fenix Admin", "003": "K8s Pre Rebuild",
	"004": "Boot-time Support",
}

// TestSeeds checks each row of testdata/rows.txt against the server. The seeds are the five
// documents that docs/specification.md cites. testdata/missing.txt lists the rows that do not work
// yet, and testdata/differs.txt those that differ on purpose.
//
// Although it is slow, it runs at the quick level, so that `make test` covers the specification.
func TestSeeds(t *testing.T) {
	csm := newServerFixture(t, startLabWithSecrets(t))
	upgraded := newServerFixture(t, startLab(t, lab.Config{})) // all nodes run the same image
	fixtures := map[string]*serverFixture{
		"000": csm, "001": upgraded, "002": newServerFixture(t, startFenixLab(t)), "003": csm,
		"004": newBootFixture(t),
	}
	rows := readLines(t, "testdata/rows.txt")
	missingRows := readLines(t, "testdata/missing.txt")
	reasons := readReasons(t)
	checks := allRowChecks()

	counts := map[string]int{}
	for _, row := range rows {
		seed, name, _ := strings.Cut(row, " | ")
		fixture := fixtures[seed]
		if strings.Contains(row, "post-upgrade") {
			fixture = upgraded
		}

		err := runCheck(checks[name], fixture)
		verdict, reason := works, ""
		if err != nil {
			verdict = missing
		} else if reasons[row] != "" {
			verdict, reason = differs, "\n        "+reasons[row]
		}
		counts[seedTitles[seed]+verdict]++
		counts["all seeds"+verdict]++
		if *printSeeds {
			fmt.Printf("%-7s %s | %s%s\n", verdict, seedTitles[seed], name, reason)
		}

		isListed := slices.Contains(missingRows, row)
		switch {
		case err == nil && isListed:
			t.Errorf("%s\nworks: strike it off testdata/missing.txt", row)
		case err != nil && !isListed:
			t.Errorf("%s\ndoes not work: %v", row, err)
		}
	}

	for _, row := range slices.AppendSeq(missingRows, maps.Keys(reasons)) {
		if !slices.Contains(rows, row) {
			t.Errorf("testdata/missing.txt or differs.txt has the unknown row %q", row)
		}
	}
	for name := range checks {
		if !slices.ContainsFunc(rows, func(row string) bool { return strings.HasSuffix(row, " | "+name) }) {
			t.Errorf("the check %q has no row", name)
		}
	}

	for _, group := range append(slices.Sorted(maps.Values(seedTitles)), "all seeds") {
		same, other, none := counts[group+works], counts[group+differs], counts[group+missing]
		fmt.Printf("%s: %d of %d rows work as written, %d differ on purpose, %d are missing\n",
			group, same, same+other+none, other, none)
	}
}

// readReasons returns, by row, why the server differs from the seed.
func readReasons(t *testing.T) map[string]string {
	reasons := map[string]string{}
	for pair := range slices.Chunk(readLines(t, "testdata/differs.txt"), 2) {
		require.Len(t, pair, 2, "%s has no reason", pair[0])
		require.Regexp(t, `^  `, pair[1], "%s has no indented reason", pair[0])
		reasons[pair[0]] = strings.TrimSpace(pair[1])
	}
	return reasons
}

// The checks must inspect the cluster: none may pass with a server that only returns "ok".
func TestSeedsNoticeAServerThatDoesNothing(t *testing.T) {
	idle := func(http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(`"ok"`)) })
	}
	srv := newServerFixture(t, startLab(t, lab.Config{}), idle)

	for name, check := range allRowChecks() {
		if runCheck(check, srv) == nil {
			t.Errorf("%s\npasses with a server that does nothing", name)
		}
	}
}

func readLines(t *testing.T, path string) []string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return slices.DeleteFunc(strings.Split(string(text), "\n"), func(l string) bool { return l == "" || l[0] == '#' })
}

// failureRecorder lets a check use require without failing the test.
type failureRecorder struct{ err error }

func (r *failureRecorder) Errorf(format string, args ...any) { r.err = fmt.Errorf(format, args...) }
func (r *failureRecorder) FailNow()                          { panic(r) }

func runCheck(check rowCheck, srv *serverFixture) (err error) {
	if check == nil {
		return fmt.Errorf("it has no check")
	}

	recorder := &failureRecorder{}
	defer func() {
		if v := recover(); v != nil && v != any(recorder) {
			panic(v)
		}
		err = recorder.err
	}()
	check(recorder, srv)
	return nil
}

// seedOperation is what a seed says about an operation.
type seedOperation struct {
	codes  []string
	scopes []string
}

// seedOperations returns the status codes and scopes that "NCN Lifecycle Management API" 1.0
// specifies, by method and path. The table describes that document, even where the server differs.
func seedOperations() map[string]seedOperation {
	op := func(codes, scopes string) seedOperation {
		return seedOperation{codes: strings.Fields(codes), scopes: strings.Fields(scopes)}
	}
	return map[string]seedOperation{
		"PUT /etcd/{hostname}/prepare":             op("200 400 401 403 404 500", "admin"),
		"POST /kubernetes/{hostname}/pre-rebuild":  op("400 401 403 404 500", "admin"),
		"POST /kubernetes/{hostname}/drain":        op("400 404 500", "admin"),
		"POST /kubernetes/{hostname}/post-rebuild": op("400 404 500", "admin"),
		"POST /ncn/{hostname}/backup":              op("400 401 403 404 500", "admin"),
		"POST /ncn/{hostname}/wipe":                op("400 401 403 404 500", "admin"),
		"PUT /ncn/{hostname}/boot-parameters":      op("400 401 403 404 500", "admin"),
		"POST /ncn/{hostname}/reboot":              op("400 401 403 404 500", "admin"),
		"POST /ncn/{hostname}/restore":             op("400 401 403 404 500", "admin"),
		"POST /ncn/{hostname}/post-rebuild":        op("400 401 403 404 500", "admin"),
		"POST /ncn/{hostname}/validate":            op("400 401 403 404 500", "admin read"),
		"POST /ncn/{type}/post-upgrade":            op("400 401 403 404 500", "admin"),
		"POST /ncn/reboot":                         op("501", "admin"),
		"GET /ncn/reboot/{reboot_job_id}":          op("501", "admin read"),
		"DELETE /ncn/reboot/{reboot_job_id}":       op("501", "admin read"),
		"POST /ncn/rebuild":                        op("501", "admin"),
		"GET /ncn/rebuild/{rebuild_job_id}":        op("501", "admin read"),
		"DELETE /ncn/rebuild/{rebuild_job_id}":     op("501", "admin read"),
	}
}

// operation is what the server's own document says about an operation.
type operation struct {
	Parameters  []struct{ Name, In string }
	RequestBody struct {
		Content map[string]struct{ Schema json.RawMessage }
	}
	Responses map[string]any
	Security  []map[string][]string
}

type document struct {
	Paths      map[string]map[string]json.RawMessage
	Components struct {
		SecuritySchemes map[string]struct {
			Type  string
			Flows map[string]struct {
				TokenURL string
				Scopes   map[string]string
			}
		}
	}
}

func (sf *serverFixture) fetchOpenAPI(t require.TestingT) document {
	response := sf.sendRequest("", "GET", "/openapi.json", "")
	var d document
	require.NoError(t, json.Unmarshal(inlineSchemas(t, response.body), &d))
	return d
}

func (sf *serverFixture) findOperation(t require.TestingT, name string) operation {
	method, path, _ := strings.Cut(name, " ")
	text, ok := sf.fetchOpenAPI(t).Paths[path][strings.ToLower(method)]
	require.True(t, ok, "%s is not in /openapi.json", name)
	var op operation
	require.NoError(t, json.Unmarshal(text, &op))
	return op
}

// expectStatusCodes checks the status codes of an operation on a node: all that the seed lists, and
// no others.
func expectStatusCodes(name, body string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		op := srv.findOperation(t, name)
		want := seedOperations()[name]
		require.NotEmpty(t, want.codes)
		for _, code := range want.codes {
			require.Contains(t, op.Responses, code)
		}
		for code := range op.Responses {
			require.Contains(t, []string{"200", "202", "400", "401", "403", "404", "500"}, code)
		}

		method, path, _ := strings.Cut(name, " ")
		pathFor := func(host string) string { return strings.NewReplacer("{hostname}", host, "{type}", host).Replace(path) }
		tests := []struct {
			token, host string
			code        int
		}{
			{
				"",
				"ncn-w001",
				401,
			},
			{"x.y.z", "ncn-w001", 401},
			{srv.admin, "Not_A_Name", 400},
			{srv.admin, "ncn-x999", 404},
			{srv.read, "ncn-w001", 403},
		}
		for _, tt := range tests {
			hasNoNode := tt.code == 404 && strings.Contains(path, "{type}")
			allowsReaders := tt.code == 403 && slices.Contains(want.scopes, "read")
			if hasNoNode || allowsReaders {
				continue
			}

			response := srv.sendRequest(tt.token, method, pathFor(tt.host), body)
			require.Equal(t, tt.code, response.code, "%s with %q: %s", name, tt.host, response.body)
			requireProblem(t, response)
		}
	}
}

func requireProblem(t require.TestingT, response reply) {
	var problem map[string]string
	require.NoError(t, json.Unmarshal([]byte(response.body), &problem), response.body)
	require.Len(t, problem, 1)
	require.NotEmpty(t, problem["message"])
}

func readSpecificationPage(t *testing.T) string {
	text, err := os.ReadFile("../docs/specification.md")
	require.NoError(t, err)
	return string(text)
}

func TestSpecificationPageListsTheDifferences(t *testing.T) {
	page := readSpecificationPage(t)
	var want, listed []string
	for row, reason := range readReasons(t) {
		want = append(want, seedTitles[row[:3]]+": "+reason)
	}
	_, table, _ := strings.Cut(page, "| Document | The document says | Here |\n")
	for _, row := range regexp.MustCompile(`(?m)^\| (.*) \| .* \| (.*) \|$`).FindAllStringSubmatch(table, -1) {
		listed = append(listed, row[1]+": "+strings.ReplaceAll(row[2], "`", ""))
	}

	require.ElementsMatch(t, want, listed, "A is from testdata/differs.txt, and B from docs/specification.md")
	require.Contains(t, page, fmt.Sprintf("checks %d statements", len(readLines(t, "testdata/rows.txt"))))
	require.Contains(t, page, fmt.Sprintf("These %d differ", len(want)))
}
