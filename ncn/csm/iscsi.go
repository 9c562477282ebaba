package csm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// Since CSM 1.6, compute and application nodes read their root file systems from the workers over
// iSCSI. A reinstalled worker renumbers its LUNs, so a client that reconnects with its old session
// reads the wrong image. To prevent that, the clients log out while the worker is off, and log back
// in once it has its LUNs (docs-csm, iscsi_steps_post_rollout.md and management_nodes_rollout.md).
// Each client records its own logout, so a run needs no state from an earlier run.

// waiveISCSIClients is the name of the check that all clients can log out. Waiving it skips only
// the clients that are unreachable, refuse or fail.
const waiveISCSIClients = "iscsi-clients"

const adviceForClients = "repair or turn off these nodes; or waive iscsi-clients, and reboot them afterwards"

// mayHaveISCSIClients reports whether clients may have sessions to the worker. That includes a
// worker that is not currently a target while others are, because it may have lost its label, or
// clients may still have sessions to its disabled target.
func mayHaveISCSIClients(ctx context.Context, t ncn.Task) (bool, error) {
	isTarget, err := hasISCSIRole(ctx, t)
	if err != nil {
		return isTarget, err
	}
	if isTarget {
		return true, nil
	}
	labeled, err := listLabeledTargets(ctx, t.Host.Site())
	return len(labeled) > 0, err
}

func listLabeledTargets(ctx context.Context, site *ncn.Site) ([]kube.Object, error) {
	q := kube.ObjectQuery{Version: "v1", Resource: "nodes", Labels: "iscsi=sbps"}
	return jobscope.ReadOnceForKey(ctx, q.Labels, func(ctx context.Context) ([]kube.Object, error) {
		return site.Kube.Objects(ctx, q)
	})
}

// isISCSIUnused reports whether no target has a LUN or a session, as at a CSM 1.6 site that boots
// over DVS. Another target must confirm this, because the worker itself may be newly installed.
func isISCSIUnused(ctx context.Context, worker machine, targets []iscsiTarget) (bool, error) {
	if slices.ContainsFunc(targets, func(t iscsiTarget) bool { return t.luns > 0 || len(t.clients) > 0 }) {
		return false, nil
	}
	labeled, err := listLabeledTargets(ctx, worker.site)
	return slices.ContainsFunc(targets, func(t iscsiTarget) bool {
		isLabeled := slices.ContainsFunc(labeled, func(node kube.Object) bool { return node.Name == t.name })
		return isLabeled && t.hasResponded && t.name != worker.Name
	}), err
}

func needsISCSILogout(ctx context.Context, t ncn.Task) (bool, error) {
	if !t.Outline.Erases {
		return false, nil
	}
	return mayHaveISCSIClients(ctx, t)
}

// needsISCSIRenewal reports whether the run brings a new installation into service without logging
// the clients out before it boots. Their sessions may then predate the installation.
func needsISCSIRenewal(t ncn.Task) bool {
	if t.Outline.Erases {
		return !t.Outline.TurnsOff
	}
	finishesRebuild := t.Op.Rebuilds() || t.Op == ncn.OpPostRebuildKube
	return followsInstallation(t) && finishesRebuild
}

// checkISCSIClientsCanFailOver fails while a client is unreachable or cannot tolerate the loss of
// the worker. If the worker is already down, the check matters only for the logout that precedes a
// reinstallation.
func (p *plugin) checkISCSIClientsCanFailOver(ctx context.Context, t ncn.Task) error {
	if isDown := !t.Outline.InService && !t.Outline.Reachable; isDown && !t.Outline.Erases {
		return nil
	}
	hasClients, err := mayHaveISCSIClients(ctx, t)
	if err != nil {
		return err
	}
	if !hasClients {
		return nil
	}

	view, err := p.readISCSI(ctx, machineOf(t))
	if err != nil {
		return err
	}
	replies, err := sendToClients(ctx, machineOf(t), view.names(), queryStatus)
	if err != nil {
		return err
	}
	if unreachable := view.describeUnreachableClients(replies); len(unreachable) > 0 {
		return lifecycle.Precondition.Errorf("iSCSI clients may depend on the worker but do not respond to SSH from "+
			"a master: %s; %s", joinReasons(unreachable), adviceForClients)
	}

	var refusals []string
	for _, name := range view.names() {
		if replies[name].refusesLogout {
			refusals = append(refusals, replies[name].describe(name))
		}
	}
	if len(refusals) > 0 {
		return lifecycle.Precondition.Errorf("iSCSI clients would lose their root file systems with the worker: %s; "+
			"see iscsiadm -m session and multipath -ll there; %s", joinReasons(refusals), adviceForClients)
	}
	return nil
}

