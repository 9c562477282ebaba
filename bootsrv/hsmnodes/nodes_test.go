package hsmnodes_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
	"github.com/ncnkit/lifecycle/bootsrv/hsmnodes"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeHSM responds as OpenCHAMI/smd v2.19.3 does. A fakeHSM is a transport without sockets.
type fakeHSM struct {
	mu         sync.Mutex
	components string
	interfaces string
	status     int // if set, every request fails with this status
	requested  []string
}

func (h *fakeHSM) updateLocked(change func(*fakeHSM)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(h)
}

func (h *fakeHSM) RoundTrip(r *http.Request) (*http.Response, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.requested = append(h.requested, r.Method+" "+r.URL.RequestURI())
	if err := r.Context().Err(); err != nil {
		return nil, err
	}

	status := http.StatusOK
	var body string
	switch {
	case h.status != 0:
		status = h.status
		body = `{"type":"about:blank","title":"Internal Server Error","detail":"the store is away","status":500}`
	case r.URL.Path == "/hsm/v2/State/Components":
		body = `{"Components":[` + h.components + `]}`
	case r.URL.Path == "/hsm/v2/Inventory/EthernetInterfaces":
		body = "[" + h.interfaces + "]"
	default:
		status, body = 404, `{"type":"about:blank","title":"Not Found","detail":"no such path","status":404}`
	}

	return &http.Response{
		StatusCode: status, Header: http.Header{"Content-Type": {"application/json"}},
		Body: io.NopCloser(strings.NewReader(body)),
	}, nil
}

func (h *fakeHSM) clientConfig() hsmnodes.Config {
	return hsmnodes.Config{URL: "http://hsm.test/hsm/v2", HTTP: &http.Client{Transport: h}}
}

// newRecordedHSM replays responses of smd v2.19.3, recorded on 2026-11-20. The interfaces have the
// shape of the file that hms-bss was given.
func newRecordedHSM() *fakeHSM {
	return &fakeHSM{
		components: `{"ID":"x3000c0s1b0n0","Type":"Node","State":"Ready","Flag":"OK","Enabled":true,"Role":"Management","SubRole":"Master","NID":100001,"NetType":"Sling","Arch":"X86"},` +
			`{"ID":"x1000c0s0b0n0","Type":"Node","State":"On","Flag":"OK","Enabled":true,"Role":"Compute","NID":1,"Arch":"ARM","NetType":"Sling"},` +
			`{"ID":"x1000c0s0b0n1","Type":"Node","State":"Empty","Flag":"OK","NID":2,"Arch":"UNKNOWN"}`,
		interfaces: `{"ID":"98039b1af670","Description":"","MACAddress":"98:03:9b:1a:f6:70","LastUpdate":"2026-11-20T10:00:00Z","ComponentID":"x3000c0s1b0n0","Type":"Node","IPAddresses":[{"IPAddress":"10.252.1.4","Network":"NMN"},{"IPAddress":"fd00::4"}]},` +
			`{"ID":"98039b1af671","MACAddress":"98:03:9B:1A:F6:71","ComponentID":"x3000c0s1b0n0","Type":"Node","IPAddresses":[]},` +
			`{"ID":"98039b000001","MACAddress":"98:03:9b:00:00:01","ComponentID":"x1000c0s0b0n0","Type":"Node","IPAddresses":[{"IPAddress":""}]},` +
			`{"ID":"98039b000002","MACAddress":"98:03:9b:00:00:02","ComponentID":"","Type":"","IPAddresses":[{"IPAddress":"10.252.1.99"}]},` +
			`{"ID":"98039b000003","MACAddress":"98:03:9b:00:00:03","ComponentID":"x9c0s0b0","Type":"NodeBMC","IPAddresses":[{"IPAddress":"10.252.1.98"}]}`,
	}
}

func listNodes(t *testing.T, nodes bootsrv.Nodes) []bootsrv.Node {
	t.Helper()
	var all []bootsrv.Node
	require.NoError(t, nodes.All(t.Context(), func(n *bootsrv.Node) bool { all = append(all, *n); return true }))
	return all
}

