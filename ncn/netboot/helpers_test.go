package netboot

import (
	"context"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	baseURL    = "http://10.77.0.1:8080"
	nodeAddr   = "10.77.0.11"
	board      = "5e1f0000-0000-4000-8000-000000000001"
	loginKey   = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILogin admin"
	hostKey    = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHost"
	nodeSecret = "0123456789abcdef0123456789abcdef"
	// rightMachine has the system on its second disk.
	rightMachine = "uuid " + board + "\ndisk /dev/sda 64 - DATA 1\ndisk /dev/sdb 2048 0x5000c5 SYSTEM\n"
)

// bootDir returns the shipped templates, with the files that a site adds.
func bootDir(t testing.TB) fstest.MapFS {
	t.Helper()
	dir := fstest.MapFS{}
	for _, installer := range []string{"fai", "kickstart"} {
		shipped, err := Templates(installer)
		require.NoError(t, err)
		names, err := fs.Glob(shipped, "kickstarts/*")
		require.NoError(t, err)
		for _, name := range names {
			data, err := fs.ReadFile(shipped, name)
			require.NoError(t, err)
			dir[name] = &fstest.MapFile{Data: data}
		}
	}

	for _, name := range []string{
		"debian-12.linux", "debian-12.initrd", "debian-12.squashfs", "debian-12.base.tar.zst",
		"el-9.vmlinuz", "el-9.initrd.img",
	} {
		dir["kickstarts/"+name] = &fstest.MapFile{Data: []byte("\x00binary")}
	}
	return dir
}

func wantKind(t testing.TB, err error, want lifecycle.Kind) {
	t.Helper()
	require.Equal(t, want, lifecycle.KindOf(err), "error: %v", err)
}

// site is a journal and a boot directory, with one controller.
type site struct {
	t   testing.TB
	cfg Config
	dir fstest.MapFS
	*Installer
}

func newSite(t testing.TB, changes ...func(*Config)) *site {
	s := &site{t: t, dir: bootDir(t)}
	s.cfg = Config{
		Journal: journal.NewMemory(), Server: bootsrv.Config{Content: bootsrv.NewFS(s.dir), BaseURL: baseURL},
		Image: ncn.ImageRef{Path: "debian", Version: "12"}, AuthorizedKeys: []string{loginKey},
	}
	for _, change := range changes {
		change(&s.cfg)
	}
	return s.otherController()
}

// otherController returns the site as another process sees it.
func (s *site) otherController() *site {
	other := &site{t: s.t, cfg: s.cfg, dir: s.dir, Installer: New(s.cfg)}
	s.t.Cleanup(func() { require.NoError(s.t, other.Close(context.Background())) })
	return other
}

// newOrder returns an order for the node n1, which matches the report rightMachine.
func newOrder(id string) ncn.InstallOrder {
	return ncn.InstallOrder{
		ID: id, Node: lifecycle.Node{Name: "n1", Addr: nodeAddr + ":22"}, UUID: strings.ToUpper(board),
		Erase: []ncn.Disk{{ID: "wwn-0x5000c5", Size: 2048}}, Keep: []ncn.Disk{{ID: "serial-DATA 1", Size: 64}},
	}
}

func singleStepPlan(o ncn.InstallOrder, do func(context.Context) error) *lifecycle.Plan {
	return &lifecycle.Plan{ID: o.ID, Kind: "test", Target: o.Node.Name, Steps: []lifecycle.Step{
		{ID: "step", Summary: "step", Effect: lifecycle.Idempotent, Do: do},
	}}
}

// inRun calls step inside the run of an order. The run ends afterwards.
func (s *site) inRun(o ncn.InstallOrder, step func(ctx context.Context)) {
	s.t.Helper()
	require.NoError(s.t, engine.Run(s.t.Context(), singleStepPlan(o, func(ctx context.Context) error {
		step(ctx)
		return nil
	}), engine.WithJournal(s.cfg.Journal)))
}

// inAbandonedRun is inRun with an owner that stops afterwards, and leaves the run open.
func (s *site) inAbandonedRun(o ncn.InstallOrder, step func(ctx context.Context)) {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()

	err := engine.Run(ctx, singleStepPlan(o, func(ctx context.Context) error {
		step(ctx)
		stop()
		return ctx.Err()
	}), engine.WithJournal(s.cfg.Journal))
	require.ErrorIs(s.t, err, context.Canceled)
	require.Equal(s.t, lifecycle.StateOpen, lifecycle.StateOf(err))
}

// request sends a GET, or a POST if there is a body.
func (s *site) request(from, path, body string) (int, string) {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	r := httptest.NewRequestWithContext(ctx, method, baseURL+path, strings.NewReader(body))
	r.RemoteAddr = from + ":1234"

	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

// wantStatus sends a request from the node, checks the HTTP status, and returns the response body.
func (s *site) wantStatus(want int, path, body string) string {
	s.t.Helper()
	status, response := s.request(nodeAddr, path, body)
	require.Equal(s.t, want, status, "%s: %q", path, response)
	return response
}

var ticketParameter = regexp.MustCompile(`lifecycle\.ticket=(\S+)`)

// identityOf returns the first two lines of the requests that follow a boot script.
func identityOf(script string) string {
	m := ticketParameter.FindStringSubmatch(script)
	if m == nil {
		return ""
	}
	return "ticket " + m[1] + "\nsecret " + nodeSecret + "\n"
}

// boot fetches the boot script, and returns the installer's identity.
func (s *site) boot() string {
	s.t.Helper()
	identity := identityOf(s.wantStatus(http.StatusOK, "/boot/ipxe", ""))
	require.NotEmpty(s.t, identity, "the node boots from its disk, want the installer")
	return identity
}

func (s *site) wantDiskBoot() {
	s.t.Helper()
	script := s.wantStatus(http.StatusOK, "/boot/ipxe", "")
	require.Equal(s.t, "#!ipxe\nexit 1\n", script, "want a boot from disk")
}

// armAndAsk takes an order to the stage asking, and returns the installer's identity.
func (s *site) armAndAsk(ctx context.Context, o ncn.InstallOrder) string {
	s.t.Helper()
	require.NoError(s.t, s.Arm(ctx, o))
	identity := s.boot()
	s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
	return identity
}

// armAndBegin takes an order to the stage begun, and returns the installer's identity.
func (s *site) armAndBegin(ctx context.Context, o ncn.InstallOrder) string {
	s.t.Helper()
	identity := s.armAndAsk(ctx, o)
	require.NoError(s.t, s.Admit(ctx, o))
	s.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
	return identity
}

func (s *site) wantStage(want ncn.InstallStage) ncn.InstallStatus {
	s.t.Helper()
	status, err := s.Status(s.t.Context(), lifecycle.Node{Name: "n1"})
	require.NoError(s.t, err)
	require.Equal(s.t, want, status.Stage, "%+v", status)
	if want == ncn.InstallArmed || want == ncn.InstallAsking {
		require.True(s.t, status.Next.Armed, "the node is armed in stage %q", want)
	} else {
		require.False(s.t, status.Next.Armed, "the node is disarmed in stage %q", want)
	}
	return status
}

func (s *site) signals(run string) []journal.Request {
	s.t.Helper()
	requests, err := s.cfg.Journal.Signals(s.t.Context(), run)
	require.NoError(s.t, err)
	return requests
}

// write puts a file into kickstarts/.
func (s *site) write(name, text string) {
	s.dir["kickstarts/"+name] = &fstest.MapFile{Data: []byte(text)}
}
