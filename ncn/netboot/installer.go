package netboot

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Config configures an [Installer].
type Config struct {
	// Journal stores the orders. It must be the site's journal. Required.
	Journal journal.Journal
	// Server configures the boot server. Content and BaseURL are required, and Director must be
	// nil. Nodes supplies the template attributes. A node is identified by its addresses in Nodes,
	// or by its SSH address if it has none there.
	Server bootsrv.Config
	// Listen is the address on which to serve plain HTTP, such as ":8080". The listener starts when
	// a run first uses the installer, and stops on [Installer.Close]. If Listen is empty, the
	// program must mount [Installer.Handler] itself.
	Listen string
	// Image is installed on nodes whose running image is unknown. Its boot script is the template
	// kickstarts/PATH.ipxe.tmpl. Required.
	Image ncn.ImageRef
	// AuthorizedKeys are the lines of root's authorized_keys file on the reinstalled node. Required
	// unless OwnLogin is set. sshrun.Config.KeysToAuthorize returns lines that allow the controller
	// to log in.
	AuthorizedKeys []string
	// OwnLogin declares that the image or its templates already allow the site's SSH user to log
	// in.
	OwnLogin bool
}

var (
	// plainName matches the names that are safe in URLs, file names and scripts.
	plainName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._+-]{0,199}$`)
	// plainURL matches the URLs that are safe on a kernel command line.
	plainURL = regexp.MustCompile(`^[A-Za-z0-9._:/\[\]-]+$`)
	// authorizedKeyPattern matches a line of authorized_keys, with or without options.
	authorizedKeyPattern = regexp.MustCompile(
		`^([^#\n][^\n]* )?(ssh|ecdsa|sk)-[a-z0-9@.-]+ [A-Za-z0-9+/]+=*( [^\n]*)?$`)
	orderIDPattern = regexp.MustCompile(`^[!-~]{1,255}$`)
)

// Check returns a [lifecycle.Invalid] error if the configuration is invalid. It does no I/O.
func (c Config) Check() error {
	invalid := lifecycle.Invalid.Errorf
	switch {
	case c.Journal == nil:
		return invalid("Config.Journal is nil: set the site's journal")
	case c.Server.Content == nil:
		return invalid("Config.Server.Content is nil: set the boot directory")
	case c.Server.Director != nil:
		return invalid("Config.Server.Director is set: remove it, because the installer is the director")
	case c.Server.TrustHeaders:
		return invalid("Config.Server.TrustHeaders is set: remove it, because nodes are identified only by address")
	case !plainURL.MatchString(c.Server.BaseURL):
		return invalid("the boot server's URL %q is empty or has special characters: set Config.Server.BaseURL to "+
			"the URL at which nodes reach the server", c.Server.BaseURL)
	case len(c.AuthorizedKeys) == 0 && !c.OwnLogin:
		return invalid("nobody could log in to a new system: set Config.AuthorizedKeys, or Config.OwnLogin")
	}
	for i, key := range c.AuthorizedKeys {
		if !authorizedKeyPattern.MatchString(strings.TrimSpace(key)) { // never quote it: it may be a private key
			return invalid("authorized key %d is not a single public key: use the contents of a .pub file", i+1)
		}
	}

	if err := cmp.Or(c.Server.Check(), checkImage(c.Image)); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if c.Listen == "" {
		return nil
	}
	return c.checkListen()
}

// checkListen returns an error unless nodes could reach the listener at the server's URL.
func (c Config) checkListen() error {
	invalid := lifecycle.Invalid.Errorf
	if _, port, err := net.SplitHostPort(c.Listen); err != nil || port == "" || port == "0" {
		return invalid("the listen address %q has no port: use the form :8080 or 10.0.0.1:8080", c.Listen)
	}
	base, _ := url.Parse(c.Server.BaseURL) // checked above
	needsProxy := base.Scheme == "https" || strings.Trim(base.Path, "/") != ""
	if needsProxy && len(c.Server.Proxies) == 0 {
		return invalid("the listener serves plain HTTP at /, but nodes would use %s: change the URL, or name your "+
			"proxy in Config.Server.Proxies", c.Server.BaseURL)
	}
	return nil
}

func checkImage(image ncn.ImageRef) error {
	hasValidVersion := image.Version == "" || plainName.MatchString(image.Version)
	if !plainName.MatchString(image.Path) || !hasValidVersion {
		return lifecycle.Invalid.Errorf("the image %q is not of the form debian/12: name the boot script "+
			"kickstarts/PATH.ipxe.tmpl as PATH/VERSION", image.String())
	}
	return nil
}

// Installer implements [ncn.Installer]. It is safe for concurrent use. Installers that share a
// journal and have identical boot directories are interchangeable.
//
// # Orders
//
// An order is stored as a sequence of requests ([journal.Journal].Signal) in the node's run, so any
// process that shares the journal can respond to the node. A server stores its event, re-reads the
// run, and responds from what it read, so the sequence in the journal decides every race. Tickets
// and secrets are stored only as hashes.
//
// An order ends with its run. The node is then served no more files, but an installation that has
// already started can still report its result.
type Installer struct {
	cfg      Config
	err      error // set if the configuration is invalid
	director *director
	server   *bootsrv.Server
	listener *listener
	record   appendFunc
}

var _ ncn.Installer = (*Installer)(nil)

// New returns an Installer. It does no I/O. If cfg is invalid (see [Config.Check]), the methods
// return that error and the handler responds with 503.
func New(cfg Config) *Installer {
	i := &Installer{cfg: cfg, err: cfg.Check()}
	i.cfg.Server.BaseURL = strings.TrimSuffix(cfg.Server.BaseURL, "/")
	i.cfg.AuthorizedKeys = nil
	for _, key := range cfg.AuthorizedKeys {
		i.cfg.AuthorizedKeys = append(i.cfg.AuthorizedKeys, strings.TrimSpace(key))
	}

	i.director = newDirector(cfg.Journal, i.cfg.Server)
	directed := i.cfg.Server
	directed.Director = i.director
	i.server = bootsrv.New(directed)
	i.listener = &listener{addr: cfg.Listen, baseURL: directed.BaseURL, server: i.server, journal: cfg.Journal}
	i.record = newAppendFunc(cfg.Journal, "the run's owner", eventArm, eventAdmit, eventDisarm)
	return i
}

// Handler returns the handler for the boot server's endpoints and those under /boot. It is meant to
// be public: it can neither arm a node nor change a run.
//
// Request and response bodies are text, with one "key value" pair per line. A node is identified by
// its source address.
//
//	GET  /boot/ipxe          "exit 1"; for an armed node a new ticket, and a chain to /kickstart/PATH.ipxe
//	GET  /boot/guard.sh      the guard
//	GET  /boot/fai/NAME.tar  the sections of kickstarts/NAME.fai, as an archive for FAI
//	POST /boot/begin         ticket, secret, uuid, and "disk DEVICE SIZE WWN SERIAL" for each disk;
//	                         "problem REASON" ends the order, as "obstacle DEVICE REASON" does
//	                         for a disk to erase;
//	                         the response has order, image-path, image-version, erase and authorized-key
//	POST /boot/done          ticket, secret, hostkey
//	POST /boot/failed        ticket, secret, reason
//	POST /boot/peer          lets another controller check that this server shares its journal
//
// Status 503 means "retry", and 403 is a refusal. The other bootsrv endpoints respond only to nodes
// whose installation is ordered or in progress. Templates see the order as .attr._order,
// .attr._image_path, .attr._image_version and .attr._mirror. [Templates] has examples, and [Lint]
// checks them.
func (i *Installer) Handler() http.Handler {
	if i.err != nil {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "# the server is misconfigured", http.StatusServiceUnavailable)
		})
	}
	return i.server
}

