package disk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

const wipeTimeout = 30 * time.Minute

// Wiper erases the selected disks of a machine.
type Wiper struct {
	Machine   machine.Machine
	Layout    Layout
	Selection Selection // the selection at planning time
	// ErasesTables also erases the partition tables of a storage node's system disks.
	ErasesTables bool
}

// WipeStep returns the step that erases the disks once the checks in before have passed.
func (w Wiper) WipeStep(before step.Check) lifecycle.Step {
	var names []string
	for _, d := range w.Selection.WipeTargets {
		names = append(names, fmt.Sprintf("%s (%s, %s)", d.ID, d.Name, FormatSize(d.Size)))
	}
	summary := "erase " + strings.Join(names, ", ")
	if w.Machine.Node.Role == lifecycle.Storage {
		summary = "remove the system volumes of " + w.Machine.Node.Name + " but keep its OSDs"
	}
	if w.ErasesTables {
		summary += "; erase the partition tables of the system disks"
	}

	return lifecycle.Step{
		ID: stepid.Wipe, Effect: lifecycle.OneShot, Timeout: wipeTimeout, Summary: summary, Disrupts: true,
		Help: "Check the node's disks with lsblk and dmesg.",
		Done: w.isWiped, Precondition: before, Do: w.wipeDisks,
	}
}

// CheckDisksUnchanged returns an error if the disks that would be selected now differ from the
// plan.
func (w Wiper) CheckDisksUnchanged(ctx context.Context) error {
	_, err := w.refreshDisksAndDigest(ctx)
	return err
}

// refreshDisksAndDigest lists and selects the disks again and returns the digest of the listing,
// or an error if the selection differs from the plan. It updates the device names in w.Selection.
func (w Wiper) refreshDisksAndDigest(ctx context.Context) (digest string, err error) {
	devices, digest, err := ListBlockDevices(ctx, w.Machine)
	if err != nil {
		return "", err
	}
	current, err := SelectForWipe(devices, w.Machine.Node.Role, w.Layout)
	if err != nil {
		return "", err
	}
	if err := w.Selection.checkUnchanged(current); err != nil {
		return "", err
	}

	// Switch to the kernel's current device names. Both lists are sorted by ID.
	for i, d := range current.WipeTargets {
		w.Selection.WipeTargets[i].Name = d.Name
	}
	for i, d := range current.System {
		w.Selection.System[i].Name = d.Name
	}
	return digest, nil
}

// CheckNoDiskAdded returns an error if a disk was added after the wipe, because the armed boot
// would erase it too. A node that is unreachable for two minutes passes unchecked, with a note in
// the step's record, because only a boot can recover it.
func (w Wiper) CheckNoDiskAdded(ctx context.Context) error {
	node := w.Machine.Node
	var devices []Device
	err := lifecycle.Wait(ctx, node.Name+" to list its disks", w.Machine.PollInterval(), 2*time.Minute,
		func(ctx context.Context) (bool, string, error) {
			var err error
			devices, _, err = ListBlockDevices(ctx, w.Machine)
			return err == nil, "", err
		})
	if errors.Is(err, lifecycle.Timeout) && ctx.Err() == nil {
		lifecycle.SetStepMessage(ctx,
			node.Name+" did not respond, so it was not checked for disks that were added after the wipe: its boot may "+
				"erase them too")
		return nil
	}
	if err != nil {
		return err
	}

	current, err := SelectForWipe(devices, w.Machine.Node.Role, w.Layout)
	if err != nil {
		return err
	}
	if node.Role == lifecycle.Storage {
		// A storage node's boot uses only the two smallest disks, which SelectForWipe has checked.
		return nil
	}
	planned := Selection{WipeTargets: w.Selection.WipeTargets, System: w.Selection.System}
	return planned.checkUnchanged(Selection{WipeTargets: current.WipeTargets, System: current.System})
}

// wipeDisks starts the wipe on the node and waits until it has ended.
func (w Wiper) wipeDisks(ctx context.Context) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	digest, err := w.refreshDisksAndDigest(ctx)
	if err != nil {
		return err
	}
	if err := lifecycle.BeginEffect(ctx); err != nil {
		return err
	}
	// Check again: this process may have been paused while another one ended the run.
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return w.startAndWait(ctx, WipeToken(ctx), w.buildScriptInput(digest, w.Selection.WipeTargets))
}

// WipeToken returns the token that identifies the run's wipe on the node, so that a later owner of
// the run can find it.
func WipeToken(ctx context.Context) string {
	return step.RunID(ctx)
}

// MayHaveErased reports whether this run's wipe may have written to the node's disks. It returns
// true if the node is unreachable.
func (w Wiper) MayHaveErased(ctx context.Context) bool {
	status, err := w.readStatus(ctx, WipeToken(ctx))
	if err != nil {
		return true
	}
	stopped := status.state == "absent" || status.state == "refused" || status.state == "failed"
	return status.boot != w.Machine.BootID || status.writes || !stopped
}