func TestLoad(t *testing.T) {
	h := newRecordedHSM()
	cfg := h.clientConfig()
	cfg.Groups = []bootsrv.Group{{Name: "Compute", Attributes: map[string]string{"_ignition": "compute.ign"}}}
	var seen []hsmnodes.Component
	cfg.Overlay = func(c hsmnodes.Component, n *bootsrv.Node) bool {
		seen = append(seen, c)
		if c.Role == "Compute" {
			n.Name = fmt.Sprintf("nid%06d", c.NID)
			n.Groups = []string{c.Role}
			n.Attributes = map[string]string{"rack": "4"}
		}
		return c.State != "Empty"
	}
	nodes := hsmnodes.New(cfg)

	require.NoError(t, nodes.Load(t.Context()))

	want := []bootsrv.Node{
		{
			Name: "nid000001", UID: "x1000c0s0b0n0", Arch: "aarch64",
			MACs: []string{"98:03:9b:00:00:01"}, Addrs: []netip.Addr{},
			Groups: []string{"Compute"}, Attributes: map[string]string{"_ignition": "compute.ign", "rack": "4"},
		},
		{
			Name: "x3000c0s1b0n0", UID: "x3000c0s1b0n0", Arch: "x86_64",
			MACs:  []string{"98:03:9b:1a:f6:70", "98:03:9b:1a:f6:71"},
			Addrs: []netip.Addr{netip.MustParseAddr("10.252.1.4"), netip.MustParseAddr("fd00::4")},
		},
	}
	require.Empty(t, cmp.Diff(want, listNodes(t, nodes), cmpopts.EquateComparable(netip.Addr{})))
	require.Equal(t, hsmnodes.Component{
		ID: "x3000c0s1b0n0", State: "Ready", Enabled: new(true), Role: "Management", SubRole: "Master",
		NID: 100001, Arch: "X86",
	}, seen[0])

	require.Equal(t, []string{
		"GET /hsm/v2/State/Components?type=Node", "GET /hsm/v2/Inventory/EthernetInterfaces?type=Node",
	}, h.requested)

	// These addresses belong to a BMC and to unidentified hardware.
	for _, addr := range []string{"10.252.1.98", "10.252.1.99"} {
		_, err := nodes.Find(t.Context(), bootsrv.ByAddr, addr)
		require.ErrorIs(t, err, lifecycle.NotFound)
	}
}

// The conformance suite passes when Overlay supplies the fields that HSM does not have.
func TestConformance(t *testing.T) {
	bootsrvtest.RunNodes(t, func(tb bootsrvtest.TB, nodes []bootsrv.Node) bootsrv.Nodes {
		var components, interfaces []string
		byName := map[string]bootsrv.Node{}
		for _, n := range nodes {
			byName[n.Name] = n
			arch := map[string]string{"x86_64": "X86", "aarch64": "ARM"}[n.Arch]
			components = append(components, fmt.Sprintf(`{"ID":%q,"Type":"Node","Arch":%q}`, n.Name, arch))

			// Each interface gets one address, and the last one gets the rest.
			for i, mac := range n.MACs {
				ips := []map[string]string{}
				for _, addr := range n.Addrs[min(i, len(n.Addrs)):] {
					ips = append(ips, map[string]string{"IPAddress": addr.String()})
					if i < len(n.MACs)-1 {
						break
					}
				}
				text, err := json.Marshal(ips)
				require.NoError(t, err)
				interfaces = append(interfaces,
					fmt.Sprintf(`{"MACAddress":%q,"ComponentID":%q,"IPAddresses":%s}`, mac, n.Name, text))
			}
		}

		h := &fakeHSM{components: strings.Join(components, ","), interfaces: strings.Join(interfaces, ",")}
		cfg := h.clientConfig()
		cfg.Overlay = func(c hsmnodes.Component, n *bootsrv.Node) bool {
			known := byName[c.ID]
			n.UID = known.UID
			n.UUID = known.UUID
			n.Serial = known.Serial
			n.Attributes = known.Attributes
			return true
		}

		n := hsmnodes.New(cfg)
		if err := n.Load(tb.Context()); err != nil {
			tb.Fatalf("Load: %v", err)
		}
		return n
	})
}