// Serve listens on Config.Listen, even between runs, and returns nil when ctx ends. If another
// netboot server holds the port, Serve waits until it is free. Call [Installer.Close] afterwards.
func (i *Installer) Serve(ctx context.Context) error {
	if i.err != nil {
		return i.err
	}
	return lifecycle.Wrap(i.listener.keepListening(ctx), "")
}

// Close stops the listener and the boot server's audit log. It waits for requests in progress for
// up to 10 s, or until ctx ends.
func (i *Installer) Close(ctx context.Context) error {
	return lifecycle.Wrap(errors.Join(i.listener.close(ctx), i.server.Close(ctx)), "")
}

// Check rejects an order if its templates fail [Lint] for the node, if another node has the same
// address, or if no boot server would serve it. An order without an ID does not need disks.
//
// An order with a mirror is rejected with [ncn.ErrCannotMirror] unless the install template uses
// .attr._mirror and specifies the RAID level, as "raid1" or "--level=1", outside comments.
func (i *Installer) Check(ctx context.Context, o ncn.InstallOrder) error {
	_, err := i.checkOrder(ctx, o)
	return lifecycle.Wrap(err, o.Node.Name)
}

func (i *Installer) checkOrder(ctx context.Context, o ncn.InstallOrder) (terms, error) {
	t := terms{
		ID: o.ID, Node: o.Node.Name, Image: i.cfg.Image, UUID: o.UUID, Erase: o.Erase, Keep: o.Keep,
		Mirror: o.Mirror, AuthorizedKeys: i.cfg.AuthorizedKeys,
	}
	if o.Image != nil {
		t.Image = *o.Image
	}

	if err := cmp.Or(i.err, checkImage(t.Image), checkRequest(o)); err != nil {
		return t, err
	}
	if err := i.listener.ensureServed(ctx); err != nil {
		return t, err
	}

	addrs, err := i.resolveAddrs(ctx, o.Node)
	if err != nil {
		return t, err
	}
	t.Addrs = addrs
	if err := i.checkAddrs(ctx, o, t.Addrs); err != nil {
		return t, err
	}
	return t, checkTemplates(ctx, i.cfg.Server, t)
}

