package csm_test

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func newTestCPS(r cannedResponse) csm.Projection {
	return csm.NewServices(csm.Config{Gateway: "https://gw.test", HTTP: newHandlerClient(r.writeResponse)}).CPS
}

// deployment has the form of the API document: one worker with a pod of two containers, one whose
// pod is starting, two without.
const deployment = `[
 {"node":"ncn-w003","podname":"cray-cps-cm-pm-sg954","cpspods":[{"name":"cm","readiness":true,"restartcount":0,"state":"running"},
   {"name":"pm","readiness":false,"restartcount":2,"state":"waiting"},{"name":"istio-proxy","readiness":false,"restartcount":2,"state":"terminated"}]},
 {"node":"ncn-w004","podname":"NA","cpspods":[]},
 {"node":"ncn-w005","podname":""},
 {"node":"ncn-w001","podname":"cray-cps-cm-pm-fsd8w","cpspods":[{"name":"cm","state":"running"},{"name":"pm","state":"running"}]},
 {"node":"ncn-w002","podname":"cray-cps-cm-pm-9tdg5","cpspods":[]}]`

var (
	w001 = csm.Projector{Node: "ncn-w001", Pod: "cray-cps-cm-pm-fsd8w", State: "running"}
	w002 = csm.Projector{Node: "ncn-w002", Pod: "cray-cps-cm-pm-9tdg5"}
	w003 = csm.Projector{Node: "ncn-w003", Pod: "cray-cps-cm-pm-sg954", State: "waiting"}
)

func TestProjectors(t *testing.T) {
	tests := []struct {
		name  string
		reply cannedResponse
		nodes []string
		want  []csm.Projector
		kind  lifecycle.Kind
	}{
		{name: "all", reply: okJSON(deployment), want: []csm.Projector{w001, w002, w003}},
		{name: "one", reply: okJSON(deployment), nodes: []string{"ncn-w003"}, want: []csm.Projector{w003}},
		{
			name:  "two, of which one has none",
			reply: okJSON(deployment),
			nodes: []string{"ncn-w004", "ncn-w001"},
			want:  []csm.Projector{w001},
		},
		{name: "none", reply: okJSON("[]"), want: nil},
		{name: "null", reply: okJSON("null"), want: nil},
		{name: "an entry without anything", reply: okJSON("[{}]"), want: nil},
		{
			name:  "a pod on no node",
			reply: okJSON(`[{"podname":"cray-cps-cm-pm-fsd8w"}]`),
			want:  nil,
			kind:  lifecycle.Internal,
		},
		{name: "not installed", reply: statusOnly(404), want: nil, kind: lifecycle.NotFound},
		{
			name:  "not installed, says a page",
			reply: cannedResponse{404, "text/html", htmlPage},
			nodes: []string{"ncn-w001"},
			want:  nil,
			kind:  lifecycle.NotFound,
		},
		{name: "an object", reply: okJSON(`{"results":[]}`), want: nil, kind: lifecycle.Invalid},
		{
			name:  "a name for a command",
			reply: okJSON("[]"),
			nodes: []string{"ncn-w001,ncn-w002"},
			want:  nil,
			kind:  lifecycle.Invalid,
		},
		{name: "no name", reply: okJSON("[]"), nodes: []string{""}, want: nil, kind: lifecycle.Invalid},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := newTestCPS(tt.reply).Projectors(t.Context(), tt.nodes...)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Empty(t, cmp.Diff(tt.want, got))
		})
	}
}

// The requests are the same as those of the cray command.
func TestProjectionRequests(t *testing.T) {
	var seen []string
	cps := csm.NewServices(csm.Config{Gateway: "https://gw.test/",
		HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen = append(seen, strings.TrimSpace(
				strings.Join([]string{r.Method, r.URL.String(), r.Header.Get("Content-Type"), string(body)}, " ")))
			if r.Method == http.MethodGet {
				_, _ = io.WriteString(w, "[]")
			}
		})}).CPS

	for _, nodes := range [][]string{nil, {"ncn-w001"}, {"ncn-w001", "ncn-w002"}} {
		_, err := cps.Projectors(t.Context(), nodes...)
		require.NoError(t, err)
	}
	require.NoError(t, cps.Project(t.Context(), "ncn-w001"))
	for _, name := range []string{"", "NCN-W001", `ncn-w001","ncn-w002`} {
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(cps.Project(t.Context(), name)), name)
	}

	require.Equal(t, []string{
		"GET https://gw.test/apis/v2/cps/deployment",
		"GET https://gw.test/apis/v2/cps/deployment?nodes=ncn-w001",
		"GET https://gw.test/apis/v2/cps/deployment?nodes=ncn-w001%2Cncn-w002",
		`PUT https://gw.test/apis/v2/cps/deployment application/json {"nodes":["ncn-w001"]}`,
	}, seen)

	err := newTestCPS(cannedResponse{404, "", `{"title":"Not Found","status":404}`}).Project(t.Context(), "ncn-w001")
	require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err))
	err = csm.NewServices(csm.Config{}).CPS.Project(t.Context(), "ncn-w001")
	require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
}

// FuzzProjectors checks that any response gives an error or only pods on the requested nodes.
func FuzzProjectors(f *testing.F) {
	for _, body := range []string{
		deployment, "[]", "null", "{}", `[{"node":"ncn-w001","podname":"a","cpspods":null}]`, `[null]`, htmlPage,
	} {
		f.Add(body)
	}

	f.Fuzz(func(t *testing.T, body string) {
		cps := newTestCPS(okJSON(body))
		all, err := cps.Projectors(t.Context())
		one, oneErr := cps.Projectors(t.Context(), "ncn-w001")
		if err != nil {
			require.Contains(t, []lifecycle.Kind{lifecycle.Internal, lifecycle.Invalid}, lifecycle.KindOf(err))
			return
		}

		require.NoError(t, oneErr)
		for _, p := range all {
			require.NotEmpty(t, p.Node)
			require.NotContains(t, []string{"", "NA"}, p.Pod)
		}
		require.True(t, slices.IsSortedFunc(all, func(a, b csm.Projector) int {
			return strings.Compare(a.Node, b.Node)
		}))
		want := slices.DeleteFunc(all, func(p csm.Projector) bool { return p.Node != "ncn-w001" })
		require.True(t, slices.Equal(want, one), "got %v, want %v", one, want)
	})
}
