package lab

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/ncn"
)

// Source is the protocol or component in which the lab observed an [Event].
type Source string

// The sources of events.
const (
	SSH     Source = "ssh"
	HTTP    Source = "http"
	IPMI    Source = "ipmi"
	Redfish Source = "redfish"
	S3      Source = "s3"
	// Kubernetes is the Kubernetes API. A watch is recorded when it starts, and lists are not
	// recorded.
	Kubernetes Source = "kubernetes"
	World      Source = "world"   // not seen on the wire: the state of a machine changed
	Cluster    Source = "cluster" // not seen on the wire: the number of masters or storage nodes that may fail changed
)

// Values of Event.What for the sources World and Cluster. The other sources use fakessh.EventType,
// fakebmc.EventType, "request" for HTTP and Redfish, and the verb and resource for Kubernetes
// ("create pods/eviction").
const (
	Booted    = "boot"      // the operating system has booted; also logged for each machine at startup
	Installed = "installed" // the machine got a new operating system
	Down      = "down"      // the operating system is no longer reachable
	Tolerates = "tolerates" // the cluster's fault tolerance changed
)

// Event is one line of wire.jsonl. Only the detail field that matches Source is set. Events contain
// no secrets.
//
// A request is recorded when its response is sent, after any machine state changes up to that
// point. At high speeds, a machine may therefore be logged as down just before the command that
// turned it off.
type Event struct {
	Time   time.Time `json:"time"` // when it was recorded; events are in this order
	Source Source    `json:"source"`
	Node   string    `json:"node,omitempty"` // empty if the event is not about a single node
	What   string    `json:"what"`

	SSH     *SSHDetail     `json:"ssh,omitempty"`
	HTTP    *HTTPDetail    `json:"http,omitempty"` // also for Kubernetes and S3
	IPMI    *IPMIDetail    `json:"ipmi,omitempty"`
	Redfish *RedfishDetail `json:"redfish,omitempty"`
	Machine *MachineDetail `json:"machine,omitempty"`
	Cluster *ClusterDetail `json:"cluster,omitempty"`
}

// ClusterDetail reports how many more masters etcd can lose, and how many more storage nodes Ceph
// can lose. A negative number means that the service has failed.
type ClusterDetail struct {
	Masters int `json:"masters"`
	Storage int `json:"storage"`
}

// SSHDetail describes an SSH connection, or a command on it.
type SSHDetail struct {
	Remote string `json:"remote"` // address of the client

	User     string `json:"user,omitempty"`     // for a login
	Key      string `json:"key,omitempty"`      // for a login: fingerprint of the client's key
	Accepted bool   `json:"accepted,omitempty"` // for a login

	SHA256    string `json:"sha256,omitempty"`    // hash of the command's text, in hex
	FirstLine string `json:"firstLine,omitempty"` // first line of the command's text
	Command   string `json:"command,omitempty"`   // name of a known script, such as "ncn.inspect"

	Exit *Exit `json:"exit,omitempty"` // set when a command has exited
}

// Exit is how a command ended.
type Exit struct {
	Status int   `json:"status"` // -1 when the connection was cut before the exit status was sent
	In     int64 `json:"in"`     // bytes of standard input, output and error
	Out    int64 `json:"out"`
	Err    int64 `json:"err"`
}

// HTTPDetail describes a request and its response.
type HTTPDetail struct {
	Method string          `json:"method"`
	Path   string          `json:"path"` // with the query
	Status int             `json:"status"`
	Body   json.RawMessage `json:"body,omitempty"` // for writes to BSS, CPS or Kubernetes
}

// IPMIDetail describes an event at a BMC that speaks IPMI.
type IPMIDetail struct {
	BMC    string `json:"bmc"` // its xname
	User   string `json:"user,omitempty"`
	Suite  int    `json:"suite,omitempty"`  // cipher suite (IPMI v2.0, table 22-20)
	Action string `json:"action,omitempty"` // of a chassis command
	Param  int    `json:"param,omitempty"`  // of a boot option (IPMI v2.0, table 28-14)
	Data   string `json:"data,omitempty"`   // of a boot option, in hex
	Code   int    `json:"code"`             // completion code of the response; 0 is success
	Lost   bool   `json:"lost,omitempty"`   // no response was sent
}

// RedfishDetail describes a request to a BMC and its response.
type RedfishDetail struct {
	BMC    string `json:"bmc"` // its xname
	User   string `json:"user,omitempty"`
	Method string `json:"method"`
	Path   string `json:"path"`
	Reset  string `json:"reset,omitempty"` // ResetType of a reset
	Boot   string `json:"boot,omitempty"`  // body of a boot override
	Status int    `json:"status"`
	Lost   bool   `json:"lost,omitempty"` // no response was sent
}

