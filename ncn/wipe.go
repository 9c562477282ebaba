package ncn

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
)

// Wipe erases a node's disks and arms the node (metal.no-wipe=0), so that the node erases itself at its next boot: the disks of
// the running system cannot be erased while it runs. Wipe leaves the node armed: whoever boots the node then erases it.
//
// A node with evictable pods is refused: call [Drain] first. So is a node that the cluster cannot spare.
// Nothing is erased unless the node passes [CanReturn].
//
// The disks are selected by WWN or serial number when Wipe begins, and compared again right before the erasing. A disk that is
// busy or unreadable, is mounted where the node's own installation has no mount, or has content that may not belong to that
// installation, refuses the whole wipe before anything is written. There is no way to force a wipe. After the services have been
// stopped, and before the first disk is erased, the kernel is asked whether any disk is still in use.
//
// If the wipe stops before erasing, mounts and services are restored; if that fails, the error tells what to do. A master must
// have left etcd, and must not be the first master: call [PrepareEtcd] and [PreRebuild] first. The USB stick that CSM was
// installed from is ejected, if the master has it mounted.
//
// A storage node is never armed, and the disks of its OSDs are not touched: Wipe stops Ceph on the node, makes a [Backup], and
// removes only as much of its own installation as the next boot requires. The backup includes the [Paths] of the previous one. Ceph must
// be healthy apart from the node. [Reboot], [Restore] and [PostRebuild] bring the node back to Ceph.
//
// To go from an image in ncn-images to one in boot-images, call [SetBootParameters] before Wipe: the later images need the partition
// tables, which a wipe for the earlier ones erases. With Site.Journal, the other order is refused.
//
// The erasing runs on the node as a separate process, so that a broken connection neither stops it nor loses its result. A second
// wipe of the same run on the same boot does nothing.
//
// Errors: Invalid, NotFound, Precondition (wrong role, wrong machine, a disk refuses; nothing was changed), Denied, Unavailable,
// Internal (the erasing stopped; the error names the place and the erased disks), Unknown (the erasing began, and its result is
// not known, for example because the node was rebooted; or another machine answers now: find the right machine by its console).
func Wipe(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Wipe", OpWipe, opts)
}

func (w *work) wipeStep() lifecycle.Step {
	var names []string
	for _, d := range w.facts.WipeTargets {
		names = append(names, fmt.Sprintf("%s (%s, %s)", d.ID, d.Name, size(d.Size)))
	}
	return lifecycle.Step{
		ID: "wipe", Effect: lifecycle.OneShot, Timeout: wipeTimeout,
		Summary: "erase " + strings.Join(names, ", "),
		Done:    w.wiped,
		Before:  w.mayWipe,
		Do:      w.wipe,
	}
}

func size(bytes int64) string { return fmt.Sprintf("%.1f GB", float64(bytes)/1e9) }

// mayWipe makes all checks before the erasing.
func (w *work) mayWipe(ctx context.Context) error {
	if w.facts.Node.Role == lifecycle.Master {
		if err := w.outOfEtcd(ctx); err != nil {
			return err
		}
		if err := w.notFirstMaster(ctx); err != nil { // it stays armed: anybody may boot it
			return err
		}
	}
	return w.mayErase(ctx)
}

// mayErase checks the machine and its disks, and in a rebuild also that the node is empty and that its backup is complete.
func (w *work) mayErase(ctx context.Context) error {
	if err := w.asPlanned(ctx); err != nil {
		return err
	}
	if _, err := w.sameDisks(ctx); err != nil {
		return err
	}
	if !w.needs.has(newBackup) {
		return w.outage().recheck(ctx)
	}
	if lifecycle.InDryRun(ctx) {
		return lifecycle.NotYet
	}
	if _, err := backup.Verify(ctx, w.site.Backups, w.facts.Backup, w.backupOptions()...); err != nil {
		return err
	}
	if err := w.checkStillCordoned(ctx); err != nil {
		return err
	}
	return w.outage().recheck(ctx)
}

// sameDisks lists the disks, selects again, and refuses if the selection differs from the plan. sameDisks returns the digest of
// the checked listing.
func (w *work) sameDisks(ctx context.Context) (digest string, err error) {
	devices, digest, err := w.site.disks(ctx, w.facts.Node)
	if err != nil {
		return "", explainExec(err, w.facts.Node.Name)
	}
	now, err := choose(devices, w.facts.Node.Role)
	if err != nil {
		return "", err
	}
	if err := w.facts.compare(now); err != nil {
		return "", err
	}
	for i, d := range now.WipeTargets { // use the kernel's current names; both lists are in the order of IDs
		w.facts.WipeTargets[i].Name = d.Name
	}
	for i, d := range now.System {
		w.facts.System[i].Name = d.Name
	}
	return digest, nil
}