func (w Wiper) startAndWait(ctx context.Context, token, input string) error {
	execution, _ := lifecycle.ExecutionFrom(ctx)
	cmd := machine.ScriptCommand("ncn.wipe-start", token, fmt.Sprint(execution.Epoch))
	cmd.Stdin = strings.NewReader(input)
	out, err := w.Machine.Run(ctx, cmd)
	if err != nil {
		return err
	}

	switch response := strings.TrimSpace(string(out.Stdout)); response {
	case "started", "already":
	case "stale":
		return lifecycle.Conflict.Errorf(
			"a later owner of this run has marked the node; leave the node to that owner")
	default:
		return lifecycle.Unknown.Errorf("the node returned %q", response)
	}
	return w.wrapAsUnknownOutcome(w.waitForCompletion(ctx, token))
}

// wrapAsUnknownOutcome turns a Conflict or Denied error into an Unknown one, because the wipe was
// started and can no longer be observed. It returns other errors unchanged.
func (w Wiper) wrapAsUnknownOutcome(err error) error {
	if kind := lifecycle.KindOf(err); kind != lifecycle.Conflict && kind != lifecycle.Denied {
		return err
	}
	return lifecycle.Unknown.Errorf("the wipe was started, but its result is unknown: %w", err)
}

// buildScriptInput returns the standard input of wipe-start.sh.
func (w Wiper) buildScriptInput(digest string, targets []Disk) string {
	var b strings.Builder
	line := func(tag, value string) { fmt.Fprintf(&b, "%s %s\n", tag, value) }

	line("xname", w.Machine.Node.XName)
	line("identity", w.Machine.IdentityFile)
	line("uuid", w.Machine.UUID)
	line("boot", w.Machine.BootID)

	for _, unit := range w.Layout.Services {
		line("service", unit)
	}
	for _, v := range w.Selection.Umounts {
		line("umount", v)
	}
	for _, v := range w.Selection.Groups {
		line("group", v)
	}
	for _, v := range w.Selection.Arrays {
		line("array", v)
	}
	for _, v := range w.Selection.Crypts {
		line("crypt", v)
	}
	for _, v := range w.Selection.Media {
		line("medium", v)
	}

	if w.ErasesTables {
		for _, d := range w.Selection.System {
			line("table", d.Name)
		}
	}
	for _, d := range targets {
		line("disk", d.Name)
	}

	// The digest must come last. The node rejects input without it, so truncated input erases
	// nothing.
	line("digest", digest)
	return b.String()
}

// waitForCompletion waits until the wipe has ended and returns its error.
func (w Wiper) waitForCompletion(ctx context.Context, token string) error {
	poll := w.statusPoller(token)
	wasDead := false
	return lifecycle.Wait(ctx, "the wipe on "+w.Machine.Node.Name, cmp.Or(w.Machine.SitePollInterval, time.Second),
		wipeTimeout, func(ctx context.Context) (bool, string, error) {
			status, err := poll(ctx)
			if err != nil {
				return false, "", err
			}

			switch {
			case status.state == "done":
				return true, "", nil
			case status.state == "refused":
				return false, "", lifecycle.Precondition.Errorf(
					"a safety check on the node stopped the wipe, and nothing was erased: %s",
					status.detail)
			case status.state == "failed":
				return false, "", lifecycle.Internal.Errorf("the wipe stopped: %s; %s; see %s on the node",
					status.detail, status.describeErasedDisks(), "/run/lifecycle/wipe/"+token)
			case status.state == "absent" && status.boot != w.Machine.BootID:
				return false, "", lifecycle.Unknown.Errorf("the node was rebooted while it was being erased")
			case status.state != "absent" && !status.alive && wasDead:
				return false, "", lifecycle.Unknown.Errorf("the wipe process died: %s; see %s on the node",
					status.detail, "/run/lifecycle/wipe/"+token)
			}

			// A process that has just started may not be visible yet, so it must be missing twice.
			wasDead = !status.alive
			return false, status.detail, nil
		})
}

// isWiped reports whether this run's wipe has completed. It waits for a wipe that is still running.
func (w Wiper) isWiped(ctx context.Context) (bool, error) {
	if lifecycle.InDryRun(ctx) {
		return false, nil
	}
	token := WipeToken(ctx)
	status, err := w.waitForReliableStatus(ctx, token)
	switch {
	case err != nil:
		return false, err
	case status.state == "absent" && status.boot == w.Machine.BootID:
		return false, nil
	case status.state == "absent" && w.Machine.Node.Role == lifecycle.Storage:
		return false, lifecycle.Precondition.Errorf("the node was rebooted since the plan was made; make a new plan")
	case status.state == "absent":
		return w.areDisksBlank(ctx)
	}
	if err := w.waitForCompletion(ctx, token); err != nil {
		return false, err
	}
	return true, nil
}