// MachineDetail is the state of a machine after a change.
type MachineDetail struct {
	Generation int    `json:"generation"` // starts at 1, and grows with each installation
	BootID     string `json:"bootID"`     // of the last boot
	Image      string `json:"image"`      // as in [Node]
}

// ReadEvents returns the events in a wire.jsonl file, oldest first. It ignores an incomplete last
// line. It returns errors from os.ReadFile unchanged, and an error of kind Invalid if a line is not
// an event.
func ReadEvents(path string) ([]Event, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var events []Event
	for line := range bytes.Lines(text) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			break
		}
		var e Event
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, lifecycle.Invalid.Errorf("line %d of %s is not an event: %w",
				len(events)+1, path, err)
		}
		events = append(events, e)
	}
	return events, nil
}

// eventRecorder writes wire.jsonl. A recorder is safe for concurrent use.
type eventRecorder struct {
	cluster *fakes.Cluster
	xnames  map[string]string // xname -> node
	log     *slog.Logger

	mu   sync.Mutex
	file *os.File
	err  error // the first write error
	seen map[string]machineState

	first       *ClusterDetail // nil until the first observation
	last, least ClusterDetail
}

// machineState is the state in which the recorder last saw a machine.
type machineState struct {
	up         bool
	boot       string
	generation int
}

func newEventRecorder(path string, cluster *fakes.Cluster, log *slog.Logger) (*eventRecorder, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_APPEND, 0o600)
	if err != nil {
		return nil, wrapWriteError(err)
	}
	r := &eventRecorder{
		cluster: cluster, xnames: map[string]string{}, log: log, file: file, seen: map[string]machineState{},
	}
	for _, m := range cluster.Machines() {
		r.xnames[m.XName()] = m.Name()
	}
	return r, nil
}

func (r *eventRecorder) close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := errors.Join(r.err, r.file.Close())
	r.file = nil
	return err
}

// recordEvent writes an event to wire.jsonl, after any unrecorded machine state changes.
func (r *eventRecorder) recordEvent(e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recordStateChangesLocked()
	r.writeEvent(e)
}

// recordStateChanges writes any unrecorded machine state changes to wire.jsonl.
func (r *eventRecorder) recordStateChanges() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recordStateChangesLocked()
}

func (r *eventRecorder) recordStateChangesLocked() {
	var now ClusterDetail
	now.Masters, now.Storage = r.cluster.FailureTolerance()
	if r.first == nil {
		r.first, r.last, r.least = &now, now, now
	}
	if now != r.last {
		r.last, r.least = now, ClusterDetail{min(r.least.Masters, now.Masters), min(r.least.Storage, now.Storage)}
		r.writeEvent(Event{Source: Cluster, What: Tolerates, Cluster: &now})
	}

	for _, m := range r.cluster.Machines() {
		was := r.seen[m.Name()]
		is := machineState{m.IsUp(), m.BootID(), m.Generation()}
		if is == was {
			continue
		}
		r.seen[m.Name()] = is
		detail := &MachineDetail{Generation: is.generation, BootID: is.boot, Image: readBootedImage(m)}
		record := func(what string) { r.writeEvent(Event{Source: World, Node: m.Name(), What: what, Machine: detail}) }
		hasRebooted := is.boot != was.boot
		wentDown := !is.up || hasRebooted
		if was.up && wentDown {
			record(Down)
		}
		if was.generation != 0 && is.generation != was.generation {
			record(Installed)
		}
		if is.up && hasRebooted {
			record(Booted)
		}
	}
}

// quorumLossViolations returns a violation for each of etcd and Ceph that has failed since the lab
// started. It ignores a service that could not tolerate the loss of a node to begin with.
func (r *eventRecorder) quorumLossViolations() (violations []fakes.Violation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first != nil && r.first.Masters > 0 && r.least.Masters < 0 {
		violations = append(violations, fakes.Violation{Invariant: "I1", Detail: "etcd lost its quorum"})
	}
	if r.first != nil && r.first.Storage > 0 && r.least.Storage < 0 {
		violations = append(violations, fakes.Violation{Invariant: "I1", Detail: "Ceph was below its minimum"})
	}
	return violations
}

// readBootedImage returns the value of metal.server on the kernel command line of the machine's
// last boot. Without CSM, it returns the image in the stamp of the installation, or "".
func readBootedImage(m *fakes.Machine) string {
	stamp, _ := m.ReadFile(ncn.StampFile)
	if words := strings.Fields(string(stamp)); len(words) == 3 {
		return ncn.ImageRef{Path: words[1], Version: words[2]}.String()
	}
	cmdline, _ := m.ReadFile("/proc/cmdline") // always there
	image := ""
	for _, word := range strings.Fields(string(cmdline)) {
		if v, ok := strings.CutPrefix(word, "metal.server="); ok {
			image = v
		}
	}
	return image
}

