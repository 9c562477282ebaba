package lab_test

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

func postToControlURL(t *testing.T, l *lab.Lab, path, body string) (status int) {
	t.Helper()
	base, err := os.ReadFile(filepath.Join(filepath.Dir(l.SiteFile()), "control-url"))
	require.NoError(t, err)
	url := strings.TrimSpace(string(base)) + path
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(body))
	require.NoError(t, err)

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	return resp.StatusCode
}

func TestKubeadmLabRebuildsAWorkerAndAMaster(t *testing.T) {
	for name, role := range map[string]lifecycle.Role{"worker1": ncn.Worker, "master1": ncn.Master} {
		t.Run(name, func(t *testing.T) {
			l, s := startLab(t, lab.Config{Kubeadm: true, Redfish: role == ncn.Master, Speed: 1000})
			require.Empty(t, s.File.Gateway)
			var wasArmed atomic.Bool
			l.Cluster().OnCall(func(call fakes.Call) error {
				isArmed := func(n lab.Node) bool { return n.Armed }
				if call.Op == fakes.PowerSet && slices.ContainsFunc(l.Nodes(), isArmed) {
					wasArmed.Store(true)
				}
				return nil
			}, nil)

			require.NoError(t, ncn.Rebuild(t.Context(), s.NCN.Host(name), role))

			require.True(t, wasArmed.Load(), "the lab must see the orders in the journal")
			require.Len(t, l.Nodes(), 6)
			for _, n := range l.Nodes() {
				require.True(t, n.Up, n.Name)
				require.False(t, n.Armed, n.Name)
				if n.Name == name {
					require.Equal(t, 2, n.Generation)
					require.Equal(t, "debian/12", n.Image)
				} else {
					require.Equal(t, 1, n.Generation, n.Name)
					require.NotEqual(t, "debian/12", n.Image, n.Name)
				}
			}

			restored, err := l.Cluster().Machine(name).ReadFile("/etc/site/name")
			require.NoError(t, err)
			require.Equal(t, name+"\n", string(restored))

			events, err := labtest.ReadEvents(l.EventsFile())
			require.NoError(t, err)
			require.True(t, slices.ContainsFunc(events, func(e labtest.Event) bool {
				return e.Node == name && e.Source == lab.HTTP && e.HTTP.Path == "/boot/done"
			}))
			require.Empty(t, l.Violations())
		})
	}
}

func TestKubeadmLabInjectsFaults(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	tests := map[string]struct {
		body       string
		generation int
		step       string
	}{
		"installer": {body: `{"node":"worker1","fault":"fails"}`, generation: 1, step: "install"},
		"fault": {
			body:       `{"op":"exec","name":"kubeadm.join","kind":"fail","error":"denied"}`,
			generation: 2,
			step:       "kubeadm-join",
		},
	}
	for name, fault := range tests {
		t.Run(name, func(t *testing.T) {
			l, s := startLab(t, lab.Config{Kubeadm: true, Masters: 1, Workers: 2, Speed: 1000})
			require.Equal(t, http.StatusNoContent, postToControlURL(t, l, "/lab/"+name, fault.body))

			err := ncn.Rebuild(t.Context(), s.NCN.Host("worker1"), ncn.Worker)

			require.ErrorContains(t, err, " "+fault.step+": ")
			require.Equal(t, fault.generation, l.Cluster().Machine("worker1").Generation())
			require.Empty(t, l.Violations())
		})
	}
}

func TestKubeadmLabReportsARebuildWithAnotherJournal(t *testing.T) {
	l, _ := startLab(t, lab.Config{Kubeadm: true, Masters: 1, Workers: 2, Speed: 1000})
	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	text = bytes.Replace(text, []byte("journal: journal"), []byte("journal: other"), 1)
	require.NoError(t, os.WriteFile(l.SiteFile(), text, 0o600))
	s, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	defer s.Close()

	require.NoError(t, ncn.Rebuild(t.Context(), s.NCN.Host("worker1"), ncn.Worker))

	// I7: the node was armed, and no run in the lab's journal was responsible for it.
	require.True(t, slices.ContainsFunc(l.Violations(), func(v fakes.Violation) bool { return v.Invariant == "I7" }))
}

func TestKubeadmLabRefusesOptionsOfCSM(t *testing.T) {
	tests := map[string]lab.Config{
		"storage": {Masters: 1, Storage: 1},
		"release": {Release: fakes.CSM16},
		"secured": {Secured: true},
		"sls":     {SLS: "dump"},
		"bss":     {BSS: "dump"},
		"nodes":   {Nodes: []lifecycle.Node{{Name: "n1"}}},
		"samples": {Samples: true},
		"master":  {Workers: 1},
	}
	for option, cfg := range tests {
		t.Run(option, func(t *testing.T) {
			cfg.Kubeadm = true
			cfg.Dir = t.TempDir()

			_, err := lab.Start(t.Context(), cfg)

			require.ErrorIs(t, err, lifecycle.Invalid, option)
			require.ErrorContains(t, err, option)
		})
	}
}

func TestControlEndpointRefusesFaultsOfTheOtherKindOfLab(t *testing.T) {
	l, _ := startLab(t, lab.Config{Kubeadm: true})
	tests := map[string]string{
		"/lab/fault":     `{"op":"bss.patch","kind":"fail"}`,
		"/lab/lock":      `{"node":"worker1"}`,
		"/lab/break":     `{"image":"boot-images/1"}`,
		"/lab/installer": `{"node":"worker1","fault":"burns"}`,
		"/lab/crash":     `{"nodes":["worker1","ncn-w001"]}`,
	}
	for path, body := range tests {
		t.Run(path, func(t *testing.T) {
			require.Equal(t, http.StatusBadRequest, postToControlURL(t, l, path, body), path)
		})
	}

	require.True(t, l.Cluster().Machine("worker1").IsUp())
	require.Equal(t, http.StatusNotFound, postToControlURL(t, l, "/apis/bss/boot/v1/bootparameters", "{}"))

	l, _ = startLab(t, lab.Config{Workers: 1})
	status := postToControlURL(t, l, "/lab/installer", `{"node":"ncn-w001","fault":"fails"}`)
	require.Equal(t, http.StatusBadRequest, status)
}

func TestSecondStartOfAKubeadmLabKeepsEditedTemplates(t *testing.T) {
	cfg := lab.Config{Kubeadm: true, Masters: 1, Dir: t.TempDir()}
	l, _ := startLab(t, cfg)
	_, err := lab.Start(t.Context(), cfg)
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.NoError(t, l.Close())

	template := filepath.Join(cfg.Dir, "boot", "kickstarts", "debian.fai.tmpl")
	require.FileExists(t, template)
	require.NoError(t, os.WriteFile(template, []byte("edited"), 0o600))

	startLab(t, cfg)

	text, err := os.ReadFile(template)
	require.NoError(t, err)
	require.Equal(t, "edited", string(text))
}
