package vmtest_test

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/test/stall"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

const (
	xname = "x3000c0s7b0n0"
	host  = "10.0.2.2" // this process, for the virtual machine (QEMU's user network)

	brokenVersion = "9.9.9" // of the image whose root file system does not mount
)

// bootReport is the message that the node sends after each boot.
type bootReport struct {
	Boot    string // its ID
	CmdLine string
	Key     string `json:"pub_key_ed25519"`
}

// nodeFixture holds the images, installed disks and SSH key that a node's scenarios share.
type nodeFixture struct {
	virtualNode
	images, dir string
	clientKey   ssh.Signer
	installed   bootReport // of the snapshot "installed"
}

// lab is a cluster of fakes in which one node is a virtual machine.
type lab struct {
	*fakes.Cluster
	t           *testing.T
	ctx         context.Context // ends when the machine makes no progress
	fixture     *nodeFixture
	vm          *machine
	node        lifecycle.Node
	machine     *fakes.Machine
	exec        *sshrun.Runner
	site        *ncn.Site
	bootReports chan bootReport // each end of cloud-init

	mu         sync.Mutex
	installing bool // the machine has fetched an image since it came up
}

// newNodeFixture returns the machine as it was right after its installation. The first test with
// these images installs it.
func newNodeFixture(t *testing.T, n virtualNode) *nodeFixture {
	t.Helper()
	seed := sha256.Sum256([]byte("the snapshot has its public half, so that it must stay the same"))
	clientKey, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(seed[:]))
	require.NoError(t, err)
	f := &nodeFixture{virtualNode: n, images: findImages(t), clientKey: clientKey}

	node := filepath.Join(f.images, n.name)
	if _, err := os.Stat(node); err != nil {
		made, err := os.MkdirTemp(f.images, n.name+"-*")
		require.NoError(t, err)
		defer os.RemoveAll(made)
		f.dir = made
		f.installNode(t)
		if err := os.Rename(made, node); err != nil {
			require.DirExists(t, node, err) // another test was faster
		}
	}

	f.dir = node
	text, err := os.ReadFile(filepath.Join(f.dir, "installed.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &f.installed))
	return f
}

// findImages returns the directory of what the machines boot.
func findImages(t *testing.T) string {
	t.Helper()
	out, err := exec.Command("bash", "images.sh", "--look").Output()
	require.NoError(t, err)
	if len(out) == 0 {
		t.Skip("SKIPPED the virtual node: it has no images; " +
			"run `make -C internal/test vm-csm-rebuild` as root on Debian")
	}
	return strings.TrimSpace(string(out))
}

// installNode creates the snapshot "installed", and saves the boot report in installed.json.
func (f *nodeFixture) installNode(t *testing.T) {
	t.Helper()
	began := time.Now()
	installing, installed := context.WithCancel(t.Context()) // t lasts until all scenarios have ended
	defer installed()
	l := newLab(installing, t, f, fakes.New)
	l.AllowArmed(f.name)
	l.setNoWipe("0")

	require.NoError(t, l.vm.makeDisks())
	require.NoError(t, l.vm.turnOn(""))
	text, err := json.Marshal(l.waitUp())
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(f.dir, "installed.json"), text, 0o600))

	l.runShell("sync")
	require.NoError(t, l.vm.saveSnapshot("installed"))
	l.vm.turnOff()
	t.Logf("%s was installed in %v", f.name, time.Since(began).Round(time.Second))
}

// newScenario returns a lab in which the node is up, as it was right after its installation.
func (f *nodeFixture) newScenario(t *testing.T) *lab {
	t.Helper()
	own := *f
	own.dir = filepath.Join(t.TempDir(), "node")
	out, err := exec.Command("cp", "--recursive", "--sparse=always", "--reflink=auto", f.dir, own.dir).CombinedOutput()
	require.NoError(t, err, "%s", out)

	l := newLab(t.Context(), t, &own, func(layout fakes.Layout) *fakes.Cluster { return fakes.NewCluster(t, layout) })
	require.NoError(t, l.vm.turnOn("installed"))
	fakeaccess.MachineOf(l.machine).ReportUp(f.installed.Boot, f.installed.CmdLine, false)
	require.NoError(t, l.exec.SetHostKeys(t.Context(), l.node, []string{f.installed.Key}))

	l.runShell(fmt.Sprintf("date --set=@%d", time.Now().Unix()))
	l.waitUntil("every node is ready", func() bool {
		out, err := l.site.UnavailableNodes(t.Context())
		return err == nil && len(out) == 0
	})
	return l
}

