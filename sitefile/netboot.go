package sitefile

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sync/errgroup"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/yamlnodes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/netboot"
)

// Netboot configures the installer of package netboot.
type Netboot struct {
	URL    string         `json:"url"`              // at which nodes reach this machine
	Listen string         `json:"listen,omitempty"` // Default: the port of URL, and its host if that is an address
	Root   string         `json:"root"`             // directory from "ncnctl bootsrv init --installer"
	Image  string         `json:"image"`            // PATH/VERSION, for a node whose image is unknown
	Nodes  string         `json:"nodes,omitempty"`  // directory of YAML files with attributes for templates
	Allow  []netip.Prefix `json:"allow,omitempty"`  // clients that are served. Default: all

	// AuthorizedKeys may log in to a reinstalled node as root. Default: the public key of ssh.key.
	AuthorizedKeys []string `json:"authorizedKeys,omitempty"`
	// OwnLogin says that the site's templates or image set up the login that [SSH] describes, which
	// then need not be root's. AuthorizedKeys then has no default.
	OwnLogin bool `json:"ownLogin,omitempty"`
}

func (n *Netboot) validate(errs *fieldErrors) {
	u, err := url.Parse(n.URL)
	isBaseURL := err == nil && u.Hostname() != "" && n.URL == "http://"+u.Host
	if !isBaseURL {
		errs.add("installer.netboot.url must be the URL at which nodes reach this machine, " +
			"such as http://192.0.2.1:8080")
	}
	if _, _, err := net.SplitHostPort(n.Listen); err != nil && n.Listen != "" {
		errs.add("installer.netboot.listen must be an address with a port, such as :8080")
	}

	if n.Root == "" {
		errs.add("installer.netboot.root is missing: give the directory created by ncnctl bootsrv init --installer")
	}
	if _, err := ParseImage(n.Image); err != nil {
		errs.add("installer.netboot.image must be PATH/VERSION, such as debian/12")
	}

	for i, line := range n.AuthorizedKeys {
		_, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
		isOneKey := err == nil && !strings.ContainsAny(line, "\r\n")
		if !isOneKey {
			errs.add("installer.netboot.authorizedKeys[%d] is not a public key: use one such as ssh-ed25519 AAAA...", i)
		}
	}
}

// validateLogin rejects SSH settings that may not work on a reinstalled node. The shipped templates
// authorize keys only for root.
func (n *Netboot) validateLogin(login SSH, errs *fieldErrors) {
	const orOwn = "or set up the login in your templates and set installer.netboot.ownLogin"
	switch {
	case n.OwnLogin:
	case login.User != "" && login.User != "root":
		errs.add("ssh.user is not root, the only user of a reinstalled node: remove ssh.user and ssh.sudo, %s", orOwn)
	case login.Sudo:
		errs.add("ssh.sudo is set, but a reinstalled node may not have sudo: remove ssh.sudo, %s", orOwn)
	case login.User == "" && login.Config+login.Credential != "":
		errs.add("ssh.user is missing, so ssh.config or ssh.credential may select a user that a reinstalled "+
			"node lacks: set ssh.user to root, %s", orOwn)
	case login.Port != 0 && login.Port != 22:
		errs.add("ssh.port is not 22, the port of a reinstalled node: remove ssh.port, %s", orOwn)
	case len(n.AuthorizedKeys) == 0 && login.Key == "":
		errs.add("installer.netboot.authorizedKeys is missing: without ssh.key, list the public key of the login")
	}
}

// keysForRoot returns the keys that a reinstalled node authorizes. Unless the site sets up its own
// login, they must accept ssh.key.
func (n *Netboot) keysForRoot(login SSH) ([]string, error) {
	if n.OwnLogin || login.Key == "" {
		return n.AuthorizedKeys, nil
	}
	keys, err := login.runnerConfig(nil, nil).KeysToAuthorize(n.AuthorizedKeys)
	if err != nil {
		return nil, fmt.Errorf("ssh.key and installer.netboot.authorizedKeys: %w", err)
	}
	return keys, nil
}