// checkRequest rejects an order that no installation can carry out.
func checkRequest(o ncn.InstallOrder) error {
	switch {
	case o.KeepsData:
		return lifecycle.Precondition.Errorf("this installer cannot keep a node's OSDs: use the rebuild operation")
	case len(o.GlobalData) > 0 || o.Configuration != "":
		return lifecycle.Invalid.Errorf("this installer accepts no global data or configuration: use the templates")
	case o.ID == "":
		return nil
	case !orderIDPattern.MatchString(o.ID):
		return lifecycle.Invalid.Errorf("the order ID %q is not a single word: use the run ID", o.ID)
	case len(o.Erase) == 0:
		return lifecycle.Precondition.Errorf("no disk is chosen for the new system: name one by its WWN or serial")
	}
	mirrorFits := o.Mirror >= 2 && o.Mirror <= len(o.Erase)
	if o.Mirror != 0 && !mirrorFits {
		return lifecycle.Precondition.Errorf("%w on %d of %d disks: name each disk of the mirror",
			ncn.ErrCannotMirror, o.Mirror, len(o.Erase))
	}

	seen := map[string]bool{}
	for _, disk := range slices.Concat(o.Erase, o.Keep) {
		kind, value, _ := strings.Cut(disk.ID, "-")
		isKnownKind := kind == "wwn" || kind == "serial"
		if !isKnownKind || value == "" {
			return lifecycle.Invalid.Errorf("the disk ID %q is not valid: use wwn-WWN or serial-SERIAL", disk.ID)
		}
		if seen[disk.ID] {
			return lifecycle.Precondition.Errorf("the disk %s is selected twice: give each disk its own ID", disk.ID)
		}
		seen[disk.ID] = true
	}
	return nil
}

// hostOf returns the host part of a node's SSH address.
func hostOf(node lifecycle.Node) string {
	addr := cmp.Or(node.Addr, node.Name)
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return strings.Trim(addr, "[]")
}

// resolveAddrs returns the source addresses of the node's requests.
func (i *Installer) resolveAddrs(ctx context.Context, node lifecycle.Node) ([]netip.Addr, error) {
	listed, err := listedNode(ctx, i.cfg.Server.Nodes, node.Name)
	if err != nil {
		return nil, err
	}
	if len(listed.Addrs) > 0 {
		return listed.Addrs, nil
	}

	host := hostOf(node)
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr.Unmap().WithZone("")}, nil
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		return nil, lifecycle.Precondition.Errorf("the name %s has no address: give the node its IP address", host)
	}
	if err != nil {
		return nil, lifecycle.Unavailable.Errorf("the name %s cannot be resolved: %w", host, err)
	}
	for n := range addrs {
		addrs[n] = addrs[n].Unmap().WithZone("")
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), nil
}

