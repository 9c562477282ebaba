package slurm

import (
	"context"
	_ "embed"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/output"
)

//go:embed scontrol.sh
var scontrolScript string

//go:embed squeue.sh
var squeueScript string

// The names of the commands, as a [Runner] sees them.
const (
	showCommand   = "slurm.show"   // changes nothing
	updateCommand = "slurm.update" // changes nodes
	jobsCommand   = "slurm.jobs"   // runs squeue
)

// Scripts returns the scripts that this package runs on nodes, keyed by command name.
func Scripts() map[string]string {
	return map[string]string{
		showCommand:   "# " + showCommand + "\n" + scontrolScript,
		updateCommand: "# " + updateCommand + "\n" + scontrolScript,
		jobsCommand:   "# " + jobsCommand + "\n" + squeueScript,
	}
}

// Names maps xnames to Slurm's node names. Package crus/hsm implements Names for clusters that name
// nodes by their NIDs.
type Names interface {
	// NodeNames returns the names in the same order as xnames, with "" for a node that has none.
	NodeNames(ctx context.Context, xnames []string) ([]string, error)
}

// Runner runs commands. Every [lifecycle.Runner] implements it, and the same error kinds apply.
type Runner interface {
	Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error)
}

// Config configures where scontrol runs. The zero Config runs scontrol on this machine and uses
// node names unchanged.
type Config struct {
	Runner Runner         // default: this machine
	Node   lifecycle.Node // where Runner runs it
	Names  Names          // default: node names are used unchanged
}

// wlm is the crus.WLM that [New] returns.
type wlm struct {
	cfg         Config
	isSupported atomic.Bool // the version was checked
}

var _ crus.WLM = (*wlm)(nil)

// New returns a [crus.WLM] for Slurm. It does no I/O. If Config.Names is set, PartitionNodes
// returns Invalid. To test the user's permissions, Settings tries to update a node that does not
// exist, and slurmctld logs that attempt.
//
// Errors: Denied if the user is not allowed to change nodes; NotFound when changing a node that
// Slurm does not know; Invalid if scontrol is missing or older than 22.05; Unavailable if
// slurmctld, munge or the node is unreachable; Unknown if the response to a change was lost;
// Internal if Slurm rejects a request for any other reason.
func New(cfg Config) crus.WLM {
	if cfg.Runner == nil {
		cfg.Runner = Local{}
	}
	return &wlm{cfg: cfg}
}

// callTimeout limits one scontrol call. scontrol itself gives up after 10 s if slurmctld is
// unreachable.
const callTimeout = time.Minute

// maxListBytes limits the size of the node list in one scontrol call. Linux limits a single
// argument to 128 KiB.
const maxListBytes = 100_000

// NodeStates implements [crus.WLM].
func (w *wlm) NodeStates(ctx context.Context, xnames []string) ([]crus.Node, error) {
	nodes, err := w.readNodes(ctx, xnames)
	return nodes, lifecycle.Wrap(err, "")
}

func (w *wlm) readNodes(ctx context.Context, ids []string) ([]crus.Node, error) {
	names, err := w.slurmNames(ctx, ids)
	if err != nil {
		return nil, err
	}

	found := map[string]crus.Node{}
	for _, list := range chunkNodeLists(names) {
		out, err := w.scontrolShowNodes(ctx, list)
		if err != nil && strings.Contains(out+err.Error(), " not found") { // some versions stop at an unknown node
			out, err = w.scontrolShowNodes(ctx)
		}
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(out) {
			if name, n, ok := parseNodeLine(line); ok {
				found[name] = n
			}
		}
	}

	needsNoJobs := func(name string) bool {
		return !found[name].Idle && !strings.Contains(found[name].State, completing)
	}
	jobs, err := w.readJobs(ctx, slices.DeleteFunc(slices.Clone(names), needsNoJobs))
	if err != nil {
		return nil, err
	}

	nodes := make([]crus.Node, len(ids))
	for i, name := range names {
		n := found[name]
		n.Name = ids[i]
		n.Busy = n.Busy || jobs[name].hasAny
		n.Idle = n.Idle && !n.Busy
		n.CompletingJobs = strings.Join(jobs[name].completing, ",")
		nodes[i] = n
	}
	return nodes, nil
}

