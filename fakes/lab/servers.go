package lab

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/fakes/fakeetcd"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
	"github.com/ncnkit/lifecycle/power"
)

// startServers starts all servers, and stores their addresses and credentials in l.access.
func (l *Lab) startServers(ctx context.Context, sls []byte) error {
	access := &l.access
	l.cluster.RegisterSecret(access.serviceAccount.Reveal())

	servers := []func() error{
		func() error { return l.serveSSH(access) },
		func() error { return l.serveBMCs(access) },
		func() error { return l.serveAPIGateway(ctx, access, sls) },
		func() error { return l.serveKube(ctx, access) },
		func() error { return l.serveEtcd(access) },
		func() error { return l.serveSecuredCSMServices(ctx, access) },
	}
	for _, serve := range servers {
		if err := serve(); err != nil {
			return err
		}
	}

	for _, secret := range access.secrets {
		l.cluster.RegisterSecret(secret.Password)
	}
	return nil
}

func (l *Lab) serveSSH(access *accessInfo) error {
	names := map[string]string{}
	for _, scripts := range []map[string]string{ncn.Scripts(), csm.Scripts(), slurm.Scripts(), kubeadm.Scripts()} {
		for name, script := range scripts {
			names[script] = name
		}
	}

	addrs := map[string]string{}
	if l.cfg.Kubeadm {
		for _, n := range l.nodes {
			addrs[n.Name] = net.JoinHostPort(n.Addr, "0")
		}
	}

	keys := []ssh.PublicKey{access.key}
	if l.cfg.NoSSH {
		keys = nil
	}

	cfg := fakessh.Config{Cluster: l.cluster, Addr: loopback, AuthorizedKeys: keys, Names: names, NodeAddrs: addrs}
	cfg.Internals(simenv.Key{}).OnEvent = l.wire.recordSSHEvent
	srv, err := fakessh.Serve(cfg)
	if err != nil {
		return err
	}
	l.closers = append(l.closers, srv.Close)
	access.shells = srv
	access.ssh = srv.Addrs()
	return nil
}

func (l *Lab) serveBMCs(access *accessInfo) error {
	access.bmcs = map[string]string{}
	access.pins = map[string][]string{}
	for _, n := range l.nodes {
		var err error
		for range portTries {
			if err = l.serveBMC(access, n); lifecycle.KindOf(err) != lifecycle.Unavailable {
				break
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// portTries is how many UDP ports serveBMCs tries for each BMC. With Redfish, the TCP port of the
// same number must be free, too.
const portTries = 20

func (l *Lab) serveBMC(access *accessInfo, n lifecycle.Node) error {
	cred := credential{Username: "lab-" + randomHex(4), Password: randomHex(10)}
	bmc := power.BMC{Name: n.BMC}
	password := lifecycle.NewSecret(cred.Password)
	inVault := lifecycle.Credential{Username: cred.Username, Password: password} // and in SCSD
	fakeaccess.ClusterOf(l.cluster).SetBMCCredential(n.Name, inVault)

	ipmi, err := fakebmc.Serve(fakebmc.Config{
		Addr: loopback, BMC: bmc, Backend: l.cluster.Power(), Username: cred.Username, Password: password,
		OnEvent: func(e fakebmc.Event) { l.wire.recordIPMIEvent(n.Name, e) },
	})
	if err != nil {
		return err
	}

	name := n.BMC
	if !l.cfg.hasCSM() { // without xnames, programs know a BMC by its address
		name = ipmi.Addr()
	}
	if l.cfg.Redfish {
		redfish, err := redfishserver.Serve(redfishserver.Config{
			Addr: ipmi.Addr(), BMC: bmc, Backend: l.cluster.Power(), Username: cred.Username, Password: password,
			OnEvent: func(e redfishserver.Event) { l.wire.recordRedfishRequest(n.Name, e) },
		})
		if err != nil {
			return errors.Join(err, ipmi.Close())
		}
		l.closers = append(l.closers, redfish.Close)
		access.pins[name] = []string{redfish.Fingerprint()}
	}

	l.closers = append(l.closers, ipmi.Close)
	access.bmcs[n.Name] = ipmi.Addr()
	access.secrets["bmc/"+name] = cred
	return nil
}

func (l *Lab) serveEtcd(access *accessInfo) error {
	if !l.cfg.hasKubernetes() {
		return nil
	}

	serve := fakeetcd.Serve
	if l.cfg.Secured {
		serve = access.serveSecureEtcd
	} else if l.cfg.Kubeadm {
		serve = access.serveKubeadmEtcd
	}

	srv, err := serve(l.cluster)
	if err != nil {
		return err
	}
	l.closers = append(l.closers, srv.Close)
	access.etcd = srv.Endpoints()
	return nil
}

func (l *Lab) serveAPIGateway(ctx context.Context, access *accessInfo, sls []byte) error {
	cred := credential{Username: "admin-client", Password: randomHex(16)}
	services := http.NotFoundHandler()
	if l.cfg.hasCSM() {
		services = fakehttp.New(fakehttp.Config{
			Cluster: l.cluster, SLS: sls, OnEvent: l.wire.recordHTTPRequest,
			ClientID: cred.Username, ClientSecret: lifecycle.NewSecret(cred.Password), RequireToken: true,
			VaultRole: "lab", VaultJWT: access.serviceAccount,
		})
	}

	mux := http.NewServeMux()
	url, err := l.startHTTPServer(ctx, mux, nil)
	if err != nil {
		return err
	}
	access.issuer, err = newTokenIssuer(url, cred)
	if err != nil {
		return err
	}
	mux.Handle("/", l.newGatewayHandler(services, access.issuer))

	access.gateway = url
	access.handler = mux
	access.secrets["token"] = cred
	return nil
}

// startHTTPServer serves HTTP on loopback until Close, over TLS unless secure is nil, and returns
// the URL.
func (l *Lab) startHTTPServer(ctx context.Context, handler http.Handler, secure *tls.Config) (url string, err error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", loopback)
	if err != nil {
		return "", lifecycle.Unavailable.Errorf("listen on loopback: %w", err)
	}

	srv := &http.Server{
		Handler:           l.trackInFlightRequests(handler),
		BaseContext:       func(net.Listener) context.Context { return l.base },
		ReadHeaderTimeout: 10 * time.Second,
		ErrorLog:          slog.NewLogLogger(l.cfg.Log.Handler(), slog.LevelDebug),
		TLSConfig:         secure,
	}
	l.closers = append(l.closers, srv.Close)

	if secure == nil {
		l.work.Go(func() { _ = srv.Serve(listener) })
		return "http://" + listener.Addr().String(), nil
	}
	l.work.Go(func() { _ = srv.ServeTLS(listener, "", "") })
	return "https://" + listener.Addr().String(), nil
}

// trackInFlightRequests counts the requests that next is handling, so that Close can wait for them.
// After Close, the handler responds with 503.
func (l *Lab) trackInFlightRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		l.mu.Lock()
		closed := l.closed
		if !closed {
			l.handlers.Add(1)
		}
		l.mu.Unlock()

		if closed {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		defer l.handlers.Done()
		next.ServeHTTP(w, r)
	})
}
