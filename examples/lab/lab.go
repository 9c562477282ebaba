package lab

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/fakes/fakeetcd"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
	"github.com/ncnkit/lifecycle/power"
)

const loopback = "127.0.0.1:0"

// Config describes the cluster that a lab serves. Only Dir is required.
type Config struct {
	Dir string // where the lab writes its files; created with mode 0700 if it does not exist

	// Kubeadm simulates a cluster without CSM: Debian, kubeadm and network boot. The nodes are
	// named master1, worker1 and so on. SLS, BSS, Storage, Nodes, Release, Secured and Samples must
	// not be set.
	Kubeadm bool

	// Standalone, if positive, simulates that many Debian servers without Kubernetes, named host1,
	// host2 and so on. It can be combined only with Redfish, Speed and Log.
	Standalone int

	// SLS and BSS are paths of a real site's dumps: the responses to GET
	// …/search/hardware?extra_properties.Role=Management and to GET /boot/v1/bootparameters. BSS
	// needs SLS. Both may be empty.
	SLS, BSS string
	// Masters, Workers and Storage are the numbers of nodes without SLS. If none is set, and
	// Nodes is empty, each role has three nodes.
	Masters, Workers, Storage int

	// Nodes are additional nodes with custom names. Each needs a name, a role and an xname.
	Nodes []lifecycle.Node

	// Release is the CSM release to simulate. Default: 1.6.
	Release fakes.Release
	// Secured restricts access like a freshly installed CSM site: see the package documentation.
	Secured bool

	// Redfish makes the BMCs also serve Redfish over TLS, on the TCP port with the same number as
	// their IPMI port. The site file then prefers Redfish.
	Redfish bool

	// Samples adds what docs/specification.md uses: the plug-ins and downloads of a Fenix session,
	// and boot endpoints in the server's configuration. The lab command sets Samples for CSM.
	Samples bool

	Speed float64      // speed relative to real machines. Default: 100
	Log   *slog.Logger // logs machine state changes, and requests at Debug level. Default: discard
}

// Lab is a running lab. It is safe for concurrent use. Call Close to stop it.
type Lab struct {
	cfg     Config
	dir     string // absolute
	cluster *fakes.Cluster
	nodes   []lifecycle.Node
	wire    *eventRecorder
	journal *journal.Dir
	access  accessInfo

	base     context.Context // canceled by Close; the parent of all request contexts
	cancel   context.CancelFunc
	work     sync.WaitGroup // goroutines
	handlers sync.WaitGroup // requests at the gateway

	mu      sync.Mutex
	closed  bool
	closers []func() error // run in reverse order
}

// Start creates a cluster, serves it on loopback, and writes the files that programs need to
// connect to it. ctx only bounds the startup: the lab runs until Close.
//
// Errors: Invalid if the Config or a dump describes an impossible cluster; Conflict if another lab
// is using Dir; Denied or Unavailable if the directory is not writable; Unavailable if no port is
// free.
func Start(ctx context.Context, cfg Config) (*Lab, error) {
	l := &Lab{cfg: cfg}
	l.base, l.cancel = context.WithCancel(context.Background())
	if err := l.start(ctx); err != nil {
		return nil, lifecycle.Wrap(errors.Join(err, l.Close()), "")
	}
	l.cfg.Log.Info("the lab is up", "site", l.SiteFile(), "nodes", len(l.nodes), "speed", l.cfg.Speed)
	return l, nil
}

func (l *Lab) start(ctx context.Context) error {
	if err := l.cfg.setDefaultsAndValidate(); err != nil {
		return err
	}
	if err := l.createDirUnlessInUse(ctx); err != nil {
		return err
	}
	if err := l.moveOldState(); err != nil {
		return err
	}
	sls, err := l.createFakeCluster()
	if err != nil {
		return err
	}
	signer, err := loadOrCreateClientKey(filepath.Join(l.dir, keyFile))
	if err != nil {
		return err
	}

	l.journal = journal.NewDir(filepath.Join(l.dir, journalDir))
	store := dirstore.New(dirstore.Config{Dir: filepath.Join(l.dir, backupsDir)})
	storeID, err := backup.InitStore(ctx, store)
	if err != nil {
		return err
	}
	l.cluster.SetStoresForChecks(l.journal, store)
	l.wire, err = newEventRecorder(filepath.Join(l.dir, wireFile), l.cluster, l.cfg.Log)
	if err != nil {
		return err
	}
	l.closers = append(l.closers, l.wire.close, func() error { l.handlers.Wait(); l.work.Wait(); return nil })

	l.access = accessInfo{
		key: signer.PublicKey(), secrets: map[string]credential{}, serviceAccount: lifecycle.NewSecret(randomHex(16)),
		storeID: storeID,
	}
	f := &l.access
	l.cluster.RegisterSecret(f.serviceAccount.Reveal())
	for _, serve := range []func() error{
		func() error { return l.serveSSH(f) },
		func() error { return l.serveBMCs(f) },
		func() error { return l.serveAPIGateway(ctx, f, sls) },
		func() error { return l.serveKube(ctx, f) },
		func() error { return l.serveEtcd(f) },
		func() error { return l.serveSecuredCSMServices(ctx, f) },
	} {
		if err := serve(); err != nil {
			return err
		}
	}
	for _, s := range f.secrets {
		l.cluster.RegisterSecret(s.Password)
	}

	if err := l.writeSiteAndAccessFiles(*f); err != nil {
		return err
	}
	if err := l.addSamples(ctx); err != nil {
		return err
	}
	if l.cfg.Kubeadm {
		l.connectBootNetwork()
	}
	l.work.Go(l.runClockLoop)
	return nil
}