// scontrolShowNodes returns one line for each node in the list or, without a list, for all nodes,
// including those in hidden partitions.
func (w *wlm) scontrolShowNodes(ctx context.Context, list ...string) (string, error) {
	if err := w.checkMinSlurmVersion(ctx); err != nil {
		return "", err
	}
	return w.runScontrolOrSqueue(ctx, showCommand, append([]string{"-a", "-o", "show", "node"}, list...)...)
}

// completing is the state of a job that has ended but still has processes, and of its nodes.
const completing = "COMPLETING"

// nodeJobs describes the jobs on a node.
type nodeJobs struct {
	hasAny     bool
	completing []string // IDs
}

// readJobs returns the jobs on each node. The node's state is not enough, because a node with a
// suspended job is reported as IDLE.
func (w *wlm) readJobs(ctx context.Context, names []string) (map[string]nodeJobs, error) {
	jobs := map[string]nodeJobs{}
	for _, list := range chunkNodeLists(names) {
		out, err := w.runScontrolOrSqueue(ctx, jobsCommand, list)
		if err != nil {
			return nil, err
		}

		for line := range strings.FieldsSeq(out) {
			hosts, job, _ := strings.Cut(line, "/")
			state, id, _ := strings.Cut(job, "/")
			if hosts == "" { // the job has left all its nodes
				continue
			}

			busy, err := lifecycle.ExpandHosts(hosts)
			if err != nil {
				return nil, lifecycle.Internal.Errorf("cannot parse the output of squeue: %w", err)
			}
			for _, name := range busy {
				ids := jobs[name].completing
				if state == completing {
					ids = append(ids, id)
				}
				jobs[name] = nodeJobs{hasAny: true, completing: ids}
			}
		}
	}
	return jobs, nil
}

// oldestVersion is the first release whose states this package can read.
const oldestVersion = "22.05"

var versionField = regexp.MustCompile(`\b\d\d\.\d\d\b`)

func (w *wlm) checkMinSlurmVersion(ctx context.Context) error {
	if w.isSupported.Load() {
		return nil
	}

	out, err := w.runScontrolOrSqueue(ctx, showCommand, "--version")
	if err != nil {
		return err
	}
	if versionField.FindString(out) < oldestVersion {
		return lifecycle.Invalid.Errorf("%.60q is not supported: upgrade to Slurm %s or later", strings.TrimSpace(out),
			oldestVersion)
	}

	w.isSupported.Store(true)
	return nil
}

// PartitionNodes implements [crus.WLM]. It returns Invalid if Config.Names is set.
func (w *wlm) PartitionNodes(ctx context.Context, partition string) (nodes []string, err error) {
	if w.cfg.Names != nil {
		return nil, lifecycle.Invalid.Errorf("this site names nodes by xnames: select them by a group")
	}

	out, err := w.scontrolShowNodes(ctx)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	for line := range strings.Lines(out) {
		name, _, ok := parseNodeLine(line)
		found := partitionsField.FindStringSubmatch(line)
		if ok && found != nil && slices.Contains(strings.Split(found[1], ","), partition) {
			nodes = append(nodes, name)
		}
	}
	if len(nodes) == 0 {
		return nil, lifecycle.NotFound.Errorf("no node is in the partition %q: see sinfo --all", partition)
	}
	return nodes, nil
}

// nodeName matches the name of a single node, not a range.
var nodeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// slurmNames returns the nodes' names in Slurm.
func (w *wlm) slurmNames(ctx context.Context, xnames []string) (names []string, err error) {
	names = xnames
	if w.cfg.Names != nil {
		if names, err = w.cfg.Names.NodeNames(ctx, xnames); err != nil {
			return nil, err
		}
	}

	if len(names) != len(xnames) {
		return nil, lifecycle.Internal.Errorf("Config.Names returned %d names for %d nodes", len(names), len(xnames))
	}
	for _, name := range names {
		if name == "" {
			continue
		}
		if !nodeName.MatchString(name) || strings.EqualFold(name, "all") {
			return nil, lifecycle.Invalid.Errorf("%q is not the name of a node in Slurm", name)
		}
	}
	return names, nil
}

// chunkNodeLists joins names into lists of at most maxListBytes and skips empty names. It never
// returns an empty list, which scontrol would interpret as all nodes.
func chunkNodeLists(names []string) []string {
	var all []string
	var list strings.Builder
	for _, name := range names {
		if list.Len()+len(name) > maxListBytes {
			all = append(all, list.String())
			list.Reset()
		}
		if name != "" && list.Len() > 0 {
			list.WriteByte(',')
		}
		list.WriteString(name)
	}
	if list.Len() > 0 {
		all = append(all, list.String())
	}
	return all
}

