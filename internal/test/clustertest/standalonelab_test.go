package clustertest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/disruption"
)

const (
	// balancerRoot is the directory in which HAProxy and the example's script run, with chroot.
	balancerRoot = "lb"
	poolScript   = "/usr/local/sbin/haproxy-pool"
	adminSocket  = "/run/haproxy/admin.sock"

	// slowRate, in bytes per second, makes a request for the page take two seconds.
	slowRate = 2000
)

// webPool is three hosts that run nginx behind HAProxy.
type webPool struct {
	*cluster
	haproxy  *process
	balancer string // the address to which clients connect
	journal  string // in the test's directory
}

func startWebPool(t *testing.T) webPool {
	p := webPool{cluster: newCluster(t, "standalone"), balancer: hostIP, journal: "journal"}
	p.startContainers(t, "host")
	p.installBalancer(t)
	for _, g := range p.guests {
		p.runOn(t, g, "systemctl is-system-running --wait; systemctl is-active nginx")
	}

	p.haproxy = p.startProcess(t, "chroot", balancerRoot, "haproxy", "-W", "-db", "-f", "/etc/haproxy/haproxy.cfg")
	p.waitFor(t, "HAProxy", func() bool {
		require.False(t, p.haproxy.hasEnded(), "HAProxy has ended")
		return p.runPoolScript("is-up web host1") == nil
	})

	began := time.Now()
	_, err := p.fetchPage(p.ctx, slowRate)
	require.NoError(t, err)
	require.Greater(t, time.Since(began), time.Second, "slow requests must be slow")
	return p
}

func (p webPool) installBalancer(t *testing.T) {
	p.runProgram(t, "", "cp", "--archive", *images+"/root", balancerRoot)
	require.NoError(t, os.MkdirAll(p.filePath(balancerRoot+"/run/haproxy"), 0o755))
	const config = balancerRoot + "/etc/haproxy/haproxy.cfg"
	p.writeFile(t, config,
		readFile(t, p.filePath(config))+readFile(t, "testdata/haproxy.cfg")+
			strings.ReplaceAll(readFile(t, exampleDir+"haproxy.cfg"), "server web", "server host"))
	script := readFile(t, exampleDir+"haproxy-pool")
	require.NoError(t, os.WriteFile(p.filePath(balancerRoot+poolScript), []byte(script), 0o755))

	// Actions find the script here. Only the test's own mount namespace sees this directory.
	p.runProgram(t, "", "mount", "-t", "tmpfs", "tmpfs", "/usr/local/sbin")
	wrapper := fmt.Sprintf("#!/bin/sh\nexec chroot %q %s \"$@\"\n", p.filePath(balancerRoot), poolScript)
	require.NoError(t, os.WriteFile(poolScript, []byte(wrapper), 0o755))
}

// readCodeBlock returns a Markdown file's only code block that starts with the given line.
func readCodeBlock(t *testing.T, path, firstLine string) string {
	block := regexp.MustCompile("(?ms)^```\\w+\n(" + regexp.QuoteMeta(firstLine) + "\n.*?)^```$")
	found := block.FindAllStringSubmatch(readFile(t, path), -1)
	require.Len(t, found, 1, "blocks that start with %q", firstLine)
	return found[0][1]
}

// writeSite writes a site file with the example's recipe for HAProxy, and with the action patch,
// which runs the given script.
func (p webPool) writeSite(t *testing.T, script string) {
	p.writeFile(t, "site.yaml", readFile(t, "testdata/standalone-site.yaml")+
		"timeouts: {minReady: 2s, services: 4m}\n"+renderBalancerRecipe(t)+
		fmt.Sprintf("  - {name: patch, phase: drained, applies: on-request, run: %q}\n", script))
}

// failAtCheck runs a command that the given check must stop. Only that check gets a short timeout,
// and only for this command, so that a slow machine fails no other.
func (p webPool) failAtCheck(t *testing.T, check, args string) (output string) {
	site := readFile(t, p.filePath("site.yaml"))
	defer p.writeFile(t, "site.yaml", site)
	p.writeFile(t, "site.yaml", regexp.MustCompile(`(`+check+`.*: )\d+m}`).ReplaceAllString(site, "${1}8s}"))

	output = p.waitForFailure(t, p.startNcnctl(t, args))
	require.Contains(t, output, "-"+check+": failed", "the step that stopped the job")
	return output
}

// waitForOutput returns when a running program has printed the text.
func (p webPool) waitForOutput(t *testing.T, program *process, text string) {
	p.waitFor(t, text, func() bool {
		require.False(t, program.hasEnded(), "the program has ended")
		return strings.Contains(readFile(t, program.log), text)
	})
}