func (p *plugin) logOutISCSIClients(t ncn.Task) []lifecycle.Step {
	return p.changeSessions(t, logOut, "the iSCSI clients to log out of "+t.Node.Name, lifecycle.Step{
		Summary: "log the iSCSI clients out of " + t.Node.Name,
		Help:    "Leave the worker off. Check iscsiadm -m session on the named clients, then continue the job.",
	})
}

// logInISCSIClients also runs after a reboot, because an earlier failed rebuild may have left
// clients logged out.
func (p *plugin) logInISCSIClients(t ncn.Task) []lifecycle.Step {
	return p.changeSessions(t, logIn, "the iSCSI clients to log in to "+t.Node.Name, lifecycle.Step{
		Summary: "log the iSCSI clients in to " + t.Node.Name + " again",
		Help:    "Check targetcli ls on the worker and iscsiadm -m session on the clients, then continue the job.",
	})
}

// changeSessions completes the step s so that it repeats request until every client has carried it
// out.
func (p *plugin) changeSessions(t ncn.Task, request clientRequest, what string, s lifecycle.Step) []lifecycle.Step {
	site := t.Host.Site()
	w := wait{what, "then continue the job", servicesTimeout(site)}
	s.Effect, s.Timeout = lifecycle.Idempotent, w.timeout+time.Minute
	s.Do = func(ctx context.Context) error {
		change := &sessionChange{plugin: p, task: t, request: request, done: map[string]bool{}}
		return w.until(ctx, site, change.try)
	}
	return []lifecycle.Step{s}
}

// sessionChange tracks the logout or login of all clients.
type sessionChange struct {
	*plugin
	task    ncn.Task
	request clientRequest
	done    map[string]bool // by client

	luns      int // the worker's LUN count at the last attempt
	lunsSince time.Time
}

// isMissingLUNs reports whether a login must wait for more LUNs, because a client sees only the
// LUNs that exist when it logs in. If iscsi-targets is waived, one LUN is enough once a scan has
// added no more.
func (c *sessionChange) isMissingLUNs(view iscsiView) bool {
	const longestScanPause = 4 * time.Minute // sbps-marshal sleeps for three minutes between scans
	if view.luns != c.luns {
		c.luns, c.lunsSince = view.luns, time.Now()
	}
	isSettled := time.Since(c.lunsSince) >= min(longestScanPause, servicesTimeout(c.task.Host.Site())/2)
	if isWaived(c.task, waiveISCSITargets) && isSettled {
		return view.luns < 1
	}
	return view.luns < view.wantedLUNs
}

// send sends a request to the clients. To renew their sessions, it logs them out first, and sends
// the request only to those whose logout succeeded.
func (c *sessionChange) send(
	ctx context.Context, clients []string, request clientRequest,
) (map[string]clientReply, error) {
	worker := machineOf(c.task)
	if c.request == logOut || !needsISCSIRenewal(c.task) {
		return sendToClients(ctx, worker, clients, request)
	}
	replies, err := sendToClients(ctx, worker, clients, logOut)
	if err != nil {
		return nil, err
	}
	isStillLoggedIn := func(name string) bool { return replies[name].state != clientDone }
	loggedOut := slices.DeleteFunc(slices.Clone(clients), isStillLoggedIn)
	later, err := sendToClients(ctx, worker, loggedOut, request)
	maps.Copy(replies, later)
	return replies, err
}

// try sends the request to the clients that have not carried it out yet.
func (c *sessionChange) try(ctx context.Context) (ok bool, reason string, err error) {
	view, err := c.readISCSI(ctx, machineOf(c.task))
	if err != nil {
		return false, "", err
	}
	request := c.request
	isMissingLUNs := request == logIn && c.isMissingLUNs(view)
	if isMissingLUNs {
		request = queryStatus
	}

	remaining := slices.DeleteFunc(view.names(), func(name string) bool { return c.done[name] })
	replies, err := c.send(ctx, remaining, request)
	if err != nil {
		return false, "", err
	}
	var failed []string
	for _, name := range remaining {
		switch reply := replies[name]; reply.state {
		case clientDone:
			c.done[name] = true
		case clientPending:
			failed = append(failed, reply.describe(name))
		}
	}

	if isMissingLUNs && len(failed) > 0 {
		return c.evaluateMissingLUNs(ctx, view)
	}
	note := ""
	if request == logIn && view.luns < view.wantedLUNs {
		note = fmt.Sprintf("; waived by %s: the worker serves only %d of %d LUNs", waiveISCSITargets, view.luns,
			view.wantedLUNs)
	}
	return c.evaluate(ctx, note, failed, view.describeUnreachableClients(replies))
}

