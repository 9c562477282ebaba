package fakes

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file simulates a kubeadm machine's network boot: iPXE, and an installer around guard.sh of
// package netboot.

// InstallerFault is a fault of the installer on a kubeadm machine.
type InstallerFault string

// The faults. A machine whose installer hangs or has failed stays on until it is restarted.
const (
	InstallerHangsBeforeAsking InstallerFault = "hangs before asking" // nothing is written
	InstallerHangsAfterBegin   InstallerFault = "hangs after begin"   // the old system is erased
	InstallerFails             InstallerFault = "fails"               // as above, but the failure is reported
)

// BreakInstaller injects the fault into the next installer that the machine boots. The cluster must
// be a kubeadm site.
func (m *Machine) BreakInstaller(fault InstallerFault) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.kubeadm.installerFault = fault
}

// networkLatency is not a round number, so that requests never coincide with a run's polls. Under
// testing/synctest, simultaneous timers fire in random order.
const networkLatency = 1013 * time.Microsecond

// requestBootServer sends an asynchronous request: a POST, or a GET if body is empty. It calls
// onReply with the cluster's lock held, and with status 0 if there was no response. If the current
// boot ends first, onReply is not called.
func (m *Machine) requestBootServer(address, body string, onReply func(status int, reply string)) {
	boot := m.boots
	isSameBoot := func() bool {
		m.cluster.clock.RunDueTimers()
		return boot == m.boots
	}

	time.AfterFunc(networkLatency, func() {
		m.cluster.mu.Lock()
		server := m.cluster.kubeadm.server
		shouldSend := isSameBoot()
		m.cluster.mu.Unlock()
		if !shouldSend {
			return
		}

		status, reply := m.callHandler(server, address, body)

		m.cluster.mu.Lock()
		defer m.cluster.mu.Unlock()
		if isSameBoot() {
			onReply(status, reply)
		}
	})
}

func (m *Machine) callHandler(server http.Handler, address, body string) (status int, reply string) {
	method := http.MethodPost
	if body == "" {
		method = http.MethodGet
	}
	if server == nil {
		return 0, ""
	}
	request, err := http.NewRequestWithContext(context.Background(), method, address, strings.NewReader(body))
	if err != nil {
		return 0, ""
	}
	request.RemoteAddr = net.JoinHostPort(m.ipAddress(), "49152")
	request.RequestURI = request.URL.RequestURI()

	response := &httpResponse{header: http.Header{}}

	// A handler that calls t.Fatal never returns, so only a deferred function can detect it.
	hasReturned := false
	defer func() {
		if !hasReturned {
			m.cluster.hooks.hasServerExited.Store(true)
		}
	}()
	server.ServeHTTP(response, request)
	hasReturned = true
	return cmp.Or(response.status, http.StatusOK), response.String()
}

// httpResponse replaces httptest.ResponseRecorder, whose package adds flags to a program.
type httpResponse struct {
	strings.Builder
	header http.Header
	status int
}

func (r *httpResponse) Header() http.Header    { return r.header }
func (r *httpResponse) WriteHeader(status int) { r.status = cmp.Or(r.status, status) }

func (m *Machine) ipAddress() string {
	if host, _, err := net.SplitHostPort(m.node.Addr); err == nil {
		return host
	}
	return m.node.Addr
}

// bootFromNetwork starts the installer, or else calls giveUp.
func (m *Machine) bootFromNetwork(giveUp func()) {
	if m.kubeadm.buildFlag != nil {
		m.scheduleInThisBoot(m.cluster.layout.Boot/4, m.installWithoutGuard)
		return
	}
	script := ipxeScript{machine: m, giveUp: giveUp, settings: map[string]string{}}
	script.chain(bootServerURL + "/boot/ipxe") // the boot file that DHCP advertises
}

// ipxeScript interprets the commands set, chain, kernel, initrd, boot and exit. As in iPXE, a
// download that fails ends the script.
type ipxeScript struct {
	machine  *Machine
	giveUp   func()
	settings map[string]string
	address  string // where the script is
	params   string // kernel parameters
}

func (s *ipxeScript) chain(address string) {
	s.download(address, func(text string) {
		s.address = s.resolve(address)
		s.run(strings.Split(text, "\n"))
	})
}

func (s *ipxeScript) resolve(address string) string {
	base, _ := url.Parse(s.address)
	if resolved, err := base.Parse(address); err == nil {
		return resolved.String()
	}
	return ""
}

func (s *ipxeScript) download(address string, onReply func(text string)) {
	s.machine.requestBootServer(s.resolve(address), "", func(status int, text string) {
		if status == http.StatusOK {
			onReply(text)
		} else {
			s.giveUp()
		}
	})
}

