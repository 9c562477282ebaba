package netboot

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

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
	folder := fstest.MapFS{}
	for _, installer := range []string{"fai", "kickstart"} {
		shipped, err := Templates(installer)
		must(t, err)
		names, err := fs.Glob(shipped, "kickstarts/*")
		must(t, err)
		for _, name := range names {
			data, err := fs.ReadFile(shipped, name)
			must(t, err)
			folder[name] = &fstest.MapFile{Data: data}
		}
	}
	for _, name := range []string{
		"debian-12.linux", "debian-12.initrd", "debian-12.squashfs", "debian-12.base.tar.zst",
		"el-9.vmlinuz", "el-9.initrd.img",
	} {
		folder["kickstarts/"+name] = &fstest.MapFile{Data: []byte("\x00binary")}
	}
	return folder
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantKind(t testing.TB, err error, want lifecycle.Kind) {
	t.Helper()
	if lifecycle.KindOf(err) != want {
		t.Fatalf("got the error %v of kind %q, want %q", err, lifecycle.KindOf(err), want)
	}
}

// site is a journal and a boot directory, with one controller.
type site struct {
	t      testing.TB
	cfg    Config
	folder fstest.MapFS
	*Installer
}

func newSite(t testing.TB, changes ...func(*Config)) *site {
	s := &site{t: t, folder: bootDir(t)}
	s.cfg = Config{
		Journal: journal.NewMemory(), Server: bootsrv.Config{Content: bootsrv.NewFS(s.folder), BaseURL: baseURL},
		Image: ncn.ImageRef{Path: "debian", Version: "12"}, AuthorizedKeys: []string{loginKey},
	}
	for _, change := range changes {
		change(&s.cfg)
	}
	return s.otherController()
}

// otherController returns the site as another process sees it.
func (s *site) otherController() *site {
	other := &site{t: s.t, cfg: s.cfg, folder: s.folder, Installer: New(s.cfg)}
	s.t.Cleanup(func() { must(s.t, other.Close(context.Background())) })
	return other
}

func newOrder(id string) ncn.InstallOrder {
	return ncn.InstallOrder{
		ID: id, Node: lifecycle.Node{Name: "n1", Addr: nodeAddr + ":22"}, UUID: strings.ToUpper(board),
		Erase: []ncn.Disk{{ID: "wwn-0x5000c5", Size: 2048}}, Keep: []ncn.Disk{{ID: "serial-DATA 1", Size: 64}},
	}
}

func planOf(o ncn.InstallOrder, do func(context.Context) error) *lifecycle.Plan {
	return &lifecycle.Plan{ID: o.ID, Kind: "test", Target: o.Node.Name, Steps: []lifecycle.Step{
		{ID: "step", Summary: "step", Effect: lifecycle.Idempotent, Do: do},
	}}
}

// inRun calls step inside the run of an order. The run ends afterwards.
func (s *site) inRun(o ncn.InstallOrder, step func(ctx context.Context)) {
	s.t.Helper()
	must(s.t, engine.Run(s.t.Context(), planOf(o, func(ctx context.Context) error {
		step(ctx)
		return nil
	}), engine.WithJournal(s.cfg.Journal)))
}

// inAbandonedRun is inRun with an owner that stops afterwards, and leaves the run open.
func (s *site) inAbandonedRun(o ncn.InstallOrder, step func(ctx context.Context)) {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	err := engine.Run(ctx, planOf(o, func(ctx context.Context) error {
		step(ctx)
		stop()
		return ctx.Err()
	}), engine.WithJournal(s.cfg.Journal))
	if !errors.Is(err, context.Canceled) || lifecycle.StateOf(err) != lifecycle.StateOpen {
		s.t.Fatalf("the run has not stayed open: %v", err)
	}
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

func (s *site) wantStatus(want int, path, body string) string {
	s.t.Helper()
	status, response := s.request(nodeAddr, path, body)
	if status != want {
		s.t.Fatalf("%s: got %d %q, want %d", path, status, response, want)
	}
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
	if identity == "" {
		s.t.Fatal("the node boots from its disk, want the installer")
	}
	return identity
}

func (s *site) wantDiskBoot() {
	s.t.Helper()
	if script := s.wantStatus(http.StatusOK, "/boot/ipxe", ""); script != "#!ipxe\nexit 1\n" {
		s.t.Fatalf("got the boot script %q, want a boot from disk", script)
	}
}

// armAndAsk takes an order to the stage asking, and returns the installer's identity.
func (s *site) armAndAsk(ctx context.Context, o ncn.InstallOrder) string {
	s.t.Helper()
	must(s.t, s.Arm(ctx, o))
	identity := s.boot()
	s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
	return identity
}

// armAndBegin takes an order to the stage begun, and returns the installer's identity.
func (s *site) armAndBegin(ctx context.Context, o ncn.InstallOrder) string {
	s.t.Helper()
	identity := s.armAndAsk(ctx, o)
	must(s.t, s.Admit(ctx, o))
	s.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
	return identity
}

func (s *site) wantStage(want ncn.InstallStage) ncn.InstallStatus {
	s.t.Helper()
	status, err := s.Status(s.t.Context(), lifecycle.Node{Name: "n1"})
	must(s.t, err)
	if isArmed := want == ncn.InstallArmed || want == ncn.InstallAsking; status.Stage != want ||
		status.Next.Armed != isArmed {
		s.t.Fatalf("got the status %+v, want the stage %q", status, want)
	}
	return status
}

func (s *site) signals(run string) []journal.Request {
	s.t.Helper()
	requests, err := s.cfg.Journal.Signals(s.t.Context(), run)
	must(s.t, err)
	return requests
}

// write puts a file into kickstarts/.
func (s *site) write(name, text string) {
	s.folder["kickstarts/"+name] = &fstest.MapFile{Data: []byte(text)}
}