// runScenario runs a subtest in which exactly the named hosts reboot, once each, and no request
// fails. All hosts must be in service at the end.
func (p webPool) runScenario(t *testing.T, name string, rebooted []string, test func(*testing.T)) {
	runOrStop(t, name, func(t *testing.T) {
		p.writeSite(t, "true")
		for _, g := range p.guests {
			p.waitForStatus(t, g.Name, "UP")
		}
		listReboots := p.trackReboots(t)
		stopClients := p.startClients(t)

		test(t)

		sent, failures := stopClients()
		t.Logf("%d requests were sent, and %d failed", sent, len(failures))
		require.Positive(t, sent)
		require.Empty(t, failures[:min(len(failures), 5)], "the first failures")
		require.Equal(t, rebooted, listReboots())
		require.Equal(t, []string{"host1", "host2", "host3"}, p.listServing(t))
		require.Empty(t, p.listLocked(t))
	})
}

func (p webPool) listLocked(t *testing.T) (hosts []string) {
	table, err := disruption.Read(p.ctx, disruption.File(p.filePath(p.journal+"/maintenance-locks.json")))
	require.NoError(t, err)
	for _, g := range p.guests {
		if table.Lock(g.Name) != nil {
			hosts = append(hosts, g.Name)
		}
	}
	return hosts
}

func (p webPool) runAsRoot(t *testing.T, g guest, script string) {
	p.runOn(t, g, "true") // reconnects after a reboot
	p.runOnce(t, g, "sudo sh -e", script)
}

func (p webPool) runPoolScript(args string) error {
	if out, err := exec.CommandContext(p.ctx, poolScript, strings.Fields(args)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func (p webPool) askHAProxy(t *testing.T, command string) string {
	return strings.TrimSpace(p.runProgram(t, command+"\n", "chroot", balancerRoot, "socat", "-t60", "-", adminSocket))
}

// reloadHAProxy returns once the old worker process has ended.
func (p webPool) reloadHAProxy(t *testing.T) {
	countEnded := func() int { return strings.Count(readFile(t, p.haproxy.log), "Former worker") }
	before := countEnded()

	require.NoError(t, p.haproxy.cmd.Process.Signal(syscall.SIGUSR2))
	p.waitFor(t, "HAProxy to reload", func() bool { return countEnded() > before })
}

// setServer changes a server as an operator would.
func (p webPool) setServer(t *testing.T, host, setting string) {
	require.Empty(t, p.askHAProxy(t, "set server web/"+host+" "+setting))
}

// readStat returns a field of HAProxy's statistics, such as status.
func (p webPool) readStat(t *testing.T, host, field string) string {
	stats := p.askHAProxy(t, "show stat")
	row := regexp.MustCompile(`(?m)^web,` + host + `,.*`).FindString(stats)
	require.NotEmpty(t, row, stats)
	return strings.Split(row, ",")[slices.Index(strings.Split(stats, ","), field)]
}

func (p webPool) waitForStatus(t *testing.T, host, status string) {
	p.waitFor(t, host+" to be "+status, func() bool { return p.readStat(t, host, "status") == status })
}

// listServing returns the hosts that answer requests through HAProxy.
func (p webPool) listServing(t *testing.T) (hosts []string) {
	for range 60 { // the other clients take turns too
		host, err := p.fetchPage(p.ctx, 0)
		require.NoError(t, err)
		hosts = append(hosts, host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// holdConnection keeps a download from the host running until release is called.
func (p webPool) holdConnection(t *testing.T, host string) (release func()) {
	p.waitFor(t, "a connection to "+host, func() bool {
		resp, err := p.requestPage(p.ctx, "endless", slowRate)
		require.NoError(t, err)
		release = func() { resp.Body.Close() }
		if resp.Header.Get("Served-By") != host {
			release()
			return false
		}
		return true
	})
	t.Cleanup(release)
	return release
}

// startClients sends quick and slow requests until stop is called. stop lets the last ones finish.
func (p webPool) startClients(t *testing.T) (stop func() (sent int, failures []error)) {
	var (
		clients  sync.WaitGroup
		mu       sync.Mutex
		sent     int
		failures []error
	)

	running, cancel := context.WithCancel(t.Context())
	for _, rate := range []int{0, 0, slowRate, slowRate} {
		clients.Go(func() {
			for ; running.Err() == nil; time.Sleep(20 * time.Millisecond) {
				_, err := p.fetchPage(t.Context(), rate)
				mu.Lock()
				sent++
				if err != nil {
					failures = append(failures, err)
				}
				mu.Unlock()
			}
		})
	}

	return func() (int, []error) {
		cancel()
		clients.Wait()
		return sent, failures
	}
}

// fetchPage returns the host that has served the page. The rate is in bytes per second, or 0.
func (p webPool) fetchPage(ctx context.Context, rate int) (host string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	resp, err := p.requestPage(ctx, "", rate)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("status %s", resp.Status)
	}
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.Header.Get("Served-By"), err
}

func (p webPool) requestPage(ctx context.Context, path string, rate int) (*http.Response, error) {
	url := fmt.Sprintf("http://%s/%s?rate=%d", p.balancer, path, rate)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	req.Close = true // on a reused connection, net/http would silently repeat a failed request
	return http.DefaultClient.Do(req)
}