// Drain implements [crus.WLM].
func (w *wlm) Drain(ctx context.Context, xnames []string, reason string) error {
	return lifecycle.Wrap(w.scontrolUpdateNodes(ctx, xnames, "State=DRAIN", "Reason="+reason), "")
}

// Undrain implements [crus.WLM].
func (w *wlm) Undrain(ctx context.Context, xnames []string) error {
	return lifecycle.Wrap(w.scontrolUpdateNodes(ctx, xnames, "State=UNDRAIN"), "")
}

// Fail implements [crus.WLM].
func (w *wlm) Fail(ctx context.Context, xnames []string, reason string) error {
	return lifecycle.Wrap(w.scontrolUpdateNodes(ctx, xnames, "State=FAIL", "Reason="+reason), "")
}

// Wake implements [crus.WLM].
func (w *wlm) Wake(ctx context.Context, xnames []string) error {
	return lifecycle.Wrap(w.scontrolUpdateNodes(ctx, xnames, "State=POWER_UP"), "")
}

// Resume implements [crus.WLM].
func (w *wlm) Resume(ctx context.Context, xnames []string) error {
	err := w.scontrolUpdateNodes(ctx, xnames, "State=RESUME")
	var exit *lifecycle.ExitError
	// scontrol fails if some nodes were already in service, but still resumes the others.
	if errors.As(err, &exit) && strings.Contains(exit.Stderr, "Invalid node state") {
		nodes, readErr := w.readNodes(ctx, xnames)
		if readErr == nil && !slices.ContainsFunc(nodes, func(n crus.Node) bool { return n.Drained }) {
			return nil
		}
	}
	return lifecycle.Wrap(err, "")
}

func (w *wlm) scontrolUpdateNodes(ctx context.Context, xnames []string, change ...string) error {
	names, err := w.slurmNames(ctx, xnames)
	if err != nil {
		return err
	}
	if i := slices.Index(names, ""); i >= 0 {
		return lifecycle.NotFound.Errorf("%s has no name in Slurm: correct Config.Names", xnames[i])
	}

	for _, list := range chunkNodeLists(names) {
		args := append([]string{"update", "NodeName=" + list}, change...)
		if _, err := w.runScontrolOrSqueue(ctx, updateCommand, args...); err != nil {
			return err
		}
	}
	return nil
}

func (w *wlm) runScontrolOrSqueue(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	run := func(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
		return w.cfg.Runner.Run(ctx, w.cfg.Node, cmd)
	}
	out, err := output.Collect(ctx, run, lifecycle.Command{
		Name: name, Script: Scripts()[name], Args: args, ReadOnly: name != updateCommand,
	})

	var exit *lifecycle.ExitError
	if errors.As(err, &exit) {
		err = &lifecycle.Error{Kind: classifyExitError(exit, name), Err: err}
	}
	return string(out.Stdout), err
}

// errorMessages lists Slurm's error messages and their kinds. The first match applies.
var errorMessages = []struct {
	text string
	kind lifecycle.Kind
}{
	{"Unable to contact slurm controller", lifecycle.Unavailable},
	{"Munge", lifecycle.Unavailable}, // munged is being restarted
	{"authentication error", lifecycle.Unavailable},
	{"timed out", lifecycle.Unknown},
	{"missing socket", lifecycle.Unknown}, // slurmctld ended before it responded
	{"Zero Bytes were transmitted", lifecycle.Unknown},
	{"Invalid user id", lifecycle.Denied},
	{"ermission denied", lifecycle.Denied}, // with either "P" or "p"
	{"Invalid node name", lifecycle.NotFound},
}

// commandNotFound is the shell's exit status if scontrol is not installed.
const commandNotFound = 127

// classifyExitError returns the error kind that scontrol's message indicates.
func classifyExitError(exit *lifecycle.ExitError, name string) lifecycle.Kind {
	for _, message := range errorMessages {
		if !strings.Contains(exit.Stderr, message.text) {
			continue
		}
		if message.kind == lifecycle.Unknown && name != updateCommand { // a read can be repeated
			return lifecycle.Unavailable
		}
		return message.kind
	}

	if exit.Status == commandNotFound {
		return lifecycle.Invalid
	}
	return lifecycle.Internal
}
