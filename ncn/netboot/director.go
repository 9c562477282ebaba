package netboot

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Limits on what a node may send.
const (
	minSecretBytes  = 32
	maxReasonBytes  = 2048
	maxHostKeys     = 8
	maxHostKeyBytes = 4096
)

// bootFromDisk makes the firmware try its next boot device.
const bootFromDisk = "#!ipxe\nexit 1\n"

// director serves the public endpoints. It has only restricted access to the journal, so it cannot
// arm or admit a node, or cancel a run.
type director struct {
	files  bootsrv.Config
	reader orderReader
	report appendFunc
	index  *addressIndex
	// isCanceled reports whether the order's job was canceled.
	isCanceled func(context.Context, *order) (bool, error)
	// clientLocks serialize each client's requests, so that a flood of them cannot store duplicate
	// events.
	clientLocks [256]chan struct{}
}

func newDirector(j journal.Journal, files bootsrv.Config) *director {
	d := &director{
		files: files, reader: j, index: newAddressIndex(j),
		report: newAppendFunc(j, "the node's installer", eventFetched, eventAsked, eventBegun, eventDone, eventFailed),
		isCanceled: func(ctx context.Context, o *order) (bool, error) {
			return scheduler.IsRunCanceled(ctx, j, o.run, o.Node)
		},
	}
	for i := range d.clientLocks {
		d.clientLocks[i] = make(chan struct{}, 1)
	}
	return d
}

// Respond implements [bootsrv.Director].
func (d *director) Respond(ctx context.Context, r bootsrv.BootRequest) (body []byte, node string, err error) {
	if name, ok := faiSourceName(r.Path); ok && r.Method == http.MethodGet {
		return d.handleFAIConfig(ctx, r.From, name)
	}

	m := parseMessage(r.Body)
	var respond func(context.Context, *order, message) (string, error)
	switch r.Method + " " + r.Path {
	case "GET guard.sh":
		return []byte(guardScript), "", nil
	case "GET ipxe":
		return d.handleIPXE(ctx, r.From)
	case "POST peer":
		return d.handlePeer(ctx, m)
	case "POST begin":
		respond = d.handleBegin
	case "POST done":
		respond = d.handleDone
	case "POST failed":
		respond = d.handleFailed
	default:
		return nil, "", lifecycle.NotFound.Errorf("unknown method or path: a node starts with GET /boot/ipxe")
	}

	release, err := d.lockClient(ctx, r.From)
	if err != nil {
		return nil, "", err
	}
	defer release()
	o, err := d.authenticate(ctx, r.From, m)
	if err != nil {
		return nil, "", err
	}
	text, err := respond(ctx, o, m)
	return []byte(text), o.Node, err
}

