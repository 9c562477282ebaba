package boot_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
)

// The test binary also runs as a separate server, load generator or attacker process.
var (
	role = flag.String("boot.role", "", "what this process is: ours, bare, load, attack")
	dir  = flag.String("boot.dir", "", "directory of what is served")
	addr = flag.String("boot.addr", "",
		"address of the server that load asks, and that bare takes its bodies from")
	nodes     = flag.Int("boot.nodes", 1000, "how many nodes are known")
	asked     = flag.Int("boot.asked", 1000, "how many of them ask")
	clients   = flag.Int("boot.clients", 32, "connections of load and attack")
	perClient = flag.Int("boot.perclient", 1024, "requests of one client that ours takes at once")
	rate      = flag.Int("boot.rate", 0, "requests a second of an open loop")
	audit     = flag.String("boot.audit", "", "file to which ours writes what it served")
	lasts     = flag.Duration("boot.lasts", 0, "how long load asks; 0: until each node has asked once")
	many      = flag.Int("boot.many", 100_000, "how many nodes are many")
	halves    = flag.Bool("boot.halves", false, "attack sends half a request, and not a whole one")
	rounds    = flag.Int("bench.rounds", 3, "how often each is measured")
)

const (
	bodySize = 8 << 10
	fileSize = 64 << 20
	wrkTime  = time.Second // short turns spread background noise evenly over the servers
	turns    = 10          // of each round; single turns differ by a fifth
)

func TestMain(m *testing.M) {
	flag.Parse()
	var err error
	switch *role {
	case "":
		os.Exit(m.Run())
	case "ours":
		err = serveOurs()
	case "bare":
		err = serveBare()
	case "load":
		err = generateLoad()
	case "attack":
		err = holdSlowConnections()
	default:
		err = fmt.Errorf("no role %q", *role)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func nodeUID(n int) string { return fmt.Sprintf("n%06d", n) }

// serveOurs serves configs that are rendered for each node.
func serveOurs() error {
	group := map[string]string{bootsrv.AttrIgnition: "node.ign", "role": "compute"} // as one group's nodes share it
	list := make([]bootsrv.Node, *nodes)
	for i := range list {
		list[i] = bootsrv.Node{
			Name: fmt.Sprintf("x%06d", i), UID: nodeUID(i), Arch: "x86_64",
			Addrs:      []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})},
			Attributes: group,
		}
	}
	index, err := bootsrv.NewIndex(list)
	if err != nil {
		return err
	}

	cfg := bootsrv.Config{
		Content: bootsrv.NewDir(*dir), Nodes: index, Ignition: ignconf.New(ignconf.Config{}),
		Limits: bootsrv.Limits{PerClient: *perClient},
	}
	if *audit != "" {
		file, err := os.Create(*audit)
		if err != nil {
			return err
		}
		defer file.Close()
		lines := bufio.NewWriter(file)
		cfg.Audit = func(f bootsrv.FetchRecord) {
			fmt.Fprintln(lines, f.At.UnixNano(), f.Took, f.Endpoint, f.Name, f.Client, f.Node, f.Status, f.ETag,
				f.Bytes, f.Note)
		}
	}
	s := bootsrv.New(cfg)
	defer s.Close(context.Background())

	began := time.Now()
	for _, n := range list { // fills the cache
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/ignition/"+n.UID, nil))
		if w.Code != http.StatusOK {
			return fmt.Errorf("%s: status %d", n.Name, w.Code)
		}
	}

	return serveUntilEOF(s.HTTPServer(""), fmt.Sprintf("warm after %.1f s", time.Since(began).Seconds()))
}

// serveBare is the baseline: plain net/http with the same limits, replaying bootsrv's responses.
func serveBare() error {
	type response struct {
		header http.Header
		body   []byte
	}
	all := map[string]response{}
	for i := range *asked {
		path := "/ignition/" + nodeUID(i)
		resp, err := http.Get("http://" + *addr + path)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK {
			return errors.Join(fmt.Errorf("%s: %s", path, resp.Status), err)
		}
		resp.Header.Del("Date")
		all[path] = response{resp.Header, body}
	}

	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		cached, ok := all[r.URL.Path]
		if !ok {
			http.ServeFile(w, r, filepath.Join(*dir, "clientpkgs/tar", filepath.Base(r.URL.Path)))
			return
		}
		header := w.Header()
		for name, values := range cached.header {
			header[name] = values
		}
		_, _ = w.Write(cached.body)
	})

	srv := bootsrv.New(bootsrv.Config{}).HTTPServer("")
	srv.Handler = handler
	srv.ConnContext, srv.ConnState = nil, nil
	return serveUntilEOF(srv, "")
}