// ListenAddress returns Listen, or its default. The default prefers the address of URL to all
// addresses, so that other networks are not served.
func (n *Netboot) ListenAddress() string {
	if n.Listen != "" {
		return n.Listen
	}
	u, err := url.Parse(n.URL)
	if err != nil {
		return ""
	}
	host := ""
	if _, err := netip.ParseAddr(u.Hostname()); err == nil {
		host = u.Hostname()
	}
	return net.JoinHostPort(host, cmp.Or(u.Port(), "80"))
}

// netbootInstaller wraps a netboot installer whose local files may be unusable. Such a fault blocks
// only installations, so that jobs can still be read and canceled, and nodes disarmed.
type netbootInstaller struct {
	*netboot.Installer
	server bootsrv.Config
	image  ncn.ImageRef
	nodes  *yamlnodes.Nodes // nil without Netboot.Nodes
	fault  error
}

func (n *Netboot) newInstaller(journal journal.Journal, login SSH) (*netbootInstaller, error) {
	in := &netbootInstaller{server: bootsrv.Config{Content: bootsrv.NewDir(n.Root), BaseURL: n.URL, Allow: n.Allow}}
	in.image, _ = ParseImage(n.Image) // validate has checked the name
	keys, err := n.keysForRoot(login)
	if err != nil {
		in.fault = lifecycle.Invalid.Errorf("%v", err)
	} else if n.Nodes != "" {
		in.nodes = yamlnodes.New(yamlnodes.Config{Dir: n.Nodes, Log: slog.Default()})
		in.server.Nodes = in.nodes
		if err := in.nodes.Load(context.Background()); err != nil {
			in.fault = lifecycle.Invalid.Errorf("installer.netboot.nodes: %s", lifecycle.CauseText(err))
		}
	}

	cfg := netboot.Config{
		Journal: journal, Server: in.server, Listen: n.ListenAddress(), Image: in.image,
		AuthorizedKeys: keys, OwnLogin: n.OwnLogin || in.fault != nil, // with a fault, no node is armed
	}
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	in.Installer = netboot.New(cfg)
	return in, nil
}

// Check implements [ncn.Installer].
func (in *netbootInstaller) Check(ctx context.Context, order ncn.InstallOrder) error {
	if in.fault != nil {
		return in.fault
	}
	return in.Installer.Check(ctx, order)
}

// Arm implements [ncn.Installer].
func (in *netbootInstaller) Arm(ctx context.Context, order ncn.InstallOrder) error {
	if in.fault != nil {
		return in.fault
	}
	return in.Installer.Arm(ctx, order)
}

// LintNetboot returns the findings in the directory of [Netboot], for its image. The error is
// Invalid if the site has no such installer, or cannot use its own files.
func (s *Site) LintNetboot(ctx context.Context) ([]bootsrv.Finding, error) {
	switch {
	case s.netboot == nil:
		return nil, lifecycle.Invalid.Errorf("the site file has no installer.netboot")
	case s.netboot.fault != nil:
		return nil, s.netboot.fault
	}
	return netboot.Lint(ctx, s.netboot.server, s.netboot.image)
}

// ServeNetboot serves booting nodes until ctx ends, including nodes in the jobs of other processes.
// Without [Netboot], it returns nil immediately.
func (s *Site) ServeNetboot(ctx context.Context) error {
	in := s.netboot
	if in == nil {
		return nil
	}
	if in.fault != nil {
		return in.fault
	}

	group, ctx := errgroup.WithContext(ctx)
	if in.nodes != nil {
		group.Go(func() error { return in.nodes.Run(ctx, 2*time.Second) })
	}
	group.Go(func() error { return in.Serve(ctx) })
	return group.Wait()
}

func (s *Site) closeInstaller() error {
	if s.netboot == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second) // lets in-flight requests finish
	defer cancel()
	return s.netboot.Close(ctx)
}