func (r *eventRecorder) writeEvent(e Event) {
	if r.file == nil {
		return
	}
	e.Time = time.Now()
	line, err := json.Marshal(e)
	if err == nil {
		_, err = r.file.Write(append(line, '\n'))
	}
	if err != nil && r.err == nil {
		r.err = fmt.Errorf("cannot write the event log: %w", err)
		r.log.Error("check the file system of the lab's directory", "error", r.err)
	}

	level := slog.LevelDebug
	if e.Source == World {
		level = slog.LevelInfo
	}
	r.log.Log(context.Background(), level, e.What, "source", string(e.Source), "node", e.Node, "event",
		json.RawMessage(line))
}

func (r *eventRecorder) recordSSHEvent(e fakessh.Event) {
	d := &SSHDetail{
		Remote: e.Remote, User: e.User, Key: e.Key, Accepted: e.Accepted, SHA256: e.Sum, FirstLine: e.FirstLine,
		Command: e.Name,
	}
	if e.Type == fakessh.Exit {
		d.Exit = &Exit{Status: e.Status, In: e.In, Out: e.Out, Err: e.Err}
	}
	r.recordEvent(Event{Source: SSH, Node: e.Node, What: string(e.Type), SSH: d})
}

func (r *eventRecorder) recordIPMIEvent(node string, e fakebmc.Event) {
	r.recordEvent(Event{Source: IPMI, Node: node, What: string(e.Type), IPMI: &IPMIDetail{
		BMC: e.BMC.Name, User: e.User, Suite: e.Suite, Action: string(e.Action), Param: e.Param,
		Data: hex.EncodeToString(e.Data),
		Code: int(e.Code), Lost: e.Lost,
	}})
}

func (r *eventRecorder) recordRedfishRequest(node string, e fakebmc.RedfishEvent) {
	r.recordEvent(Event{Source: Redfish, Node: node, What: "request", Redfish: &RedfishDetail{
		BMC: e.BMC.Name, User: e.User, Method: e.Method, Path: e.Path, Reset: e.Reset, Boot: e.Boot,
		Status: e.Status, Lost: e.Lost,
	}})
}

func (r *eventRecorder) recordHTTPRequest(e fakehttp.Event) {
	d := &HTTPDetail{Method: e.Method, Path: e.Path, Status: e.Status}
	u, err := url.ParseRequestURI(e.Path)
	if err != nil {
		u = &url.URL{}
	}
	node := r.xnames[u.Query().Get("name")]
	switch {
	case isBSSWriteRequest(e.Method, u.Path):
		d.Body = rawOrQuotedJSON(e.Body)
		node = cmp.Or(r.xnames[singleHostOfBody(d.Body)], node)
	case strings.HasPrefix(u.Path, "/apis/cfs/"):
		node = r.xnames[path.Base(u.Path)]
	case e.Method == http.MethodPut && strings.HasPrefix(u.Path, "/apis/v2/cps/"):
		d.Body = rawOrQuotedJSON(e.Body)
		node = r.nodeNameIfKnown(singleHostOfBody(d.Body))
	case strings.HasPrefix(u.Path, "/apis/v2/cps/"):
		node = r.nodeNameIfKnown(u.Query().Get("nodes"))
	}
	r.recordEvent(Event{Source: HTTP, Node: node, What: "request", HTTP: d})
}

// singleHostOfBody returns the host that boot parameters are for, or the node that projectors are
// deployed on. It returns "" unless the body names exactly one.
func singleHostOfBody(body json.RawMessage) string {
	var p struct{ Hosts, Nodes []string }
	if json.Unmarshal(body, &p) != nil {
		return ""
	}
	if all := slices.Concat(p.Hosts, p.Nodes); len(all) == 1 {
		return all[0]
	}
	return ""
}

// nodeNameIfKnown returns name if a node has this name, and "" otherwise.
func (r *eventRecorder) nodeNameIfKnown(name string) string {
	if r.cluster.Machine(name) == nil {
		return ""
	}
	return name
}

// rawOrQuotedJSON returns body unchanged if body is JSON, and otherwise as a JSON string.
func rawOrQuotedJSON(body string) json.RawMessage {
	if json.Valid([]byte(body)) {
		return json.RawMessage(body)
	}
	text, _ := json.Marshal(body) // cannot fail for a string
	return text
}

// isBSSWriteRequest reports whether a request may change boot parameters.
func isBSSWriteRequest(method, path string) bool {
	return method != http.MethodGet && method != http.MethodHead && strings.HasPrefix(path, "/apis/bss/boot/v1/")
}