func (s *ipxeScript) run(lines []string) {
	for i, line := range lines {
		for name, value := range s.settings {
			line = strings.ReplaceAll(line, "${"+name+"}", value)
		}

		words := append(strings.Fields(line), "", "") // pad short lines
		command, operand, rest := words[0], words[1], strings.Join(words[2:], " ")
		switch command {
		case "set":
			s.settings[operand] = strings.TrimSpace(rest)
		case "chain":
			s.chain(operand)
			return
		case "kernel", "initrd":
			if command == "kernel" {
				s.params = rest
			}
			s.download(operand, func(string) { s.run(lines[i+1:]) })
			return
		case "boot":
			s.machine.scheduleInThisBoot(s.machine.cluster.layout.Boot/4, func() { s.machine.startGuard(s.params) })
			return
		case "exit":
			s.giveUp()
			return
		}
	}
	s.giveUp()
}

// guard.sh retries a request every 3 s, forever. That would be too slow in tests that simulate
// months, so the simulated guard backs off exponentially until [Cluster.wakeGuards] is called.
const (
	guardRetryInterval  = 3 * time.Second
	guardSlowsDownAfter = 5 * time.Minute
)

// guard is one run of guard.sh, and of the installer around it.
type guard struct {
	machine     *Machine
	fault       InstallerFault
	server      string
	credentials string // the first lines of each request
	mirrorDisks int    // number of disks in the root mirror; 0 without a mirror
}

func (m *Machine) startGuard(params string) {
	ticket := cmdline.Value(params, "lifecycle.ticket")
	secret := stableid.UUID("secret", m.node.Name, m.boots)
	g := &guard{
		machine: m, fault: m.takeInstallerFault(), server: cmdline.Value(params, "lifecycle.url"),
		credentials: "ticket " + ticket + "\nsecret " + secret + "\n",
	}
	m.cluster.secrets = append(m.cluster.secrets, secret, cmp.Or(ticket, secret))

	if g.fault != InstallerHangsBeforeAsking {
		g.readTemplate(cmp.Or(cmdline.Value(params, "FAI_CONFIG_SRC"), cmdline.Value(params, "inst.ks")))
	}
}

var (
	// mirrorSetting is the line by which the templates of package netboot choose their layout.
	mirrorSetting = regexp.MustCompile(`\nmirror=([1-9]\d*)`)
	// mirrorLayout is a mirrored root in setup-storage(8), or in kickstart's command raid.
	mirrorLayout = regexp.MustCompile(`\nraid(?:1 +/ | +/ .*--level=(?i:raid)?1\b).*`)
	mirrorMember = regexp.MustCompile(`(?:disk\d+|raid)\.`)
)

// readTemplate reads the disk layout from the install template, and then requests the disks. FAI's
// archive is not compressed, so it can be searched as text.
func (g *guard) readTemplate(address string) {
	if address == "" {
		g.askForDisks()
		return
	}
	g.request(address, "", func(_ bool, text string) {
		g.mirrorDisks = len(mirrorMember.FindAllString(mirrorLayout.FindString(text), -1))
		if setting := mirrorSetting.FindStringSubmatch(text); setting != nil {
			g.mirrorDisks, _ = strconv.Atoi(setting[1])
		}
		g.askForDisks()
	})
}

func (m *Machine) takeInstallerFault() InstallerFault {
	fault := m.kubeadm.installerFault
	m.kubeadm.installerFault = ""
	return fault
}

func (g *guard) post(path, body string, onReply func(isAccepted bool, reply string)) {
	g.request(g.server+path, g.credentials+body, onReply)
}

// request retries a request until the server accepts or rejects it.
func (g *guard) request(address, body string, onReply func(isAccepted bool, reply string)) {
	m := g.machine
	began := m.cluster.clock.Now()
	finalStatuses := []int{http.StatusOK, http.StatusBadRequest, http.StatusForbidden, http.StatusConflict}

	var send func()
	send = func() {
		m.requestBootServer(address, body, func(status int, reply string) {
			waited := m.cluster.clock.Now().Sub(began)
			switch {
			case slices.Contains(finalStatuses, status):
				onReply(status == http.StatusOK, reply)
			case waited < guardSlowsDownAfter:
				m.scheduleInThisBoot(m.cluster.clock.ScaleByPace(guardRetryInterval), send)
			default:
				// Retry after the backoff or when woken, whichever comes first.
				sendOnce := sync.OnceFunc(send)
				boot := m.boots
				m.scheduleInThisBoot(waited, sendOnce)
				m.cluster.guarded = append(m.cluster.guarded, m)
				m.kubeadm.wakeGuard = func() {
					if boot == m.boots {
						began = m.cluster.clock.Now()
						sendOnce()
					}
				}
			}
		})
	}

	send()
}