// Close stops the lab's servers and waits for them to exit. It keeps the files. Calling Close again
// does nothing.
func (l *Lab) Close() error {
	l.mu.Lock()
	closers := l.closers
	l.closed, l.closers = true, nil
	l.mu.Unlock()
	l.cancel()
	var errs []error
	for i := len(closers) - 1; i >= 0; i-- {
		errs = append(errs, closers[i]())
	}
	return lifecycle.Wrap(errors.Join(errs...), "")
}

// SiteFile returns the path of the site file, which package site loads.
func (l *Lab) SiteFile() string { return filepath.Join(l.dir, siteFile) }

// ServerConfigPath returns the path of the configuration with which examples/server serves the lab.
func (l *Lab) ServerConfigPath() string { return filepath.Join(l.dir, serverFile) }

// EventsFile returns the path of wire.jsonl, which logs all requests and machine state changes. Use
// [ReadEvents] to read it.
func (l *Lab) EventsFile() string { return filepath.Join(l.dir, wireFile) }

// Cluster returns the fake cluster behind the lab, for tests in the same process.
func (l *Lab) Cluster() *fakes.Cluster { return l.cluster }

// Violations returns the violations of the library's invariants so far. They are derived from what
// the fake cluster observed, the runs in Dir/journal, and the backups in Dir/backups.
//
// An armed node is not a violation while the journal has a run for it that is open or needs manual
// intervention. A run whose records cannot be read violates the rule that every effect has a
// durable record (I14). Invariants that cannot be checked from outside a program are omitted: see
// [fakes.Cluster.SetStoresForChecks].
func (l *Lab) Violations() []fakes.Violation {
	return slices.Concat(l.unreadableRunViolations(context.Background()), l.wire.quorumLossViolations(),
		l.cluster.Check())
}

// runClockLoop advances the cluster's timers and records machine state changes, so that machines
// keep booting even while no program is sending requests.
func (l *Lab) runClockLoop() {
	ticker := time.NewTicker(50 * time.Millisecond)
	defer ticker.Stop()
	for {
		l.cluster.RunDueTimers()
		l.wire.recordStateChanges()
		select {
		case <-ticker.C:
		case <-l.base.Done():
			return
		}
	}
}

func (l *Lab) serveSSH(f *accessInfo) error {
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
	srv, err := fakessh.Serve(fakessh.Config{
		Cluster: l.cluster, Addr: loopback, AuthorizedKeys: []ssh.PublicKey{f.key}, Names: names,
		NodeAddrs: addrs, OnEvent: l.wire.recordSSHEvent,
	})
	if err != nil {
		return err
	}
	l.closers = append(l.closers, srv.Close)
	f.ssh = srv.Addrs()
	return nil
}

func (l *Lab) serveBMCs(f *accessInfo) error {
	f.bmcs, f.pins = map[string]string{}, map[string][]string{}
	for _, n := range l.nodes {
		var err error
		for range portTries {
			if err = l.serveBMC(f, n); lifecycle.KindOf(err) != lifecycle.Unavailable {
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

func (l *Lab) serveBMC(f *accessInfo, n lifecycle.Node) error {
	cred := credential{Username: "lab-" + randomHex(4), Password: randomHex(10)}
	bmc, password := power.BMC{Name: n.BMC}, lifecycle.NewSecret(cred.Password)
	l.cluster.SetBMCCredential(n.Name, lifecycle.Credential{Username: cred.Username, Password: password}) // Vault, SCSD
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
		redfish, err := fakebmc.ServeRedfish(fakebmc.RedfishConfig{
			Addr: ipmi.Addr(), BMC: bmc, Backend: l.cluster.Power(), Username: cred.Username, Password: password,
			OnEvent: func(e fakebmc.RedfishEvent) { l.wire.recordRedfishRequest(n.Name, e) },
		})
		if err != nil {
			return errors.Join(err, ipmi.Close())
		}
		l.closers = append(l.closers, redfish.Close)
		f.pins[name] = []string{redfish.Fingerprint()}
	}
	l.closers = append(l.closers, ipmi.Close)
	f.bmcs[n.Name] = ipmi.Addr()
	f.secrets["bmc/"+name] = cred
	return nil
}

func (l *Lab) serveEtcd(f *accessInfo) error {
	if !l.cfg.hasKubernetes() {
		return nil
	}
	serve := fakeetcd.Serve
	if l.cfg.Secured {
		serve = f.serveSecureEtcd
	} else if l.cfg.Kubeadm {
		serve = f.serveKubeadmEtcd
	}
	srv, err := serve(l.cluster)
	if err != nil {
		return err
	}
	l.closers = append(l.closers, srv.Close)
	f.etcd = srv.Endpoints()
	return nil
}

func (l *Lab) serveAPIGateway(ctx context.Context, f *accessInfo, sls []byte) error {
	cred := credential{Username: "admin-client", Password: randomHex(16)}
	services := http.NotFoundHandler()
	if l.cfg.hasCSM() {
		services = fakehttp.New(fakehttp.Config{
			Cluster: l.cluster, SLS: sls, OnEvent: l.wire.recordHTTPRequest,
			ClientID: cred.Username, ClientSecret: lifecycle.NewSecret(cred.Password), RequireToken: true,
			VaultRole: "lab", VaultJWT: f.serviceAccount,
		})
	}
	mux := http.NewServeMux()
	url, err := l.startHTTPServer(ctx, mux, nil)
	if err != nil {
		return err
	}
	f.issuer, err = newTokenIssuer(url, cred)
	if err != nil {
		return err
	}
	mux.Handle("/", l.newGatewayHandler(services, f.issuer))
	f.gateway, f.handler, f.secrets["token"] = url, mux, cred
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