// evaluateMissingLUNs reports whether the run may continue although missing LUNs keep clients from
// logging in.
func (c *sessionChange) evaluateMissingLUNs(ctx context.Context, view iscsiView) (ok bool, reason string, err error) {
	labels, err := readLabels(ctx, c.task)
	if err != nil {
		return false, "", err
	}
	if view.luns == 0 && labels["iscsi"] != "sbps" {
		lifecycle.SetStepMessage(ctx, "skipped: the worker serves no LUNs and is missing the label iscsi=sbps")
		return true, "", nil
	}
	reason = fmt.Sprintf("the worker serves %d of %d LUNs; check sbps-marshal and targetcli ls", view.luns,
		view.wantedLUNs)
	if view.luns > 0 && !isWaived(c.task, waiveISCSITargets) {
		reason += "; if the other targets only keep old LUNs, waive " + waiveISCSITargets
	}
	return false, reason, nil
}

// evaluate reports whether the run may continue, given the clients that failed or are unreachable.
// Unreachable clients block only a run that is part of an installation. note is added to the step's
// message.
func (c *sessionChange) evaluate(
	ctx context.Context, note string, failed, unreachable []string,
) (ok bool, reason string, err error) {
	t, left := c.task, slices.Concat(failed, unreachable)
	isVerificationOnly := t.Outline.UpToDate && !t.Outline.Continues
	isRealRebuild := t.Op.Rebuilds() && !isVerificationOnly
	isPartOfInstall := c.request == logOut || t.Op == ncn.OpPostRebuildKube || isRealRebuild
	needsUnreachable := len(unreachable) > 0 && isPartOfInstall
	isBlocked := len(failed) > 0 || needsUnreachable
	if isBlocked && !isWaived(t, waiveISCSIClients) {
		return false, joinReasons(left) + "; " + adviceForClients, nil
	}
	message := fmt.Sprintf("nodes that have confirmed: %d%s", len(c.done), note)
	if len(left) > 0 {
		message += "; left out: " + joinReasons(left)
	}
	lifecycle.SetStepMessage(ctx, message)
	return true, "", nil
}

// iscsiView is what the targets and HSM report about one worker's LUNs and clients.
type iscsiView struct {
	// clients maps each possible client to whether there is evidence that it has sessions.
	clients map[string]bool
	// luns is the worker's LUN count. wantedLUNs is the lowest count among the other targets in
	// use, which all serve the same images. It is at least 1.
	luns, wantedLUNs int
}

func (v iscsiView) names() []string { return slices.Sorted(maps.Keys(v.clients)) }

// describeUnreachableClients returns the clients that have sessions but did not respond. A node
// that is down is not included: it has no sessions and creates new ones when it boots.
func (v iscsiView) describeUnreachableClients(replies map[string]clientReply) (unreachable []string) {
	for _, name := range v.names() {
		if reply, wasQueried := replies[name]; wasQueried && reply.state == "" && v.clients[name] {
			unreachable = append(unreachable, reply.describe(name))
		}
	}
	return unreachable
}

// readISCSI finds the worker's clients. Every client uses every target, so the other targets can
// report the clients of a worker that is off. A target lists only about 100 clients; if there are
// more, every node that sends heartbeats is assumed to have sessions.
func (p *plugin) readISCSI(ctx context.Context, worker machine) (iscsiView, error) {
	targets, err := readTargets(ctx, worker)
	if err != nil {
		return iscsiView{}, err
	}
	view := iscsiView{clients: map[string]bool{}, wantedLUNs: 1}
	var lunsInUse []int
	for _, target := range targets {
		for _, client := range target.clients {
			view.clients[client] = true
		}
		if target.name == worker.Name {
			view.luns = target.luns
		} else if target.luns > 0 && len(target.clients) > 0 {
			lunsInUse = append(lunsInUse, target.luns)
		}
	}
	if len(lunsInUse) > 0 {
		view.wantedLUNs = slices.Min(lunsInUse)
	}

	isUnused, err := isISCSIUnused(ctx, worker, targets)
	if err != nil {
		return view, err
	}
	hasLUNs := slices.ContainsFunc(targets, func(t iscsiTarget) bool { return t.luns > 0 })
	areListsComplete := hasLUNs && !slices.ContainsFunc(targets, iscsiTarget.isListFull)
	areAllListed := isUnused || areListsComplete
	if p.HSM == nil && areAllListed {
		return view, nil
	}
	if p.HSM == nil {
		return view, lifecycle.Precondition.Errorf("the iSCSI targets do not list all clients; set csm.Services.HSM")
	}
	nodes, err := p.HSM.ManagedNodes(ctx)
	for _, n := range nodes {
		mayBeUnlisted := n.Ready && !areAllListed
		view.clients[n.XName] = view.clients[n.XName] || mayBeUnlisted
	}
	return view, err
}

// iscsiTarget is the parsed output of iscsi-target.sh. The output is empty for a worker without an
// enabled target.
type iscsiTarget struct {
	name      string
	luns      int
	clients   []string // xnames, which resolve on a master; or initiator names of another form
	listBytes int

	hasResponded bool
}