// wakeGuards makes the guards that have slowed down ask again.
func (c *Cluster) wakeGuards() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, m := range c.guarded {
		if m.kubeadm != nil && m.kubeadm.wakeGuard != nil {
			m.kubeadm.wakeGuard()
			m.kubeadm.wakeGuard = nil
		}
	}
	c.guarded = nil
}

func (g *guard) askForDisks() {
	body := "uuid " + g.machine.uuid + "\n"
	for _, d := range g.machine.devices.Disks {
		if d.ReadOnly || d.Size == 0 {
			continue
		}
		body += fmt.Sprintf("disk %s %d %s %s\n", d.Name, d.Size, cmp.Or(d.WWN, "-"), cmp.Or(d.Serial, "-"))
	}

	g.post("/boot/begin", body, func(isAccepted bool, reply string) {
		if isAccepted {
			g.install(reply)
		} else {
			g.machine.powerOn()
		}
	})
}

func (g *guard) install(reply string) {
	m := g.machine
	values := map[string][]string{}
	for line := range strings.Lines(reply) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		values[key] = append(values[key], value)
	}
	first := func(key string) string {
		if len(values[key]) == 0 {
			return ""
		}
		return values[key][0]
	}

	var disks []*blockdev.Device
	for _, name := range values["erase"] {
		disks = append(disks, m.devices.FindDevice(name))
	}
	if len(disks) == 0 || slices.Contains(disks, nil) {
		g.halt("a planned disk is not the disk that was shown; nothing was written")
		return
	}

	m.checkInstallerMayErase(disks, admittedInstaller)
	m.eraseForInstallation(disks)
	if g.mirrorDisks > len(disks) {
		g.halt("the task partition has failed")
		return
	}

	image := ncn.ImageRef{Path: first("image-path"), Version: first("image-version")}
	m.scheduleInThisBoot(m.cluster.layout.Boot, func() {
		switch g.fault {
		case InstallerHangsAfterBegin:
			// The installer never reports back.
		case InstallerFails:
			g.halt("the task extrbase has failed")
		default:
			m.installKubeadmSystem(disks[:max(1, g.mirrorDisks)], image, values["authorized-key"])
			m.putFile(ncn.StampFile, first("order")+"\n"+image.Path+"\n"+image.Version+"\n", 0o644)
			g.post("/boot/done", "hostkey "+m.cachedPublicHostKey()+"\n", func(bool, string) { m.powerOn() })
		}
	})
}

// halt reports a failure. The machine stays in the installer until it is restarted.
func (g *guard) halt(reason string) {
	g.post("/boot/failed", "reason "+reason+"\n", func(bool, string) {})
}

// installWithoutGuard simulates an installer that simply takes the first disk. At its end,
// it clears the build flag, as a Foreman host does by fetching /unattended/built.
func (m *Machine) installWithoutGuard() {
	image := m.kubeadm.buildFlag
	fault := m.takeInstallerFault()
	if image == nil || fault == InstallerHangsBeforeAsking || len(m.devices.Disks) == 0 {
		return // Foreman serves the installer's configuration only in build mode
	}

	firstDisk := []*blockdev.Device{m.devices.Disks[0]}
	m.checkInstallerMayErase(firstDisk, unguardedInstaller)
	m.eraseForInstallation(firstDisk)
	m.kubeadm.buildFailure = ""
	if fault == InstallerFails {
		m.scheduleInThisBoot(m.cluster.layout.Boot, func() { m.kubeadm.buildFailure = "no space left on the disk" })
	}
	if fault != "" {
		return
	}

	m.scheduleInThisBoot(m.cluster.layout.Boot, func() {
		m.installKubeadmSystem(firstDisk, *image, []string{operatorKey})
		m.kubeadm.buildFlag = nil
		m.powerOn()
	})
}

// eraseForInstallation simulates the first write of an installer.
func (m *Machine) eraseForInstallation(disks []*blockdev.Device) {
	m.leaveFilesOnDisks()
	m.kubeadm.erasedAt = m.cluster.clock.EventTime()
	for _, d := range disks {
		d.Signature, d.Label, d.Owner, d.Children = "", "", "", nil
	}

	if m.devices.FindFileSystem(m.kubeadm.system.rootUUID) != nil {
		return
	}
	m.clearSystemState()
	_ = m.cluster.etcd.Erase(m.node.Name) // a worker has no member
}