// waitForReliableStatus returns the status of the wipe. It retries until the node responds, because
// a wipe can keep running after the connection drops.
//
// If the step had already started, its start command may still be in transit, so the wipe counts as
// absent only after two consecutive polls. Between those polls, a new owner fences the node against
// commands from earlier owners, which could otherwise arrive after the run has ended.
func (w Wiper) waitForReliableStatus(ctx context.Context, token string) (status wipeStatus, err error) {
	execution, _ := lifecycle.ExecutionFrom(ctx)
	misses := 0
	poll := w.statusPoller(token)
	err = lifecycle.Wait(ctx, w.Machine.Node.Name+" to report the status of its wipe", w.Machine.PollInterval(),
		wipeTimeout, func(ctx context.Context) (bool, string, error) {
			if status, err = poll(ctx); err != nil {
				return false, "", err
			}

			isFirstMiss := status.state == "absent" && misses == 0
			if isFirstMiss && execution.Begun && execution.Resumed && status.boot == w.Machine.BootID {
				err := w.Machine.RunScript(ctx, "ncn.wipe-fence", token, fmt.Sprint(execution.Epoch))
				if errors.Is(err, lifecycle.Unknown) { // the command is safe to repeat
					err = step.AsTemporary(err)
				}
				if err != nil {
					return false, "", err
				}
			}
			if status.state == "absent" {
				misses++
			}
			return status.state != "absent" || misses == 2 || !execution.Begun, "no wipe was found", nil
		})
	return status, err
}

// areDisksBlank returns true if all selected disks are empty, and an error otherwise. A node that
// was rebooted after planning has lost the token, so empty disks are the only evidence of the wipe.
func (w Wiper) areDisksBlank(ctx context.Context) (bool, error) {
	devices, _, err := ListBlockDevices(ctx, w.Machine)
	if err != nil {
		return false, err
	}

	blank := map[string]bool{}
	for i := range devices {
		if d, err := devices[i].StableIdentity(); err == nil {
			blank[d.ID] = devices[i].Signature == "" && len(devices[i].Children) == 0
		}
	}
	for _, v := range w.Selection.WipeTargets {
		if !blank[v.ID] {
			return false, lifecycle.Precondition.Errorf(
				"the node was rebooted since the plan was made, and %s is not erased; make a new plan", v.ID)
		}
	}
	return true, nil
}

// wipeStatus is the progress of a wipe.
type wipeStatus struct {
	xname  string
	uuid   string
	boot   string
	state  string // absent, running, refused, failed, done
	detail string
	erased []string // device names, valid for this boot only
	writes bool     // the first write may have happened
	alive  bool
}

// describeErasedDisks lists the disks that were erased before the wipe stopped.
func (s wipeStatus) describeErasedDisks() string {
	if len(s.erased) == 0 {
		return "no disk was erased"
	}
	return "erased before that: " + strings.Join(s.erased, ", ")
}

// refusalTime is how long the wrong machine is given to report that it refused the wipe. The script
// checks the machine's identity before anything else.
const refusalTime = 5 * time.Second

// statusPoller returns a version of readStatus for use in a single wait. Responses from the wrong
// machine are temporary errors for refusalTime, and then end the wait.
func (w Wiper) statusPoller(token string) func(context.Context) (wipeStatus, error) {
	var since time.Time
	return func(ctx context.Context) (wipeStatus, error) {
		status, err := w.readStatus(ctx, token)
		if err == nil {
			since = time.Time{}
		}
		// The wrong machine causes Conflict, or Denied if its host key differs.
		if kind := lifecycle.KindOf(err); kind != lifecycle.Conflict && kind != lifecycle.Denied {
			return status, err
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < refusalTime {
			err = lifecycle.Unavailable.Errorf("%w", err)
		}
		return status, err
	}
}

func (w Wiper) readStatus(ctx context.Context, token string) (wipeStatus, error) {
	m := w.Machine
	out, err := m.Run(ctx, machine.ScriptCommand("ncn.wipe-status", token, m.IdentityFile))
	if err != nil {
		return wipeStatus{}, step.AsTemporary(err)
	}

	status := parseWipeStatus(out.Stdout)
	isPlannedMachine := status.xname == m.Node.XName && status.uuid == m.UUID
	if isPlannedMachine || status.state == "refused" {
		return status, nil
	}
	if status.xname == "" || status.uuid == "" {
		return wipeStatus{}, lifecycle.Unavailable.Errorf("the machine does not report its xname and UUID")
	}
	return wipeStatus{}, lifecycle.Conflict.Errorf(
		"another machine responds as %s: it is %s with UUID %s, but the plan is for %s with UUID %s; "+
			"use the console to find the right one, and check /run/lifecycle/wipe/%s there before doing "+
			"anything else to it",
		m.Node.Name, status.xname, status.uuid, m.Node.XName, m.UUID, token)
}

func parseWipeStatus(out []byte) wipeStatus {
	status := wipeStatus{state: "running", detail: "beginning"}
	for line := range bytes.Lines(out) {
		tag, value, _ := strings.Cut(strings.TrimSuffix(string(line), "\n"), " ")
		switch tag {
		case "xname":
			status.xname = value
		case "uuid":
			status.uuid = value
		case "boot":
			status.boot = value
		case "alive":
			status.alive = true
		case "absent", "done", "refused", "failed":
			status.state = tag
			status.detail = value
		case "erasing", "erased":
			status.writes = true
			status.detail = strings.TrimSpace(tag + " " + value)
			if tag == "erased" {
				status.erased = append(status.erased, value)
			}
		}
	}
	return status
}
