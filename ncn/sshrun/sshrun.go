package sshrun

import (
	"context"
	"net"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
)

// Config configures the login, the trusted hosts and the connections. At least one of Signers, KeyFile and Credentials is
// required.
type Config struct {
	// User is the login name; empty means root, unless Credentials gives one.
	User string
	// Sudo runs each script as root, with `sudo -n -H sh -c SCRIPT`. The user needs a NOPASSWD rule
	// without requiretty. A refusal by sudo is a [lifecycle.ExitError] with sudo's message.
	Sudo bool
	// Signers are keys to log in with: parsed keys, or those of an agent.
	Signers []ssh.Signer
	// KeyFile is the path of a private key in PEM form. KeyFile is read for each new connection, so it may be replaced.
	KeyFile string
	// Passphrase opens KeyFile and the key from Credentials; the zero Secret means that they are not encrypted.
	Passphrase lifecycle.Secret
	// Credentials has a private key under the name Credential: the password is the key in PEM form, and the user name is used
	// when User is empty. Each new connection reads the credential again. If the node refuses the key and Credentials is a
	// lifecycle.Forgetter, the connection calls Forget and tries once more.
	Credentials lifecycle.Credentials
	// Credential is the name to ask Credentials for; empty means "ssh".
	Credential string

	// KnownHosts is the path of a known_hosts file (sshd(8), SSH_KNOWN_HOSTS FILE FORMAT). A node's key is accepted if the file
	// has the key for the node's name or, if the name is not in the file, for the node's address.
	KnownHosts string
	// HostCAs are keys whose host certificates are trusted for the node's name and address.
	HostCAs []ssh.PublicKey

	// Port is used for nodes whose address has none; 0 means 22.
	Port int
	// Timeout bounds each of: asking Credentials, the making of one connection, and of one session on it; 0 means 10 s.
	Timeout time.Duration
	// KeepAlive is the time between two keep-alives. A connection without an answer for three such times is closed. 0 means 15
	// s; keep-alives cannot be turned off.
	KeepAlive time.Duration
	// MaxSessions is the maximum number of concurrent commands on one connection; 0 means 4. OpenSSH allows 10 (MaxSessions),
	// and may refuse a session below that limit when others have just ended.
	MaxSessions int
	// Ciphers in order of preference; nil means AES-GCM first, which is twice as fast as the default on current CPUs.
	Ciphers []string
	// Dial opens the transport; nil means TCP. Tests and jump hosts set it.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Runner is a [lifecycle.Runner] and [lifecycle.HostKeyKeeper] over SSH (RFC 4251 to 4254). A Runner is safe for concurrent use.
// Make it with [New], and call Close when done.
type Runner struct {
	cfg Config

	keeping chan struct{}      // held while known_hosts is being rewritten
	base    context.Context    // ends with Close
	stop    context.CancelFunc // of base

	mu      sync.Mutex
	closed  bool
	targets map[string]*target
	wg      sync.WaitGroup // calls, and goroutines of connections and of abandoned commands
}

var (
	_ lifecycle.Runner        = (*Runner)(nil)
	_ lifecycle.HostKeyKeeper = (*Runner)(nil)
)

// New returns a Runner, and does no I/O. The first use reports a bad cfg as [lifecycle.Invalid].
func New(cfg Config) *Runner {
	if cfg.Credential == "" {
		cfg.Credential = "ssh"
	}
	if cfg.Port == 0 {
		cfg.Port = 22
	}
	if cfg.Timeout <= 0 {
		cfg.Timeout = 10 * time.Second
	}
	if cfg.KeepAlive <= 0 {
		cfg.KeepAlive = 15 * time.Second
	}
	if cfg.MaxSessions <= 0 {
		cfg.MaxSessions = 4
	}
	if len(cfg.Ciphers) == 0 {
		cfg.Ciphers = []string{
			ssh.CipherAES128GCM, ssh.CipherAES256GCM, ssh.CipherChaCha20Poly1305,
			ssh.CipherAES128CTR, ssh.CipherAES192CTR, ssh.CipherAES256CTR,
		}
	}
	if cfg.Dial == nil {
		cfg.Dial = (&net.Dialer{}).DialContext
	}
	r := &Runner{cfg: cfg, keeping: make(chan struct{}, 1), targets: map[string]*target{}}
	r.base, r.stop = context.WithCancel(context.Background())
	return r
}

// Close closes all connections, and waits for running calls and for the goroutines of the connections. Running commands end
// with [lifecycle.Unknown]; later calls return [lifecycle.Invalid].
func (r *Runner) Close() error {
	r.mu.Lock()
	r.closed = true
	r.stop()
	var conns []*conn
	for _, t := range r.targets {
		if t.conn != nil {
			conns = append(conns, t.conn)
		}
		conns = append(conns, t.retired...)
	}
	r.mu.Unlock()
	for _, c := range conns {
		c.close(errRunnerClosed)
	}
	r.wg.Wait()
	return nil
}