func newLab(ctx context.Context, t *testing.T, f *nodeFixture, newCluster func(fakes.Layout) *fakes.Cluster) *lab {
	t.Helper()
	l := &lab{t: t, fixture: f, bootReports: make(chan bootReport, 9), ctx: watchProgress(ctx, t, f.dir)}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	url := "http://" + host + ":" + port

	l.vm = &machine{
		disks: f.disks,
		dir:   f.dir,
		ssh:   freePort(t),
		down:  func() { fakeaccess.MachineOf(l.machine).ReportDown() },
	}
	t.Cleanup(func() { l.vm.turnOff(); l.vm.showConsole(t) })
	login := lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret("initial0")}
	bmc, err := fakebmc.Serve(fakebmc.Config{Backend: l.vm, Username: login.Username, Password: login.Password})
	require.NoError(t, err)
	t.Cleanup(func() { _ = bmc.Close() })

	l.node = lifecycle.Node{Name: f.name, Role: f.role, XName: xname, Addr: l.vm.ssh, BMC: bmc.Addr()}
	layout := f.others
	layout.Nodes = []lifecycle.Node{l.node}
	layout.Pace = 20
	l.Cluster = newCluster(layout)
	if first := l.Machine("ncn-m001"); first != nil { // the guest has no rpm
		require.NoError(t, first.Remove(simenv.DocsRPM))
	}
	l.machine = l.Machine(f.name)

	l.exec = sshrun.New(sshrun.Config{
		Signers: []ssh.Signer{f.clientKey}, KnownHosts: filepath.Join(f.dir, "known_hosts"), Timeout: 20 * time.Second,
	})
	t.Cleanup(func() { _ = l.exec.Close() })
	fakeaccess.MachineOf(l.machine).ConnectHardware(l.exec, ipmi.New(ipmi.Config{
		Credentials: lifecycle.StaticCredentials{"bmc/" + strings.TrimSuffix(xname, "n0"): login},
	}))

	l.site = l.Site()
	l.site.SettleTime, l.site.PollInterval = time.Second, time.Second
	l.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep || e.Type == lifecycle.EventEnd {
			t.Logf("%s %d/%d %s %s %s", e.Time.Format(time.TimeOnly), e.Index, e.Total, e.Step, e.State, e.Detail)
		}
	}

	l.configureNetworkBoot(url)
	server := &http.Server{Handler: l.newServiceHandler(url), ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return l
}

// configureNetworkBoot points the firmware and the node's BSS entry at the services at url.
func (l *lab) configureNetworkBoot(url string) {
	t := l.t
	name := l.fixture.name
	err := fakeaccess.BootStoreOf(l.Cluster).WithNodeView(t.Context(), name, func(v membss.NodeView) error {
		component, _ := v.ComponentByXName(xname)
		l.vm.mac = component.MAC[0]
		return nil
	})
	require.NoError(t, err)
	l.vm.bootsFrom = url + "/apis/bss/boot/v1/bootscript?mac=" + l.vm.mac

	err = bss.Update(t.Context(), l.BSS(), xname, func(e *bss.Entry) error {
		image := "ncn-images/" + l.fixture.image + "/0.1.109"
		e.Kernel, e.Initrd = "s3://"+image+"/kernel", "s3://"+image+"/initrd"
		e.Params = "console=ttyS0 net.ifnames=0 panic=10 quiet mitigations=off init_on_alloc=0 hostname=" + name +
			" metal.no-wipe=1 metal.server=" + url + "/" + image
		return nil
	})
	require.NoError(t, err)
}

// watchProgress returns a context that ends, and fails the test, when the machine in dir has
// stopped writing to its console and disks.
func watchProgress(parent context.Context, t *testing.T, dir string) context.Context {
	ctx := stall.Watch(parent, filepath.Join(dir, "console.log"), filepath.Join(dir, "*.qcow2"))
	t.Cleanup(func() {
		if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
			t.Error(cause)
		}
	})
	return ctx
}