// serveUntilEOF serves until standard input ends.
func serveUntilEOF(srv *http.Server, note string) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}

	go func() { _ = srv.Serve(l) }()
	fmt.Printf("%s %s\n", l.Addr(), note)
	_, _ = io.Copy(io.Discard, os.Stdin)
	return srv.Close()
}

// server is a server in a process of its own.
type server struct {
	cmd  *exec.Cmd
	addr string
	note string
}

func startServer(t *testing.T, args ...string) server {
	t.Helper()
	return startNice(t, 0, args...)
}

// startNice starts a process of a lower priority: see nice(1).
func startNice(t *testing.T, nice int, args ...string) server {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), "nice", append([]string{"-n", strconv.Itoa(nice), self}, args...)...)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)

	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	at, note, _ := strings.Cut(strings.TrimSpace(line), " ")
	t.Cleanup(func() {
		_ = stdin.Close()
		_ = cmd.Wait()
	})
	return server{cmd, at, note}
}

// peakRSS returns the server's peak memory in MiB (VmHWM in proc_pid_status(5)).
func (s server) peakRSS() float64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.cmd.Process.Pid))
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, "VmHWM:"); ok {
			kib, _ := strconv.ParseFloat(strings.Fields(rest)[0], 64)
			return kib / 1024
		}
	}
	return 0
}

// runLoad runs generateLoad against the server, in a separate process.
func (s server) runLoad(t *testing.T, args ...string) loadResult {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	out, err := exec.CommandContext(t.Context(), self,
		append([]string{"-boot.role=load", "-boot.addr=" + s.addr}, args...)...).Output()
	require.NoError(t, err, "%s", out)

	var l loadResult
	require.NoError(t, json.Unmarshal(out, &l))
	return l
}

// writeContent writes what is served: the template of an Ignition config of 8 KiB, a kickstart
// file, and a package of 64 MiB.
func writeContent(t *testing.T) string {
	root := t.TempDir()
	write := func(name string, data []byte) {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, data, 0o644))
	}

	var files []string
	for i := range 24 {
		files = append(files,
			fmt.Sprintf(`{"path":"/etc/part-%02d.conf","mode":420,"contents":{"source":"data:,%s-%s"}}`,
				i, "{{.name}}", strings.Repeat("0123456789", 24)))
	}
	text := `{"ignition":{"version":"3.4.0"},"storage":{"files":[` +
		`{"path":"/etc/hostname","mode":420,"contents":{"source":"data:,{{.name}}"}},` +
		`{"path":"/etc/role","mode":420,"contents":{"source":"data:,{{.attr.role}}"}},` +
		strings.Join(files, ",") + `]}}`
	write("kickstarts/node.ign.tmpl", []byte(text))
	write("kickstarts/ks.cfg", []byte("text\nreboot\n"))

	big := make([]byte, fileSize)
	_, _ = rand.Read(big)
	write("clientpkgs/tar/big.tar.gz", big)
	return root
}

// nginxConfig takes the working directory, the address, the document root and the access log.
const nginxConfig = `user root;
worker_processes 2;
pid %[1]s/nginx.pid;
error_log %[1]s/error.log;
daemon off;
events { worker_connections 1024; }
http {
  access_log %[4]s;
  sendfile on;
  tcp_nopush on;
  keepalive_requests 1000000000;
  default_type application/vnd.coreos.ignition+json;
  client_body_temp_path %[1]s/body;
  proxy_temp_path %[1]s/proxy;
  fastcgi_temp_path %[1]s/fastcgi;
  uwsgi_temp_path %[1]s/uwsgi;
  scgi_temp_path %[1]s/scgi;
  server { listen %[2]s; root %[3]s; }
}
`