// checkAddrs fails if the server would reject all of the node's addresses, or if another node has
// one of them.
func (i *Installer) checkAddrs(ctx context.Context, o ncn.InstallOrder, addrs []netip.Addr) error {
	allow := i.cfg.Server.Allow
	isAllowed := func(addr netip.Addr) bool {
		return slices.ContainsFunc(allow, func(p netip.Prefix) bool { return p.Contains(addr) })
	}
	if len(allow) > 0 && !slices.ContainsFunc(addrs, isAllowed) {
		return lifecycle.Precondition.Errorf("the boot server does not respond to %s: allow its network", addrs[0])
	}

	owners, err := i.findAddrOwners(ctx, o, addrs)
	if err != nil {
		return err
	}
	for _, addr := range addrs {
		for _, owner := range owners[addr] {
			if owner != o.Node.Name {
				return lifecycle.Precondition.Errorf("%s has the address %s too, but the boot server identifies nodes "+
					"by address: give each node its own", owner, addr)
			}
		}
	}
	return nil
}

// findAddrOwners returns the nodes that use one of addrs, in a live order or in the inventory. Host
// names in the inventory are not resolved.
func (i *Installer) findAddrOwners(
	ctx context.Context, o ncn.InstallOrder, addrs []netip.Addr,
) (map[netip.Addr][]string, error) {
	owners := map[netip.Addr][]string{}
	if err := i.director.index.refresh(ctx); err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		orders, err := i.director.index.readLiveOrders(ctx, addr)
		if err != nil {
			return nil, err
		}
		for _, live := range orders {
			if !live.runHasEnded {
				owners[addr] = append(owners[addr], live.Node)
			}
		}
	}

	site := o.Host.Site()
	if site == nil || site.Inventory == nil {
		return owners, nil
	}
	listed, err := jobscope.ReadOnceInPreview(ctx, func(ctx context.Context) (nodesByAddr, error) {
		return i.indexInventory(ctx, site.Inventory)
	})
	for _, addr := range addrs {
		owners[addr] = append(owners[addr], listed[addr]...)
	}
	return owners, err
}

type nodesByAddr map[netip.Addr][]string

func (i *Installer) indexInventory(ctx context.Context, inventory lifecycle.Inventory) (nodesByAddr, error) {
	nodes, err := inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	owners := nodesByAddr{}
	for _, node := range nodes {
		listed, err := listedNode(ctx, i.cfg.Server.Nodes, node.Name)
		if err != nil {
			return nil, err
		}
		if addr, err := netip.ParseAddr(hostOf(node)); err == nil && len(listed.Addrs) == 0 {
			listed.Addrs = []netip.Addr{addr.Unmap().WithZone("")}
		}
		for _, addr := range listed.Addrs {
			owners[addr] = append(owners[addr], node.Name)
		}
	}
	return owners, nil
}

// Arm stores the order in the current run, which must have locked the node. An order that an
// installer has used up is not renewed, unless the node was disarmed before anything was written.
func (i *Installer) Arm(ctx context.Context, o ncn.InstallOrder) error {
	return lifecycle.Wrap(i.arm(ctx, o), o.Node.Name)
}

func (i *Installer) arm(ctx context.Context, request ncn.InstallOrder) error {
	current, err := i.readOwnOrder(ctx, request)
	if err != nil {
		return err
	}
	wasStopped := current.disarmed || current.runHasEnded
	wasWithdrawn := current.stage == ncn.InstallRefused && wasStopped
	if current.ID == request.ID && !wasWithdrawn {
		return i.listener.ensureServed(ctx)
	}

	t, err := i.checkOrder(ctx, request)
	if err != nil {
		return err
	}
	previous, err := readNewestOrder(ctx, i.cfg.Journal, request.Node.Name)
	if err != nil {
		return err
	}
	t.Fetched = previous.Fetched + previous.fetches

	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	armed, err := i.record(ctx, current.run, event{Type: eventArm, Terms: &t, Rev: current.rev})
	if err != nil {
		return err
	}
	if armed.ID != request.ID || armed.disarmed {
		return lifecycle.Conflict.Errorf("the node was disarmed while it was being armed: find out who disarmed it")
	}
	return nil
}

