package lab

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakeetcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
	"github.com/ncnkit/lifecycle/kube"
)

// This file implements [Config.Kubeadm].

const (
	bootDir       = "boot"
	plainSiteFile = "plain/site.yaml"

	// A boot server identifies a node by its source address, so each node has its own loopback
	// address.
	bootServerIP = "127.77.0.1"
	firstNodeIP  = "127.77.0.11"
)

// kubeadmImages are the images in the boot directory. The first is the site's default.
var kubeadmImages = []string{"debian/12", "debian/13", "debian/14"}

func (c *Config) checkHasNoCSMOptions(layout string) error {
	csmOptions := []struct {
		name  string
		isSet bool
	}{
		{"storage", c.Storage != 0}, {"release", c.Release != ""}, {"secured", c.Secured},
		{"sls", c.SLS != ""}, {"bss", c.BSS != ""}, {"nodes", len(c.Nodes) > 0}, {"samples", c.Samples},
	}
	for _, option := range csmOptions {
		if option.isSet {
			return lifecycle.Invalid.Errorf("the option %s is only for CSM: remove it, or remove %s",
				option.name, layout)
		}
	}
	return nil
}

func (c *Config) validateKubeadm() error {
	if err := c.checkHasNoCSMOptions("kubeadm"); err != nil {
		return err
	}
	if c.Masters == 0 && c.Workers != 0 {
		return lifecycle.Invalid.Errorf("a kubeadm cluster needs a master: set the number of masters")
	}
	return nil
}

func (c *Config) listKubeadmNodes() (nodes []lifecycle.Node) {
	ip := netip.MustParseAddr(firstNodeIP)
	add := func(role lifecycle.Role, count int) {
		for i := range count {
			name := fmt.Sprint(role, i+1)
			nodes = append(nodes, lifecycle.Node{Name: name, Role: role, Addr: ip.String(), BMC: name + "-bmc"})
			ip = ip.Next()
		}
	}
	add(lifecycle.Master, c.Masters)
	add(lifecycle.Worker, c.Workers)
	return nodes
}

// createKubeadmCluster creates the fake cluster, with the labels and files that the guides use.
func (l *Lab) createKubeadmCluster(layout fakes.Layout) (err error) {
	layout.Kubeadm = true
	layout.Nodes = l.cfg.listKubeadmNodes()
	if err := l.checkLoopbackHas(bootServerIP); err != nil {
		return err
	}

	l.cluster = fakes.New(layout)
	l.offerSampleUpdate()
	for i, n := range layout.Nodes {
		if err := l.checkLoopbackHas(n.Addr); err != nil {
			return err
		}
		l.cluster.Kubernetes().ChangeNode(n.Name, func(node *kube.Node) {
			node.Labels["topology.kubernetes.io/zone"] = fmt.Sprint("zone", i%3+1)
			if i > l.cfg.Masters { // all workers but the first
				node.Labels["pool"] = "gpu"
			}
		})

		m := l.cluster.Machine(n.Name)
		m.PutNetworkFirst()
		if err := putSiteName(m); err != nil {
			return err
		}
	}

	l.nodes, err = l.cluster.Nodes(l.base)
	return err
}

// putSiteName gives a machine a file to back up.
func putSiteName(m *fakes.Machine) error {
	return m.PutFile("/etc/site/name", fakes.File{Data: []byte(m.Name() + "\n"), Mode: 0o644})
}

func (l *Lab) checkLoopbackHas(ip string) error {
	listener, err := new(net.ListenConfig).Listen(l.base, "tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		return lifecycle.Unavailable.Errorf("the loopback interface is missing %s: on macOS, add the addresses as "+
			"docs/reference/lab.md shows: %w", ip, err)
	}
	return listener.Close()
}

// serveKubeadmEtcd serves etcd as kubeadm sets it up: only to clients with a certificate.
func (i *accessInfo) serveKubeadmEtcd(cluster *fakes.Cluster) (*fakeetcd.Server, error) {
	ca, err := newCertificateAuthority("etcd")
	if err != nil {
		return nil, err
	}
	i.secrets[etcdv3.ClientCredential] = credential{Username: ca.leafPEM, Password: ca.keyPEM}
	i.secrets[etcdv3.CACredential] = credential{Password: ca.rootPEM}
	return serveEtcdForClientsOf(ca, cluster)
}

// bootServerAddr returns the address on which a program must run its boot server. It reuses the
// control endpoint's port number, so that it cannot collide with another lab's.
func (i *accessInfo) bootServerAddr() string {
	return bootServerIP + i.gateway[strings.LastIndexByte(i.gateway, ':'):]
}

// connectBootNetwork lets the machines reach the boot server of another process.
func (l *Lab) connectBootNetwork() {
	l.cluster.Netboot(l.journal) // only reads which nodes are armed
	network := l.trackInFlightRequests(http.HandlerFunc(l.forwardBootRequest))
	l.cluster.ServeBoot(network)

	l.work.Go(func() {
		ticker := time.NewTicker(time.Second)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				l.cluster.ServeBoot(network) // wakes installers that have been waiting a long time
			case <-l.base.Done():
				refuse := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }
				l.cluster.ServeBoot(http.HandlerFunc(refuse)) // an installer retries forever until it gets a response
				return
			}
		}
	})
}

func (l *Lab) forwardBootRequest(w http.ResponseWriter, r *http.Request) {
	ip, _, _ := net.SplitHostPort(r.RemoteAddr)
	status, body, err := l.queryBootServer(ip, r)
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}

	for _, n := range l.nodes {
		if n.Addr == ip {
			detail := &wirelog.HTTPDetail{Method: r.Method, Path: r.URL.Path, Status: status}
			l.wire.recordEvent(wireEvent{Source: HTTP, Node: n.Name, What: "request", HTTP: detail})
		}
	}
	w.WriteHeader(status)
	_, _ = w.Write(body)
}

// queryBootServer sends a machine's request from that machine's address. The request always goes to
// the boot server, regardless of the URL's host, so that a template cannot make the lab connect to
// another machine.
func (l *Lab) queryBootServer(fromIP string, r *http.Request) (status int, body []byte, err error) {
	r = r.Clone(l.base)
	r.RequestURI = ""
	r.Host = l.access.bootServerAddr()
	r.URL.Host = r.Host

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(fromIP)}}
	transport := http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}
	response, err := transport.RoundTrip(r)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, err
}