// The service remembers hardware that has moved: an address that two nodes claim is ignored, and
// the other nodes still boot.
func TestStaleEntries(t *testing.T) {
	h := &fakeHSM{
		components: `{"ID":"x1"},{"ID":"x2"},{"ID":"x3"}`,
		interfaces: `{"MACAddress":"52:54:00:00:00:01","ComponentID":"x1","IPAddresses":[{"IPAddress":"10.0.0.1"},{"IPAddress":"10.0.0.7"}]},` +
			`{"MACAddress":"52:54:00:00:00:09","ComponentID":"","IPAddresses":[{"IPAddress":"10.0.0.7"}]},` +
			`{"MACAddress":"52:54:00:00:00:02","ComponentID":"x2","IPAddresses":[{"IPAddress":"::ffff:10.0.0.1"},{"IPAddress":"10.0.0.2"},{"IPAddress":"10.0.0.300"},{"IPAddress":"0.0.0.0"}]},` +
			`{"MACAddress":"52-54-00-00-00-02","ComponentID":"x3","IPAddresses":[{"IPAddress":"10.0.0.3"},{"IPAddress":"10.0.0.1"}]},` +
			`{"MACAddress":"not yet","ComponentID":"x3","IPAddresses":[{"IPAddress":"10.0.0.3"}]}`,
	}
	var log bytes.Buffer
	cfg := h.clientConfig()
	cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
	nodes := hsmnodes.New(cfg)

	require.NoError(t, nodes.Load(t.Context()))

	for addr, want := range map[string]string{"10.0.0.1": "", "10.0.0.7": "x1", "10.0.0.2": "x2", "10.0.0.3": "x3"} {
		t.Run(addr, func(t *testing.T) {
			n, err := nodes.Find(t.Context(), bootsrv.ByAddr, addr)
			if want == "" {
				require.ErrorIs(t, err, lifecycle.NotFound)
				return
			}
			require.NoError(t, err)
			require.Equal(t, want, n.Name)
		})
	}
	_, err := nodes.Find(t.Context(), bootsrv.ByMAC, "52:54:00:00:00:02")
	require.ErrorIs(t, err, lifecycle.NotFound)

	fragments := []string{
		"address=10.0.0.1", "address=52:54:00:00:00:02", "address=10.0.0.300", "address=0.0.0.0",
		`address="not yet"`, "node=x3",
	}
	for _, fragment := range fragments {
		require.Contains(t, log.String(), fragment)
	}

	logSize := log.Len()
	require.NoError(t, nodes.Load(t.Context()))
	require.Equal(t, logSize, log.Len(), "each problem is logged only once")
}

// After a failed load, the nodes of the last successful one stay in use.
func TestLastGoodResponse(t *testing.T) {
	tests := map[string]struct {
		spoil func(*fakeHSM)
		kind  lifecycle.Kind
	}{
		"server error":       {func(h *fakeHSM) { h.status = 500 }, lifecycle.Unavailable},
		"forbidden":          {func(h *fakeHSM) { h.status = 403 }, lifecycle.Denied},
		"unauthenticated":    {func(h *fakeHSM) { h.status = 401 }, lifecycle.Unauthenticated},
		"no JSON":            {func(h *fakeHSM) { h.components = "{" }, lifecycle.Invalid},
		"other JSON":         {func(h *fakeHSM) { h.components = `{"ID":7}` }, lifecycle.Invalid},
		"no nodes":           {func(h *fakeHSM) { h.components = "" }, lifecycle.Precondition},
		"a bad name":         {func(h *fakeHSM) { h.components = `{"ID":"../x"}` }, lifecycle.Invalid},
		"a name twice":       {func(h *fakeHSM) { h.components = `{"ID":"x1"},{"ID":"x1"}` }, lifecycle.Invalid},
		"half of a response": {func(h *fakeHSM) { h.interfaces = "{" }, lifecycle.Invalid},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // reads are repeated after a pause
				h := newRecordedHSM()
				nodes := hsmnodes.New(h.clientConfig())
				_, err := nodes.Find(t.Context(), bootsrv.ByAddr, "10.252.1.4")
				require.ErrorIs(t, err, lifecycle.Unavailable)
				require.NoError(t, nodes.Load(t.Context()))

				h.updateLocked(tc.spoil)
				err = nodes.Load(t.Context())

				require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
				var failure *lifecycle.Error
				require.ErrorAs(t, err, &failure)
				n, err := nodes.Find(t.Context(), bootsrv.ByAddr, "10.252.1.4")
				require.NoError(t, err)
				require.Equal(t, "x3000c0s1b0n0", n.Name)
			})
		})
	}
}