// readOwnOrder returns the order stored in the run that ctx belongs to.
func (i *Installer) readOwnOrder(ctx context.Context, request ncn.InstallOrder) (*order, error) {
	if i.err != nil {
		return nil, i.err
	}
	run, inRun := lifecycle.ExecutionFrom(ctx)
	if !inRun || run.Target != request.Node.Name || request.ID == "" {
		return nil, lifecycle.Invalid.Errorf("an order needs an ID, and a run on its node: use ncn.Rebuild")
	}
	current, err := readOrder(ctx, i.cfg.Journal, run.Run)
	return current, explainMissingRun(err, run.Run)
}

func explainMissingRun(err error, run string) error {
	if lifecycle.KindOf(err) != lifecycle.NotFound {
		return err
	}
	return lifecycle.Precondition.Errorf(
		"run %s is not in the installer's journal: configure the installer and the site with the same journal",
		run)
}

// RequiresAdmission returns true: the installer on the node asks for permission before it writes.
func (*Installer) RequiresAdmission() bool { return true }

// Admit allows an installer that has asked for permission to begin. The admission expires after two
// minutes, or earlier if the job is canceled or the run changes owner or starts ending. Until then
// the installer may begin, even if the owner has died. Calling Admit again renews the admission.
func (i *Installer) Admit(ctx context.Context, request ncn.InstallOrder) error {
	return lifecycle.Wrap(i.admit(ctx, request), request.Node.Name)
}

func (i *Installer) admit(ctx context.Context, request ncn.InstallOrder) error {
	current, err := i.readOwnOrder(ctx, request)
	if err != nil {
		return err
	}
	i.listener.tryToListen(ctx)
	if current.ID != request.ID {
		return lifecycle.Precondition.Errorf("the installation %s is not armed: arm the node first", request.ID)
	}

	isFresh := current.isAdmitted(time.Now().Add(admissionLifetime / 2))
	if current.stage == ncn.InstallAsking && !isFresh {
		if err := lifecycle.CheckLease(ctx); err != nil {
			return err
		}
		if current, err = i.record(ctx, current.run, event{Type: eventAdmit, Rev: current.rev}); err != nil {
			return err
		}
	}

	if current.stage == ncn.InstallArmed {
		return lifecycle.Precondition.Errorf(
			"the installer has not requested permission to erase yet: wait for its request")
	}
	if current.stage == ncn.InstallRefused {
		return lifecycle.Precondition.Errorf("the installer was refused: %s", current.reason)
	}
	return nil
}

// Status reports the node's newest order, even if its run has ended. Fetched starts at 1 and
// increases each time the node boots while armed.
func (i *Installer) Status(ctx context.Context, node lifecycle.Node) (ncn.InstallStatus, error) {
	o, err := i.readNodeOrder(ctx, node)
	if err != nil {
		return ncn.InstallStatus{}, lifecycle.Wrap(err, node.Name)
	}
	status := ncn.InstallStatus{
		Next: ncn.BootSettings{Image: i.cfg.Image}, Fetched: 1 + o.Fetched + o.fetches, HostKeys: o.hostKeys,
		Order: o.ID, Stage: o.stage, Reason: o.reason,
	}
	if o.isArmed() {
		status.Next = ncn.BootSettings{Image: o.Image, Armed: true}
	}
	return status, nil
}

func (i *Installer) readNodeOrder(ctx context.Context, node lifecycle.Node) (*order, error) {
	if err := cmp.Or(i.err, lifecycle.CheckName(node.Name)); err != nil {
		return nil, err
	}
	i.listener.tryToListen(ctx)
	return readNewestOrder(ctx, i.cfg.Journal, node.Name)
}

// Disarm withdraws the node's order. It can be called outside a run. An installation that has
// already started cannot be stopped: it is served no more files, but can still report its result.
// Check the Stage after calling Disarm.
func (i *Installer) Disarm(ctx context.Context, node lifecycle.Node) error {
	o, err := i.readNodeOrder(ctx, node)
	if err != nil {
		return lifecycle.Wrap(err, node.Name)
	}

	wasOnlyRefused := o.stage == ncn.InstallRefused && !o.disarmed
	if o.isLive() || wasOnlyRefused {
		o, err = i.record(ctx, o.run, event{Type: eventDisarm})
		if err != nil {
			return lifecycle.Wrap(err, node.Name)
		}
	}

	if o.isArmed() {
		err := lifecycle.Conflict.Errorf("run %s has armed the node again: cancel that run", o.run)
		return lifecycle.Wrap(err, node.Name)
	}
	return nil
}