// newServiceHandler serves the site's APIs, the images and the test's public key to the node.
func (l *lab) newServiceHandler(url string) http.Handler {
	site := fakehttp.New(fakehttp.Config{
		Cluster: l.Cluster, ChainURL: url + "/apis/bss", AdvertiseURL: url,
		S3: &fakehttp.S3{Endpoint: url, AccessKey: "BSS"},
	})
	mux := http.NewServeMux()
	mux.Handle("/", site)
	mux.HandleFunc("GET /key.pub", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write(ssh.MarshalAuthorizedKey(l.fixture.clientKey.PublicKey()))
	})

	mux.HandleFunc("GET /ncn-images/{image}/{version}/{file}", l.serveImage)
	mux.HandleFunc("GET /boot-images/{id}/{file}", l.serveImage)
	mux.HandleFunc("POST /test/up", l.handleBootReport)
	return mux
}

func (l *lab) serveImage(w http.ResponseWriter, r *http.Request) {
	file := strings.Replace(r.PathValue("file"), "rootfs", "filesystem.squashfs", 1)
	if file == "filesystem.squashfs" && r.PathValue("version") == brokenVersion {
		_, _ = io.WriteString(w, "no file system")
		return
	}

	if file == "filesystem.squashfs" && r.Method == http.MethodGet {
		l.mu.Lock()
		l.installing = true
		l.mu.Unlock()
	}
	http.ServeFile(w, r, filepath.Join(l.fixture.images, file))
}

func (l *lab) handleBootReport(_ http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	var b bootReport
	if err := json.Unmarshal(body, &b); err != nil {
		l.t.Errorf("the node reports its boot with %q: %v", body, err)
	}

	l.mu.Lock()
	installed := l.installing
	l.installing = false
	l.mu.Unlock()

	fakeaccess.MachineOf(l.machine).ReportUp(b.Boot, b.CmdLine, installed)
	l.bootReports <- b
}

func (l *lab) setNoWipe(value string) {
	l.t.Helper()
	err := bss.Update(l.ctx, l.BSS(), xname, func(e *bss.Entry) error {
		p := bss.ParseParams(e.Params)
		err := p.Set("metal.no-wipe", value)
		e.Params = p.String()
		return err
	})
	require.NoError(l.t, err)
}

// waitUp waits for the node's next boot report, and trusts the host key in it.
func (l *lab) waitUp() bootReport {
	l.t.Helper()
	select {
	case b := <-l.bootReports:
		require.NoError(l.t, l.exec.SetHostKeys(l.ctx, l.node, []string{b.Key}))
		return b
	case <-l.ctx.Done():
		l.t.Fatal("the node does not come up")
	}
	return bootReport{}
}

// runShell runs a script as soon as the node accepts logins. It bypasses the fake cluster.
func (l *lab) runShell(script string) string {
	l.t.Helper()
	var out lifecycle.Result
	var err error
	l.waitUntil("the node admits us", func() bool {
		out, err = l.exec.Run(l.ctx, l.node, lifecycle.Command{Name: "vmtest", Script: script})
		return lifecycle.KindOf(err) != lifecycle.Unavailable // the script was not sent
	})
	require.NoError(l.t, err, "%s", out.Stderr)
	return strings.TrimSpace(string(out.Stdout))
}

func (l *lab) waitUntil(what string, holds func() bool) {
	l.t.Helper()
	for !holds() {
		select {
		case <-l.ctx.Done():
			l.t.Fatal("gave up waiting until", what)
		case <-time.After(time.Second):
		}
	}
}

// usedPorts counts the ports that freePort has tried.
var usedPorts atomic.Int32

// freePort returns an unused address of loopback, and never the same one twice. Its port is below
// the kernel's ephemeral range, so no other socket gets it by chance while the machine is off. Each
// test process begins at another port.
func freePort(t *testing.T) string {
	t.Helper()
	const first, count = 30_100, 2_600
	for range count {
		addr := fmt.Sprint("127.0.0.1:", first+(os.Getpid()*53+int(usedPorts.Add(1)))%count)
		if l, err := net.Listen("tcp", addr); err == nil {
			require.NoError(t, l.Close())
			return addr
		}
	}

	t.Fatal("no port is free")
	return ""
}