// noNewDisk refuses a disk that was added after the wipe, because the armed boot would erase it too. A node that does not answer for
// two minutes is turned off unchecked, and the step's record says so: the node has no other way back.
func (w *work) noNewDisk(ctx context.Context) error {
	node := w.facts.Node
	var devices []device
	err := lifecycle.Wait(ctx, node.Name+" to list its disks", w.site.pollInterval(), 2*time.Minute, func(ctx context.Context) (bool, string, error) {
		var err error
		devices, _, err = w.site.disks(ctx, node)
		return err == nil, "", err
	})
	if errors.Is(err, lifecycle.Timeout) && ctx.Err() == nil {
		lifecycle.Remark(ctx, node.Name+" did not answer, so it was not checked for disks that were added after the wipe: its boot may erase them too")
		return nil
	}
	if err != nil {
		return explainExec(err, node.Name)
	}
	now, err := choose(devices, w.facts.Node.Role)
	if err != nil || node.Role == lifecycle.Storage { // its boot uses only the two smallest disks, which choose has checked
		return err
	}
	return selection{WipeTargets: w.facts.WipeTargets, System: w.facts.System}.compare(selection{WipeTargets: now.WipeTargets, System: now.System})
}

// wipe starts the erasing on the node, and waits until it has ended.
func (w *work) wipe(ctx context.Context) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	digest, err := w.sameDisks(ctx)
	if err != nil {
		return err
	}
	if err := lifecycle.CheckLease(ctx); err != nil { // again: this process may have been paused, and another one may have ended the run
		return err
	}
	return w.start(ctx, w.token(ctx), w.input(digest, w.facts.WipeTargets))
}

// token identifies this wipe on the node. token is derived from the run, so that a later driver of the run finds it.
func (w *work) token(ctx context.Context) string {
	e, _ := lifecycle.ExecutionFrom(ctx)
	return e.Run
}

func (w *work) start(ctx context.Context, token, input string) error {
	e, _ := lifecycle.ExecutionFrom(ctx)
	cmd := command("ncn.wipe-start", token, fmt.Sprint(e.Epoch))
	cmd.Stdin = strings.NewReader(input)
	out, err := w.site.Exec.Run(ctx, w.facts.Node, cmd)
	if err != nil {
		return explainExec(err, w.facts.Node.Name)
	}
	switch answer := strings.TrimSpace(string(out.Stdout)); answer {
	case "started", "already":
	case "stale":
		return lifecycle.Errorf(lifecycle.Conflict, "ncn.Wipe", w.facts.Node.Name, "a later driver of this run has marked the node; leave the node to that driver")
	default:
		return lifecycle.Errorf(lifecycle.Unknown, "ncn.Wipe", w.facts.Node.Name, "the node answered %q", answer)
	}
	return w.outcomeUnknown(w.ended(ctx, token))
}

// outcomeUnknown returns the error for an erasing that was started and can no longer be observed.
func (w *work) outcomeUnknown(err error) error {
	if kind := lifecycle.KindOf(err); kind != lifecycle.Conflict && kind != lifecycle.Denied {
		return err
	}
	return lifecycle.Errorf(lifecycle.Unknown, "ncn.Wipe", w.facts.Node.Name, "the erasing was started, and its result is unknown: %w", err)
}

// input returns the standard input of wipe-start.sh.
func (w *work) input(digest string, victims []Disk) string {
	var b strings.Builder
	line := func(tag, value string) { fmt.Fprintf(&b, "%s %s\n", tag, value) }
	line("xname", w.facts.Node.XName)
	line("uuid", w.facts.UUID)
	line("boot", w.facts.Boot)
	for _, unit := range installationOf(w.facts.Node.Role).services {
		line("service", unit)
	}
	for _, v := range w.facts.Umounts {
		line("umount", v)
	}
	for _, v := range w.facts.Groups {
		line("group", v)
	}
	for _, v := range w.facts.Arrays {
		line("array", v)
	}
	for _, v := range w.facts.Crypts {
		line("crypt", v)
	}
	for _, v := range w.facts.Media {
		line("medium", v)
	}
	if w.facts.Node.Role == lifecycle.Storage && strings.HasPrefix(w.wantedImage(), oldImages) {
		for _, d := range w.facts.System {
			line("table", d.Name)
		}
	}
	for _, d := range victims {
		line("disk", d.Name)
	}
	line("digest", digest) // the last line: without it the node refuses, so that an incomplete list erases nothing
	return b.String()
}

