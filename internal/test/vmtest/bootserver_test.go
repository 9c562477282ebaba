package vmtest_test

import (
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// bootScript is a template for the firmware (iPXE).
const bootScript = `#!ipxe
kernel {{.base}}/kickstart/kernel initrd=initrd console=ttyS0 net.ifnames=0 panic=10 quiet mitigations=off ztp={{.base}}/ztp/script
initrd --name initrd {{.base}}/kickstart/initrd
boot
`

// TestBootServer boots a diskless machine from package bootsrv, which serves the iPXE script, the
// kernel, the initrd and a rendered ZTP script. That script reports the node's name.
func TestBootServer(t *testing.T) {
	t.Parallel()
	images := findImages(t)
	dir := t.TempDir()
	files := filepath.Join(dir, "kickstarts")
	require.NoError(t, os.Mkdir(files, 0o700))
	out, err := exec.Command("cp", filepath.Join(images, "kernel"), filepath.Join(images, "initrd"),
		files).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.NoError(t, os.WriteFile(filepath.Join(files, "boot.ipxe.tmpl"), []byte(bootScript), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(files, "up.sh.tmpl"),
		[]byte("curl --silent --data {{.name}} {{.base}}/up\n"), 0o600))

	nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "n042", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Attributes: map[string]string{bootsrv.AttrBootConfig: "ztp:up.sh"},
	}})
	require.NoError(t, err)

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	url := "http://" + host + ":" + port
	s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(dir), Nodes: nodes, BaseURL: url})

	ups := make(chan string, 1)
	mux := http.NewServeMux()
	mux.Handle("/", s)
	mux.HandleFunc("POST /up", func(_ http.ResponseWriter, r *http.Request) {
		name, _ := io.ReadAll(r.Body)
		ups <- string(name)
	})
	server := s.HTTPServer("")
	server.Handler = mux
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close(); _ = s.Close(t.Context()) })

	vm := &machine{
		dir: t.TempDir(), ssh: freePort(t), mac: "52:54:00:12:34:56", bootsFrom: url + "/kickstart/boot.ipxe",
		down: func() {},
	}
	t.Cleanup(func() { vm.turnOff(); vm.showConsole(t) })
	require.NoError(t, vm.makeDisks())

	began := time.Now()
	require.NoError(t, vm.turnOn(""))

	select {
	case name := <-ups:
		require.Equal(t, "n042", name)
		t.Logf("took %v", time.Since(began).Round(time.Second))
	case <-watchProgress(t.Context(), t, vm.dir).Done():
		t.Fatal("the machine does not run its script")
	}
}
