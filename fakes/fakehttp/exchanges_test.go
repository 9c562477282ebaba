package fakehttp_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/textproto"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// readRecordedFile returns a third-party dump from $LIFECYCLE_SHARED, or skips the test.
func readRecordedFile(t *testing.T, name string) []byte {
	t.Helper()
	dir := os.Getenv("LIFECYCLE_SHARED")
	if dir == "" {
		t.Skip("LIFECYCLE_SHARED is not set: the dumps of a real system are NOT tested")
	}
	text, err := os.ReadFile(filepath.Join(dir, name))
	require.NoError(t, err)
	return text
}

// exchange is one recorded request with its response.
type exchange struct {
	title        string
	method, path string
	contentType  string
	body         string
	status       int // 0: the connection ended without a response
	header       http.Header
	reply        string
}

// recording is the document, by section letter; hsm is the hardware file that it begins with.
type recording struct {
	hsm      string
	sections map[string][]exchange
}

var exchangeText = regexp.MustCompile(
	"(?ms)^(?:## (\\S)\\.[^\n]*|### ([^\n]*))\n(?:\n```http\n(.*?)\n--- response\n(.*?)^```)?")

func readRecording(t *testing.T) recording {
	data, err := os.ReadFile("testdata/bss-smd-sls-exchanges.md")
	require.NoError(t, err)
	text := string(data)

	r := recording{sections: map[string][]exchange{}}
	_, rest, ok := strings.Cut(text, "```json\n")
	require.True(t, ok)
	r.hsm, _, _ = strings.Cut(rest, "```")

	section := ""
	for _, m := range exchangeText.FindAllStringSubmatch(text, -1) {
		letter, title, request, response := m[1], m[2], m[3], m[4]
		switch {
		case letter != "":
			section = letter
		case request == "" && strings.Contains(title, "Second run"):
			section += " with S3"
		default:
			r.sections[section] = append(r.sections[section], parseExchange(t, title, request, response))
		}
	}
	return r
}

func parseExchange(t *testing.T, title, request, response string) exchange {
	e := exchange{title: title, header: http.Header{}}
	head, body, _ := strings.Cut(request, "\n\n")
	lines := strings.Split(head, "\n")
	e.method, e.path, _ = strings.Cut(lines[0], " ")
	for _, line := range lines[1:] {
		if v, ok := strings.CutPrefix(line, "Content-Type: "); ok {
			e.contentType = v
		}
	}
	e.body = strings.TrimSpace(body)
	if strings.TrimSpace(response) == "" {
		return e
	}

	in := textproto.NewReader(bufio.NewReader(strings.NewReader(response)))
	status, err := in.ReadLine()
	require.NoError(t, err)
	_, err = fmt.Sscanf(status, "HTTP/1.1 %d", &e.status)
	require.NoError(t, err, title)
	header, err := in.ReadMIMEHeader()
	require.NoError(t, err, title)
	e.header = http.Header(header)
	rest, err := io.ReadAll(in.R)
	require.NoError(t, err)
	e.reply = strings.TrimSpace(string(rest))
	return e
}