// startNginx serves the responses of from as static files. ok is false if nginx is not installed.
func startNginx(t *testing.T, from server, root, log string) (s server, ok bool) {
	path, err := exec.LookPath("nginx")
	if err != nil {
		path = "/usr/sbin/nginx"
		if _, err := os.Stat(path); err != nil {
			return s, false
		}
	}

	home := t.TempDir()
	require.NoError(t, os.Chmod(filepath.Dir(home), 0o755))
	require.NoError(t, os.Chmod(home, 0o755))
	html := filepath.Join(home, "html")
	require.NoError(t, os.MkdirAll(filepath.Join(html, "ignition"), 0o755))
	for i := range *asked {
		data := getBody(t, "http://"+from.addr+"/ignition/"+nodeUID(i))
		require.NoError(t, os.WriteFile(filepath.Join(html, "ignition", nodeUID(i)), data, 0o644))
	}
	big, err := os.ReadFile(filepath.Join(root, "clientpkgs/tar/big.tar.gz"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(html, "big.tar.gz"), big, 0o644))

	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	at := l.Addr().String()
	require.NoError(t, l.Close())
	conf := filepath.Join(home, "nginx.conf")
	require.NoError(t, os.WriteFile(conf, fmt.Appendf(nil, nginxConfig, home, at, html, log), 0o644))

	cmd := exec.CommandContext(t.Context(), path, "-p", home, "-c", conf)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Stderr = io.Discard
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
	})

	for end := time.Now().Add(10 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		conn, err := net.Dial("tcp", at)
		if err == nil {
			conn.Close()
			return server{cmd: cmd, addr: at}, true
		}
		require.True(t, time.Now().Before(end), "nginx is unreachable: %v", err)
	}
}

func getBody(t *testing.T, url string) []byte {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()

	data, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, resp.StatusCode, "%s: %.200s", url, data)
	return data
}

// runWrk returns requests and bytes per second. An empty path requests the configs of random nodes.
func (s server) runWrk(t *testing.T, connections int, path string) (requests, bytes float64) {
	script := filepath.Join(t.TempDir(), "ask.lua")
	lua := fmt.Sprintf("request = function() return wrk.format('GET', %q) end\n", path)
	if path == "" {
		lua = fmt.Sprintf("request = function() return wrk.format('GET', string.format('/ignition/n%%06d', "+
			"math.random(0, %d))) end\n", *asked-1)
	}
	lua += "done = function(s, l, r) io.write(string.format('figures %d %d %d %d\\n', s.requests, " +
		"s.duration, s.bytes," +
		" s.errors.status + s.errors.connect + s.errors.read + s.errors.write + s.errors.timeout)) end\n"
	require.NoError(t, os.WriteFile(script, []byte(lua), 0o600))

	out, err := exec.CommandContext(t.Context(), "wrk", "-t1", "-c"+strconv.Itoa(connections), "-d"+wrkTime.String(),
		"--timeout", "30s", "-s", script, "http://"+s.addr).CombinedOutput()
	require.NoError(t, err, "%s", out)

	_, figures, _ := strings.Cut(string(out), "figures ")
	var n, micro, b, failed float64
	_, err = fmt.Sscan(figures, &n, &micro, &b, &failed)
	require.NoError(t, err, "%s", out)
	require.Zero(t, failed, "%s", out)
	return n / micro * 1e6, b / micro * 1e6
}

