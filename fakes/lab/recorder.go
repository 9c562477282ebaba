package lab

import (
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

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
	"github.com/ncnkit/lifecycle/ncn"
)

// eventRecorder writes wire.jsonl. A recorder is safe for concurrent use.
type eventRecorder struct {
	cluster *fakes.Cluster
	xnames  map[string]string // xname -> node
	log     *slog.Logger

	mu   sync.Mutex
	file *os.File
	err  error // the first write error
	seen map[string]machineState

	first       *wirelog.ClusterDetail // nil until the first observation
	last, least wirelog.ClusterDetail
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
func (r *eventRecorder) recordEvent(e wireEvent) {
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
	r.recordToleranceChange()
	r.recordMachineChanges()
}

func (r *eventRecorder) recordToleranceChange() {
	var now wirelog.ClusterDetail
	now.Masters, now.Storage = r.cluster.FailureTolerance()
	if r.first == nil {
		r.first = &now
		r.last = now
		r.least = now
	}
	if now != r.last {
		r.last = now
		r.least = wirelog.ClusterDetail{
			Masters: min(r.least.Masters, now.Masters),
			Storage: min(r.least.Storage, now.Storage),
		}
		r.writeEvent(wireEvent{Source: sourceCluster, What: tolerates, Cluster: &now})
	}
}

func (r *eventRecorder) recordMachineChanges() {
	for _, m := range r.cluster.Machines() {
		previous := r.seen[m.Name()]
		current := machineState{up: m.IsUp(), boot: m.BootID(), generation: m.Generation()}
		if current == previous {
			continue
		}
		r.seen[m.Name()] = current

		detail := &MachineDetail{Generation: current.generation, BootID: current.boot, Image: readBootedImage(m)}
		record := func(what string) {
			r.writeEvent(wireEvent{Source: World, Node: m.Name(), What: what, Machine: detail})
		}
		hasRebooted := current.boot != previous.boot
		wentDown := !current.up || hasRebooted
		if previous.up && wentDown {
			record(Down)
		}
		if previous.generation != 0 && current.generation != previous.generation {
			record(Installed)
		}
		if current.up && hasRebooted {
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

func (r *eventRecorder) writeEvent(e wireEvent) {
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

func (r *eventRecorder) recordSSHEvent(e wirelog.SSHEvent) {
	detail := &wirelog.SSHDetail{
		Remote: e.Remote, User: e.User, Key: e.Key, Accepted: e.Accepted, SHA256: e.Sum, FirstLine: e.FirstLine,
		Command: e.Name,
	}
	if e.Type == wirelog.SSHExit {
		detail.Exit = &wirelog.Exit{Status: e.Status, In: e.In, Out: e.Out, Err: e.Err}
	}
	r.recordEvent(wireEvent{Source: SSH, Node: e.Node, What: string(e.Type), SSH: detail})
}

func (r *eventRecorder) recordIPMIEvent(node string, e fakebmc.Event) {
	r.recordEvent(wireEvent{Source: IPMI, Node: node, What: string(e.Type), IPMI: &wirelog.IPMIDetail{
		BMC: e.BMC.Name, User: e.User, Suite: e.Suite, Action: string(e.Action), Param: e.Param,
		Data: hex.EncodeToString(e.Data),
		Code: int(e.Code), Lost: e.Lost,
	}})
}

func (r *eventRecorder) recordRedfishRequest(node string, e redfishserver.Event) {
	r.recordEvent(wireEvent{Source: Redfish, Node: node, What: "request", Redfish: &wirelog.RedfishDetail{
		BMC: e.BMC.Name, User: e.User, Method: e.Method, Path: e.Path, Reset: e.Reset, Boot: e.Boot,
		Status: e.Status, Lost: e.Lost,
	}})
}

func (r *eventRecorder) recordHTTPRequest(e fakehttp.Event) {
	detail := &wirelog.HTTPDetail{Method: e.Method, Path: e.Path, Status: e.Status}
	u, err := url.ParseRequestURI(e.Path)
	if err != nil {
		u = &url.URL{}
	}

	node := r.xnames[u.Query().Get("name")]
	switch {
	case isBSSWriteRequest(e.Method, u.Path):
		detail.Body = rawOrQuotedJSON(e.Body)
		node = cmp.Or(r.xnames[singleHostOfBody(detail.Body)], node)
	case strings.HasPrefix(u.Path, "/apis/cfs/"):
		node = r.xnames[path.Base(u.Path)]
	case e.Method == http.MethodPut && strings.HasPrefix(u.Path, "/apis/v2/cps/"):
		detail.Body = rawOrQuotedJSON(e.Body)
		node = r.nodeNameIfKnown(singleHostOfBody(detail.Body))
	case strings.HasPrefix(u.Path, "/apis/v2/cps/"):
		node = r.nodeNameIfKnown(u.Query().Get("nodes"))
	}
	r.recordEvent(wireEvent{Source: HTTP, Node: node, What: "request", HTTP: detail})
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