// volatileParts are the parts of responses that change with every request.
var volatileParts = []struct {
	re *regexp.Regexp
	by string
}{
	{regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`), "<uuid>"},
	{regexp.MustCompile(`X-Amz-Signature=[0-9a-f]{64}`), "X-Amz-Signature=<sig>"},
	{regexp.MustCompile(`X-Amz-Date=[0-9]{8}T[0-9]{6}Z`), "X-Amz-Date=<date>"},
	{regexp.MustCompile(`X-Amz-Credential=foo%2F[0-9]{8}%2F`), "X-Amz-Credential=foo%2F<day>%2F"},
	{regexp.MustCompile(`&ts=[0-9]{10}`), "&ts=<epoch>"},
	{regexp.MustCompile(`"last_epoch":[1-9][0-9]{9}`), `"last_epoch":"<epoch>"`},
	{regexp.MustCompile(`"instance-id":"(\w+)-[0-9a-f]{12}"`), `"instance-id":"$1-<random>"`},
	{regexp.MustCompile(`"LastUpdated":[0-9]{10}`), `"LastUpdated":"<epoch>"`},
	{
		regexp.MustCompile(`"LastUpdatedTime":"[-0-9]{10} [0-9:]{8}(\.[0-9]{1,6})? \+0000 UTC"`),
		`"LastUpdatedTime":"<time>"`,
	},
}

// comparableBody returns a response body in the form that is compared: a JSON value, or text.
func comparableBody(body string) any {
	body = strings.TrimSpace(body)
	for _, c := range volatileParts {
		body = c.re.ReplaceAllString(body, c.by)
	}

	var v any
	if json.Unmarshal([]byte(body), &v) == nil {
		return v
	}
	return body
}

// knownDifferences lists the exchanges in which the fake does not respond as recorded, each with a
// function that makes the two responses comparable.
var knownDifferences = map[string]func(any) any{
	// The recorded hms-bss used its in-memory store, which has a random order within each group.
	// The fake has the order of a service on etcd, as in the dump of a real system.
	"A: GET everything": sortWithinGroups,
}

// sortWithinGroups sorts BSS entries, and notes whether their groups were in the right order.
func sortWithinGroups(entries any) any {
	group := func(entry any) string {
		fields := entry.(map[string]any)
		switch {
		case fields["hosts"] != nil:
			return "3 host"
		case fields["kernel"] == nil:
			return "2 initrd"
		}
		return "1 kernel"
	}
	sortKey := func(entry any) string {
		text, _ := json.Marshal(entry)
		return group(entry) + string(text)
	}

	list := slices.Clone(entries.([]any))
	ordered := slices.IsSortedFunc(list, func(a, b any) int { return strings.Compare(group(a), group(b)) })
	slices.SortFunc(list, func(a, b any) int { return strings.Compare(sortKey(a), sortKey(b)) })
	return map[string]any{"kernels, then initrds, then hosts": ordered, "entries": list}
}

// servedRequest matches the requests that this module or a booting node makes.
var servedRequest = regexp.MustCompile(`^((GET|PUT|PATCH) /boot/v1/bootparameters|POST /phone-home|` +
	`GET /(boot/v1/bootscript|boot/v1/endpoint-history|meta-data|user-data|v1/search/hardware))`)

func (e exchange) isCreationOfEntry() bool {
	return e.method == http.MethodPost && e.path == bootParametersPath && e.status == http.StatusCreated
}

// recordedHardware returns all hardware that SLS had during the recording.
func recordedHardware(t *testing.T, rec recording) []byte {
	at := slices.IndexFunc(rec.sections["F"], func(e exchange) bool { return strings.HasSuffix(e.path, "=Management") })
	require.GreaterOrEqual(t, at, 0)
	return []byte(rec.sections["F"][at].reply)
}

// TestRecordedExchanges replays the recorded requests to the real services, in order and against an
// empty store.
func TestRecordedExchanges(t *testing.T) {
	rec := readRecording(t)
	s3 := &fakehttp.S3{Endpoint: "http://127.0.0.1:9000", AccessKey: "foo"}
	used := map[string]bool{}

	runs := []struct {
		section string
		count   int // in the document
		served  int // of these, requests of a kind that this module or a node makes
		cfg     fakehttp.Config
	}{
		{
			section: "A",
			count:   47,
			served:  36,
			cfg:     fakehttp.Config{ChainURL: "http://127.0.0.1:27778", AdvertiseURL: "http://127.0.0.1:27778"},
		},
		{
			section: "A with S3",
			count:   7,
			served:  7,
			cfg: fakehttp.Config{
				ChainURL: "http://127.0.0.1:27778", AdvertiseURL: "http://127.0.0.1:27778", S3: s3,
			},
		},
		{
			section: "D",
			count:   18,
			served:  11,
			cfg: fakehttp.Config{
				ChainURL: "http://127.0.0.1:27788", AdvertiseURL: "127.0.0.1:27788", OpenCHAMI: true,
			},
		},
		{section: "F", count: 10, served: 3, cfg: fakehttp.Config{SLS: recordedHardware(t, rec)}},
	}
	for _, run := range runs {
		t.Run(run.section, func(t *testing.T) {
			exchanges := rec.sections[run.section]
			require.Len(t, exchanges, run.count, "exchanges in the document")
			run.cfg.Cluster = fakes.New(fakes.Layout{})
			run.cfg.Bare = true
			require.NoError(t, fakeaccess.ClusterOf(run.cfg.Cluster).LoadHSM(strings.NewReader(rec.hsm)))
			server := httptest.NewServer(fakehttp.New(run.cfg))
			defer server.Close()

			served := 0
			for _, e := range exchanges {
				if e.isCreationOfEntry() { // later responses contain the entry
					status, _ := sendRequest(server.Config.Handler, http.MethodPut, e.path, e.body)
					require.Equal(t, http.StatusOK, status, e.title)
				}
				if !servedRequest.MatchString(e.method + " " + e.path) {
					continue
				}
				served++
				name := run.section + ": " + e.title
				used[name] = true
				replayExchange(t, server, e, knownDifferences[name])
			}
			require.Equal(t, run.served, served, "replayed exchanges")
		})
	}

	for name := range knownDifferences {
		require.True(t, used[name], "a known difference names no exchange: %s", name)
	}
}

func replayExchange(t *testing.T, server *httptest.Server, e exchange, adapt func(any) any) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), e.method, server.URL+e.path, strings.NewReader(e.body))
	require.NoError(t, err)
	if e.contentType != "" {
		req.Header.Set("Content-Type", e.contentType)
	}

	res, err := server.Client().Do(req)
	require.NoError(t, err, e.title)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NoError(t, err, e.title)

	if res.StatusCode != e.status {
		t.Errorf("%s: status %d, recorded %d", e.title, res.StatusCode, e.status)
	}
	for _, key := range []string{"Content-Type", "Allow", "Content-Length"} {
		if key == "Content-Length" && e.header.Get(key) == "" {
			continue // sent in chunks, or with no body
		}
		if key == "Content-Length" && strings.Contains(e.reply, "LastUpdatedTime") {
			continue // the fractional seconds vary in length
		}
		if diff := cmp.Diff(e.header.Get(key), res.Header.Get(key)); diff != "" {
			t.Errorf("%s: header %s (-recorded +fake):\n%s", e.title, key, diff)
		}
	}
	if got, want := res.Header.Get("Bss-Referral-Token") != "", e.header.Get("Bss-Referral-Token") != ""; got != want {
		t.Errorf("%s: referral token %t, recorded %t", e.title, got, want)
	}

	want, got := comparableBody(e.reply), comparableBody(string(text))
	if adapt != nil {
		want, got = adapt(want), adapt(got)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s: body (-recorded +fake):\n%s", e.title, diff)
	}
}