// TestBoot compares the servers in one run, round by round: without a log, and with one as Debian's
// nginx writes.
func TestBoot(t *testing.T) {
	if _, err := exec.LookPath("wrk"); err != nil {
		t.Skip("wrk is not installed: bash internal/test/bench/install.sh")
	}

	root := writeContent(t)
	ours := startServer(t, "-boot.role=ours", "-boot.dir="+root)
	log := filepath.Join(t.TempDir(), "log")
	audited := startServer(t, "-boot.role=ours", "-boot.dir="+root, "-boot.audit="+log)
	bare := startServer(t, "-boot.role=bare", "-boot.addr="+ours.addr, "-boot.dir="+root)
	plain, ok := startNginx(t, ours, root, "off")
	if !ok {
		t.Skip("nginx is not installed: bash internal/test/bench/install.sh")
	}
	logged, _ := startNginx(t, ours, root, log+".nginx")

	var speed float64
	t.Run("config", func(t *testing.T) {
		servers := []server{ours, bare, plain, audited, logged}
		small := make([][]float64, len(servers))
		for range turns * *rounds {
			for i, s := range servers {
				n, _ := s.runWrk(t, 32, "")
				small[i] = append(small[i], n)
			}
		}

		const what = "8 KiB config of one of 1,000 nodes, 32 connections"
		logComparison(t, what, "requests/s", []string{"bootsrv", "net/http", "nginx without a log"}, small[:3], 1)
		logComparison(t, what, "requests/s", []string{"bootsrv with an audit", "nginx with a log"}, small[3:], 1)
		speed = medianOf(small[0])
	})

	t.Run("file", func(t *testing.T) {
		big := make([][]float64, 3)
		for range turns * *rounds {
			_, b := ours.runWrk(t, 4, "/install/client/download/tar/big.tar.gz")
			big[0] = append(big[0], b)
			_, b = bare.runWrk(t, 4, "/big.tar.gz")
			big[1] = append(big[1], b)
			_, b = plain.runWrk(t, 4, "/big.tar.gz")
			big[2] = append(big[2], b)
		}

		logComparison(t, "64 MiB file, 4 connections", "MB/s", []string{"bootsrv", "net/http", "nginx"}, big, 1e6)
	})

	t.Run("open", func(t *testing.T) {
		if speed == 0 {
			speed, _ = ours.runWrk(t, 32, "")
		}
		half := int(speed / 2)
		for range *rounds {
			l := ours.runLoad(t, "-boot.rate="+strconv.Itoa(half), "-boot.lasts=5s", "-boot.clients=64")
			t.Logf("bootsrv: open loop of %d requests/s: %.0f/s served, p50 %.2f ms, p99 %.2f ms", half,
				l.PerSecond, l.P50, l.P99)
		}
	})

	t.Logf("bootsrv: peak %.0f MiB with 1,000 nodes", ours.peakRSS())
}

// TestManyNodes measures how the number of known nodes affects throughput and memory.
func TestManyNodes(t *testing.T) {
	root := writeContent(t)
	few := startServer(t, "-boot.role=ours", "-boot.dir="+root)
	lots := startServer(t, "-boot.role=ours", "-boot.dir="+root, "-boot.nodes="+strconv.Itoa(*many))
	t.Logf("bootsrv: %d nodes: %s", *many, lots.note)

	var speed [3][]float64
	all := "-boot.nodes=" + strconv.Itoa(*many)
	for range *rounds {
		speed[0] = append(speed[0], few.runLoad(t, "-boot.lasts=4s").PerSecond)
		speed[1] = append(speed[1], lots.runLoad(t, all, "-boot.lasts=4s").PerSecond)
		speed[2] = append(speed[2], lots.runLoad(t, all, "-boot.asked="+strconv.Itoa(*many)).PerSecond)
	}

	logComparison(t, "closed loop, 32 connections", "requests/s", []string{
		"1,000 known", fmt.Sprintf("%d known, 1,000 asking", *many), fmt.Sprintf("all %d once in random order", *many),
	}, speed[:], 1)
	t.Logf("bootsrv: peak %.0f MiB with %d nodes", lots.peakRSS(), *many)
}

func medianOf(list []float64) float64 {
	list = slices.Sorted(slices.Values(list))
	return list[len(list)/2]
}

// logComparison logs each server's figures, and the median ratio of the first server's to them.
func logComparison(t *testing.T, what, unit string, names []string, figures [][]float64, per float64) {
	for i, name := range names {
		var all []string
		for _, f := range figures[i] {
			all = append(all, fmt.Sprintf("%.0f", f/per))
		}
		line := fmt.Sprintf("bootsrv: %s: %s: %s %s", what, name, strings.Join(all, " / "), unit)
		if i > 0 {
			var ratios []float64
			for turn, f := range figures[i] {
				ratios = append(ratios, figures[0][turn]/f)
			}
			line += fmt.Sprintf("; %s is at %.2f of it", names[0], medianOf(ratios))
		}
		t.Log(line)
	}
}