// ended waits until the erasing has ended, and returns its error.
func (w *work) ended(ctx context.Context, token string) error {
	dead, look := false, w.looking(token)
	return lifecycle.Wait(ctx, "the erasing on "+w.facts.Node.Name, or(w.site.Poll, time.Second), wipeTimeout, func(ctx context.Context) (bool, string, error) {
		l, err := look(ctx)
		if err != nil {
			return false, "", err
		}
		switch {
		case l.state == "done":
			return true, "", nil
		case l.state == "refused":
			return false, "", lifecycle.Errorf(lifecycle.Precondition, "ncn.Wipe", w.facts.Node.Name, "the node refused, and erased nothing: %s", l.detail)
		case l.state == "failed":
			return false, "", lifecycle.Errorf(lifecycle.Internal, "ncn.Wipe", w.facts.Node.Name, "the erasing stopped: %s; %s; look at %s on the node", l.detail, l.erasedDisks(), "/run/lifecycle/wipe/"+token)
		case l.state == "absent" && l.boot != w.facts.Boot:
			return false, "", lifecycle.Errorf(lifecycle.Unknown, "ncn.Wipe", w.facts.Node.Name, "the node was rebooted while it was being erased")
		case l.state != "absent" && !l.alive && dead:
			return false, "", lifecycle.Errorf(lifecycle.Unknown, "ncn.Wipe", w.facts.Node.Name, "the erasing died: %s; look at %s on the node", l.detail, "/run/lifecycle/wipe/"+token)
		}
		dead = !l.alive // a process that has just begun may not be visible yet
		return false, l.detail, nil
	})
}

// wiped reports whether the wipe of this run has happened.
func (w *work) wiped(ctx context.Context) (bool, error) {
	if lifecycle.InDryRun(ctx) {
		return false, nil
	}
	token := w.token(ctx)
	look, err := w.sureLook(ctx, token)
	switch {
	case err != nil:
		return false, err
	case look.state == "absent" && look.boot == w.facts.Boot:
		return false, nil
	case look.state == "absent" && w.facts.Node.Role == lifecycle.Storage:
		return false, lifecycle.Errorf(lifecycle.Precondition, "ncn.Wipe", w.facts.Node.Name, "the node was rebooted since the plan was made; make a new plan")
	case look.state == "absent":
		return w.blank(ctx)
	}
	if err := w.ended(ctx, token); err != nil {
		return false, err
	}
	return true, nil
}

// sureLook retries until the node answers, because the erasing may go on behind a broken connection. If the step had begun, a
// missing token counts only when it is missing twice, with a pause in between, because the start command may still have been on
// its way.
func (w *work) sureLook(ctx context.Context, token string) (l look, err error) {
	e, _ := lifecycle.ExecutionFrom(ctx)
	absent, look := 0, w.looking(token)
	err = lifecycle.Wait(ctx, w.facts.Node.Name+" to tell how far its erasing has come", w.site.pollInterval(), wipeTimeout, func(ctx context.Context) (bool, string, error) {
		if l, err = look(ctx); err != nil {
			return false, "", err
		}
		if l.state == "absent" {
			absent++
		}
		return l.state != "absent" || absent == 2 || !e.Begun, "no erasing has been found", nil
	})
	return l, err
}

// blank decides whether the wipe has happened on a node that was rebooted since planning, and so has no token: it has if all
// selected disks are empty.
func (w *work) blank(ctx context.Context) (bool, error) {
	devices, _, err := w.site.disks(ctx, w.facts.Node)
	if err != nil {
		return false, explainExec(err, w.facts.Node.Name)
	}
	blank := map[string]bool{}
	for i := range devices {
		if d, err := devices[i].disk(); err == nil {
			blank[d.ID] = devices[i].signature == "" && len(devices[i].Children) == 0
		}
	}
	for _, v := range w.facts.WipeTargets {
		if !blank[v.ID] {
			return false, lifecycle.Errorf(lifecycle.Precondition, "ncn.Wipe", w.facts.Node.Name,
				"the node was rebooted since the plan was made, and %s is not erased; make a new plan", v.ID)
		}
	}
	return true, nil
}

// look is the progress of the erasing.
type look struct {
	xname  string
	uuid   string
	boot   string
	state  string // absent, running, refused, failed, done
	detail string
	erased []string // disks, by their names on this boot
	writes bool     // the first write may have happened
	alive  bool
}

// erasedDisks lists the disks that a stopped erasing has erased.
func (l look) erasedDisks() string {
	if len(l.erased) == 0 {
		return "no disk was erased"
	}
	return "erased before that: " + strings.Join(l.erased, ", ")
}

// asTemporary makes the error of a read temporary, so that the read is retried. A broken connection or a failed command tells
// nothing about the erasing.
func asTemporary(err error) error {
	if errors.Is(err, lifecycle.Denied) {
		return err
	}
	return lifecycle.Errorf(lifecycle.Unavailable, "ncn.look", "", "%w", err)
}