func (d *director) lockClient(ctx context.Context, from netip.Addr) (release func(), err error) {
	lock := d.clientLocks[crc32.ChecksumIEEE(from.AsSlice())%uint32(len(d.clientLocks))]
	select {
	case lock <- struct{}{}:
		return func() { <-lock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Identify implements [bootsrv.Director].
func (d *director) Identify(ctx context.Context, from netip.Addr) (*bootsrv.Node, error) {
	o, err := d.index.find(ctx, from)
	if err != nil {
		return nil, asServerError(err)
	}
	if !o.isLive() {
		return nil, lifecycle.Denied.Errorf("no installation is pending for the address %s", from)
	}
	node, err := templateNode(ctx, d.files.Nodes, o.terms)
	return node, asServerError(err)
}

// templateNode returns the node as templates see it: its entry in nodes, if any, plus attributes
// that describe the order.
func templateNode(ctx context.Context, nodes bootsrv.Nodes, t terms) (*bootsrv.Node, error) {
	node, err := listedNode(ctx, nodes, t.Node)
	if err != nil {
		return nil, err
	}

	attributes := map[string]string{}
	maps.Copy(attributes, node.Attributes)
	attributes["_order"] = t.ID
	attributes["_image_path"] = t.Image.Path
	attributes["_image_version"] = t.Image.Version
	attributes["_mirror"] = strconv.Itoa(t.Mirror)
	node.Attributes = attributes
	node.Addrs = t.Addrs
	node.UUID = cmp.Or(t.UUID, node.UUID)
	return &node, nil
}

// listedNode returns a copy of a node's entry, or a node with only a name.
func listedNode(ctx context.Context, nodes bootsrv.Nodes, name string) (bootsrv.Node, error) {
	if nodes == nil {
		return bootsrv.Node{Name: name}, nil
	}
	node, err := nodes.Find(ctx, bootsrv.ByName, name)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return bootsrv.Node{Name: name}, nil
	}
	if err != nil {
		return bootsrv.Node{}, err
	}
	return *node, nil
}

// asServerError turns any error into a 503. Otherwise, an access error from the journal would look
// like a refusal, and its text would be sent to the client.
func asServerError(err error) error {
	if err == nil {
		return nil
	}
	return lifecycle.Unavailable.Errorf("%w", err)
}

// handleIPXE issues a new ticket to an armed node, invalidating its earlier ones.
func (d *director) handleIPXE(ctx context.Context, from netip.Addr) (body []byte, node string, err error) {
	o, err := d.index.find(ctx, from)
	if err != nil {
		return []byte(bootFromDisk), "", asServerError(err)
	}
	if o.stage != ncn.InstallArmed {
		return []byte(bootFromDisk), "", nil
	}

	// Take the lock only now, because find may wait for a slow scan.
	release, err := d.lockClient(ctx, from)
	if err != nil {
		return nil, "", err
	}
	defer release()

	// The run ID in the ticket lets any server find the order, even after the run has ended.
	ticket := rand.Text() + "." + o.run
	o, err = d.recordFetchIfArmed(ctx, o.run, ticket)
	if err != nil {
		return []byte(bootFromDisk), "", asServerError(err)
	}
	if o.stage != ncn.InstallArmed {
		return []byte(bootFromDisk), "", nil
	}

	const script = "#!ipxe\nset lifecycle lifecycle.url=%[1]s lifecycle.ticket=%[2]s\nchain %[1]s/kickstart/%[3]s\n"
	return fmt.Appendf(nil, script, d.files.BaseURL, ticket, bootScriptName(o.Image)), o.Node, nil
}

// recordFetchIfArmed reads the run's order again, and stores the ticket if it is still armed.
func (d *director) recordFetchIfArmed(ctx context.Context, run, ticket string) (*order, error) {
	o, err := readEvents(ctx, d.reader, run)
	if err != nil {
		return nil, err
	}
	if o.stage != ncn.InstallArmed {
		return o, nil
	}
	return d.report(ctx, o.run, event{Type: eventFetched, Ticket: hashOf(ticket)})
}

func bootScriptName(image ncn.ImageRef) string { return image.Path + ".ipxe" }

// message is a parsed request body. It maps each key to its values.
type message map[string][]string

func parseMessage(body []byte) message {
	m := message{}
	for line := range strings.Lines(string(body)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		m[key] = append(m[key], strings.TrimSpace(value))
	}
	return m
}

// only returns the value of a key, or "" if the key does not have exactly one value.
func (m message) only(key string) string {
	if len(m[key]) != 1 {
		return ""
	}
	return m[key][0]
}

func (m message) secretHash() string { return hashOf(m.only("secret")) }

var errWrongTicket = lifecycle.Denied.Errorf("the ticket or the secret is not valid for this address")

// authenticate returns the order that the request's ticket belongs to, ignoring the run's records.
// Once an installer has asked to begin, only that installer's secret is accepted.
func (d *director) authenticate(ctx context.Context, from netip.Addr, m message) (*order, error) {
	ticket := m.only("ticket")
	_, run, _ := strings.Cut(ticket, ".")
	if lifecycle.CheckRunID(run) != nil || len(m.only("secret")) < minSecretBytes {
		return nil, errWrongTicket
	}

	o, err := readEvents(ctx, d.reader, run)
	if err != nil {
		return nil, asServerError(err)
	}
	isOtherInstaller := o.secret != "" && o.secret != m.secretHash()
	if o.ticket != hashOf(ticket) || !slices.Contains(o.Addrs, from) || isOtherInstaller {
		return nil, errWrongTicket
	}
	return o, nil
}

// handleBegin responds to an installer's request to begin. It re-reads the journal after storing
// each event and responds from that, so the event order decides any race with Disarm, the end of
// the run, or another server.
func (d *director) handleBegin(ctx context.Context, o *order, m message) (_ string, err error) {
	secret := m.secretHash()
	if o.stage == ncn.InstallArmed {
		asked := event{Type: eventAsked, Ticket: o.ticket, Secret: secret}
		devices, refusal := judgeRequest(o.terms, m)
		asked.Devices = devices
		if refusal != nil {
			asked.Reason = printable.SanitizeLine(refusal.Error(), maxReasonBytes)
		}
		if o, err = d.report(ctx, o.run, asked); err != nil {
			return "", asServerError(err)
		}
	}

	o, err = d.beginIfAdmitted(ctx, o.run, secret)
	switch {
	case err != nil:
		return "", asServerError(err)
	case o.stage == ncn.InstallRefused:
		return "", lifecycle.Denied.Errorf("%s", o.reason)
	case o.secret != secret:
		return "", errWrongTicket
	case o.stage == ncn.InstallAsking:
		return "", bootsrv.ErrRetryLater
	case !o.mayWrite():
		return "", lifecycle.Denied.Errorf("the permission to install this node is no longer valid")
	}
	return formatPermission(o), nil
}

// formatPermission returns the response that lets the installer erase the order's devices.
func formatPermission(o *order) string {
	var b strings.Builder
	fmt.Fprintf(&b, "order %s\nimage-path %s\nimage-version %s\n", o.ID, o.Image.Path, o.Image.Version)
	for _, path := range o.devices {
		fmt.Fprintf(&b, "erase %s\n", path)
	}
	for _, key := range o.AuthorizedKeys {
		fmt.Fprintf(&b, "authorized-key %s\n", key)
	}
	return b.String()
}

// judgeRequest returns the devices to erase, or an error with the reason for rejecting the request.
func judgeRequest(t terms, m message) ([]string, error) {
	if problems := m["problem"]; len(problems) > 0 {
		return nil, fmt.Errorf("the installation cannot begin: %s", problems[0])
	}
	devices, err := selectDevices(t, m.only("uuid"), m["disk"])
	if err != nil {
		return nil, err
	}
	for _, line := range m["obstacle"] {
		if path, reason, _ := strings.Cut(line, " "); slices.Contains(devices, path) {
			return nil, fmt.Errorf("%s cannot be erased: %s", path, reason)
		}
	}
	return devices, nil
}

// beginIfAdmitted records that the installation has started if it is admitted and returns the run's
// order. If the order has begun, the run's records are read after that event.
func (d *director) beginIfAdmitted(ctx context.Context, run, secret string) (*order, error) {
	o, err := readOrder(ctx, d.reader, run)
	if err != nil {
		return o, err
	}

	if o.secret == secret && o.isAdmitted(time.Now()) {
		// The run's owner may not have noticed a cancellation yet.
		isCanceled, err := d.isCanceled(ctx, o)
		if err != nil {
			return o, err
		}
		if isCanceled {
			return o, nil
		}
		o, err = d.report(ctx, run, event{Type: eventBegun, Secret: secret})
		if err != nil {
			return o, err
		}
	}

	if o.stage != ncn.InstallBegun {
		return o, nil
	}
	return readOrder(ctx, d.reader, run)
}

// hostKeyPattern matches a public key. The first group is the key without its comment.
var hostKeyPattern = regexp.MustCompile(`^([a-z][a-z0-9@.-]* [A-Za-z0-9+/]+={0,2})(?: .*)?$`)

// handleDone stores the host keys. The first report wins, and repeating it is allowed.
func (d *director) handleDone(ctx context.Context, o *order, m message) (_ string, err error) {
	var keys []string
	for _, line := range m["hostkey"] {
		if match := hostKeyPattern.FindStringSubmatch(line); match != nil && len(line) <= maxHostKeyBytes {
			keys = append(keys, match[1])
		}
	}
	if len(keys) == 0 || len(keys) > maxHostKeys || len(keys) != len(m["hostkey"]) {
		return "", lifecycle.Denied.Errorf("the report needs 1 to %d lines \"hostkey TYPE KEY\"", maxHostKeys)
	}

	if o.stage == ncn.InstallBegun {
		if o, err = d.report(ctx, o.run, event{Type: eventDone, Secret: m.secretHash(), HostKeys: keys}); err != nil {
			return "", asServerError(err)
		}
	}
	if o.stage != ncn.InstallDone || !slices.Equal(o.hostKeys, keys) {
		return "", lifecycle.Denied.Errorf("cannot accept host keys: the installation is in the stage %s", o.stage)
	}
	return "ok\n", nil
}

func (d *director) handleFailed(ctx context.Context, o *order, m message) (_ string, err error) {
	if o.stage == ncn.InstallBegun {
		reason := printable.SanitizeLine(cmp.Or(m.only("reason"), "the installer gave no reason"), maxReasonBytes)
		if o, err = d.report(ctx, o.run, event{Type: eventFailed, Secret: m.secretHash(), Reason: reason}); err != nil {
			return "", asServerError(err)
		}
	}
	if o.stage != ncn.InstallFailed {
		return "", lifecycle.Denied.Errorf(
			"cannot accept a failure report: the installation is in the stage %s", o.stage)
	}
	return "ok\n", nil
}