func TestConfig(t *testing.T) {
	h := newRecordedHSM()

	t.Run("no URL", func(t *testing.T) {
		require.ErrorIs(t, hsmnodes.New(hsmnodes.Config{}).Load(t.Context()), lifecycle.Invalid)
	})

	t.Run("response above MaxBytes", func(t *testing.T) {
		cfg := h.clientConfig()
		cfg.MaxBytes = 100
		require.ErrorIs(t, hsmnodes.New(cfg).Load(t.Context()), lifecycle.Invalid)
	})

	t.Run("unknown group", func(t *testing.T) {
		cfg := h.clientConfig()
		cfg.Overlay = func(_ hsmnodes.Component, n *bootsrv.Node) bool { n.Groups = []string{"none"}; return true }
		require.ErrorIs(t, hsmnodes.New(cfg).Load(t.Context()), lifecycle.Invalid)
	})

	t.Run("zero interval", func(t *testing.T) {
		require.ErrorIs(t, hsmnodes.New(h.clientConfig()).Run(t.Context(), 0), lifecycle.Invalid)
	})

	t.Run("canceled context", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, hsmnodes.New(h.clientConfig()).Load(ctx), lifecycle.Canceled)
	})
}

func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newRecordedHSM()
		var reports []error
		cfg := h.clientConfig()
		cfg.OnError = func(err error) { reports = append(reports, err) }
		nodes := hsmnodes.New(cfg)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		h.updateLocked(func(h *fakeHSM) { h.status = 403 })

		go func() { done <- nodes.Run(ctx, time.Minute) }()
		time.Sleep(2 * time.Second) // refused at 0 s and 1 s
		synctest.Wait()
		require.Len(t, reports, 2)

		h.updateLocked(func(h *fakeHSM) { h.status = 0 })
		time.Sleep(2 * time.Second) // the retry at 3 s succeeds
		synctest.Wait()
		require.Len(t, listNodes(t, nodes), 3)

		h.updateLocked(func(h *fakeHSM) { h.components = `{"ID":"x1"}` })
		time.Sleep(time.Minute) // until the next reload
		synctest.Wait()
		require.Len(t, listNodes(t, nodes), 1)

		cancel()
		require.NoError(t, <-done)
		require.Len(t, reports, 2)
	})
}

// Any response of the service gives an error or a valid list, and no panic.
func FuzzLoad(f *testing.F) {
	r := newRecordedHSM()
	f.Add(r.components, r.interfaces)
	f.Add(
		`{"ID":"x1"}`,
		`{"ComponentID":"x1","MACAddress":"525400000001","IPAddresses":[{"IPAddress":"fe80::1%eth0"},{"IPAddress":"fe80::1"}]}`,
	)
	f.Add(`null`, `null`)

	f.Fuzz(func(t *testing.T, components, interfaces string) {
		h := &fakeHSM{components: components, interfaces: interfaces}
		nodes := hsmnodes.New(h.clientConfig())
		if err := nodes.Load(t.Context()); err != nil {
			require.NotEqual(t, lifecycle.Internal, lifecycle.KindOf(err), "%v", err)
			return
		}
		require.NotEmpty(t, listNodes(t, nodes))
	})
}