// refusalTime is the time for a wrong machine to report that it refused the wipe. It compares its identity before anything else.
const refusalTime = 5 * time.Second

// looking returns the look function for one wait. The wait ends when another machine has answered for refusalTime.
func (w *work) looking(token string) func(context.Context) (look, error) {
	var since time.Time
	return func(ctx context.Context) (look, error) {
		l, err := w.look(ctx, token)
		if err == nil {
			since = time.Time{}
		}
		if kind := lifecycle.KindOf(err); kind != lifecycle.Conflict && kind != lifecycle.Denied { // Denied: wrong host key
			return l, err
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < refusalTime {
			err = lifecycle.Errorf(lifecycle.Unavailable, "ncn.look", "", "%w", err)
		}
		return l, err
	}
}

func (w *work) look(ctx context.Context, token string) (look, error) {
	out, err := w.site.Exec.Run(ctx, w.facts.Node, command("ncn.wipe-look", token))
	if err != nil {
		return look{}, asTemporary(explainExec(err, w.facts.Node.Name))
	}
	l := parseLook(out.Stdout)
	switch {
	case l.state == "refused", l.xname == w.facts.Node.XName && l.uuid == w.facts.UUID:
		return l, nil // the right machine, or one that has refused this wipe
	case l.xname == "" || l.uuid == "":
		return look{}, lifecycle.Errorf(lifecycle.Unavailable, "ncn.Wipe", w.facts.Node.Name, "the machine does not tell its xname and UUID")
	}
	return look{}, lifecycle.Errorf(lifecycle.Conflict, "ncn.Wipe", w.facts.Node.Name,
		"another machine answers as %s: it is %s with UUID %s, and the plan is for %s with UUID %s; find the right one by its console, "+
			"and look there at /run/lifecycle/wipe/%s before anything else is done to it",
		w.facts.Node.Name, l.xname, l.uuid, w.facts.Node.XName, w.facts.UUID, token)
}

func parseLook(out []byte) look {
	l := look{state: "running", detail: "beginning"}
	for line := range bytes.Lines(out) {
		tag, value, _ := strings.Cut(strings.TrimSuffix(string(line), "\n"), " ")
		switch tag {
		case "xname":
			l.xname = value
		case "uuid":
			l.uuid = value
		case "boot":
			l.boot = value
		case "alive":
			l.alive = true
		case "absent", "done", "refused", "failed":
			l.state, l.detail = tag, value
		case "erasing", "erased":
			l.writes = true
			l.detail = strings.TrimSpace(tag + " " + value)
			if tag == "erased" {
				l.erased = append(l.erased, value)
			}
		}
	}
	return l
}

func (w *work) armStep() lifecycle.Step {
	node := w.facts.Node
	return lifecycle.Step{
		ID: "arm", Effect: lifecycle.Idempotent,
		Summary: "set metal.no-wipe=0: " + node.Name + " erases itself at its next boot",
		Done: func(ctx context.Context) (bool, error) {
			e, err := w.site.BSS.Get(ctx, node.XName)
			if err != nil {
				return false, err
			}
			p := bss.ParseParams(e.Params)
			values := p.All("metal.no-wipe")
			return len(values) == 1 && values[0] == "0", nil
		},
		Do: func(ctx context.Context) error {
			return bss.Arm(ctx, w.site.BSS, node.XName)
		},
	}
}

func (w *work) disarmStep(id string) lifecycle.Step {
	node := w.facts.Node
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent,
		Summary: "set metal.no-wipe=1: " + node.Name + " keeps its disks at its next boot",
		Done: func(ctx context.Context) (bool, error) {
			e, err := w.site.BSS.Get(ctx, node.XName)
			armsFirst := lifecycle.InDryRun(ctx) && w.verb == "ncn.rebuild"
			return err == nil && !bss.Armed(e) && !armsFirst, err
		},
		Do: func(ctx context.Context) error {
			return bss.Disarm(ctx, w.site.BSS, node.XName)
		},
	}
}

// onceTurnedOn skips a Finally step of a reboot that has not tried to turn the node on. Such a node stays as [Wipe] has left it.
func onceTurnedOn(s lifecycle.Step) lifecycle.Step {
	done := s.Done
	s.Done = func(ctx context.Context) (bool, error) {
		if !lifecycle.InDryRun(ctx) && lifecycle.LastRecord(ctx, "power-on").Type == "" {
			return true, nil
		}
		return done(ctx)
	}
	return s
}

// Disarm sets metal.no-wipe=1, so that the node keeps its disks at its next boot.
func Disarm(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Disarm", OpDisarm, opts)
}