// isListFull reports whether the kernel may have truncated the client list to one page (Linux,
// target_show_dynamic_sessions).
func (t iscsiTarget) isListFull() bool {
	const pageSize, longestEntry = 4096, 225
	return t.listBytes > pageSize-longestEntry
}

// readTargets queries all workers. An unreachable worker is treated as having no target.
func readTargets(ctx context.Context, m machine) ([]iscsiTarget, error) {
	targets, err := jobscope.ReadOnceInPreview(ctx, m.queryAllTargets)
	return slices.Clone(targets), err
}

func (m machine) queryAllTargets(ctx context.Context) ([]iscsiTarget, error) {
	workers, err := m.listRole(ctx, lifecycle.Worker)
	if err != nil {
		return nil, err
	}
	targets := make([]iscsiTarget, len(workers))
	slots := make(chan struct{}, 16) // semaphore
	var wg guard.Group
	for i, worker := range workers {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			response, err := worker.query(ctx, scripts.Command("csm.iscsi-target"))
			targets[i] = parseTarget(worker.Name, response)
			targets[i].hasResponded = err == nil
		})
	}
	wg.Wait()
	return targets, ctx.Err()
}

func parseTarget(name, response string) iscsiTarget {
	t := iscsiTarget{name: name}
	for _, word := range strings.Fields(strings.ReplaceAll(response, "\x00", "")) {
		if word == "lun" {
			t.luns++
			continue
		}
		t.clients = append(t.clients, strings.TrimPrefix(word, "iqn.2023-06.csm.iscsi:"))
		t.listBytes += len(word) + len("\n\x00")
	}
	return t
}

// clientRequest is a request that a master relays to the clients.
type clientRequest string

const (
	queryStatus clientRequest = "status" // is a login pending, and would a logout be refused?
	logOut      clientRequest = "logout"
	logIn       clientRequest = "login"
)

// The states that a client prints.
const (
	clientPending = "state=pending"
	clientDone    = "state=done"
)

// logoutRefused is printed after the reason in a client's response to queryStatus.
const logoutRefused = "logout=refused"

// clientReply is the output of one client. The state is empty if the client has not responded.
type clientReply struct {
	state, lastLine string
	refusesLogout   bool
}

func (r clientReply) describe(name string) string {
	if r.lastLine == "" {
		return printable.SanitizeLine(name, 100)
	}
	return printable.SanitizeLine(name, 100) + " (" + printable.SanitizeLine(r.lastLine, 150) + ")"
}

// sendToClients returns a reply for each client. If a master fails or cannot reach any client, the
// next master is tried.
func sendToClients(
	ctx context.Context, worker machine, clients []string, request clientRequest,
) (map[string]clientReply, error) {
	replies := map[string]clientReply{}
	var hosts []string
	for _, name := range clients {
		replies[name] = clientReply{}
		if lifecycle.CheckName(name) == nil { // the name is untrusted: an initiator chooses its own
			hosts = append(hosts, name)
		}
	}

	masters, err := worker.listRole(ctx, lifecycle.Master)
	hasWorked := false
	for _, master := range masters {
		if err = master.relay(ctx, worker.Name, hosts, request, replies); err != nil {
			continue
		}
		hasWorked = true
		if slices.ContainsFunc(hosts, func(name string) bool { return replies[name].state != "" }) {
			break
		}
	}

	if hasWorked {
		return replies, ctx.Err()
	}
	return replies, err
}

// relay sends a request from a master to the clients and updates their replies.
func (m machine) relay(
	ctx context.Context, worker string, clients []string, request clientRequest, replies map[string]clientReply,
) error {
	// A batch takes two rounds of pdsh, which fit within the timeouts even if every client hangs.
	const batchSize = 512
	for batch := range slices.Chunk(clients, batchSize) {
		output, err := m.relayToBatch(ctx, worker, strings.Join(batch, ","), request)
		if err != nil {
			return err
		}

		for line := range strings.Lines(output) {
			name, text, _ := strings.Cut(strings.TrimSpace(line), ": ")
			reply, isClient := replies[name]
			switch text {
			case clientPending, clientDone:
				reply.state = text
			case logoutRefused:
				reply.refusesLogout = true
			default:
				reply.lastLine = text
			}
			if isClient {
				replies[name] = reply
			}
		}
	}
	return nil
}

func (m machine) relayToBatch(ctx context.Context, worker, clients string, request clientRequest) (string, error) {
	if request == queryStatus {
		return m.query(ctx, scripts.Command("csm.iscsi-status", worker, clients))
	}
	const timeout = 7 * time.Minute
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := m.run(limited, scripts.Command("csm.iscsi-change", worker, clients, string(request)))
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = lifecycle.Unavailable.Errorf("%s did not respond within %v", m.Name, timeout)
	}
	return string(out.Stdout), err
}
