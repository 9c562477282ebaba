package ncn

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// Facts are read from a node when a plan is made, and never again during its run, because the answers could change. The journal
// keeps them as JSON.
type Facts struct {
	Node    lifecycle.Node `json:"node"`
	Planned time.Time      `json:"planned"`
	Plan    string         `json:"plan"` // ID of the plan; the run of a rollout has another ID

	UUID string `json:"uuid,omitempty"` // DMI UUID of the machine
	Boot string `json:"boot,omitempty"` // boot ID of the machine

	Installed string `json:"installed,omitempty"` // identifies the installation that the machine runs

	HostKey *HostKeyChange `json:"hostKey,omitempty"` // nil if the node must keep its host key

	selection // of disks
	restart

	Backup string `json:"backup,omitempty"` // prefix in the store, for the new backup or the one to restore
	LostBy string `json:"lostBy,omitempty"` // the earlier run that erased the node and did not restore its files

	Kube        kube.Memory          `json:"kube,omitzero"`        // the node in Kubernetes; zero if it is not there
	LeftBy      string               `json:"leftBy,omitempty"`     // the ended run whose cordon the node has
	Optional    []string             `json:"optional,omitempty"`   // optional transports of the site that the plan uses
	Images      []string             `json:"images,omitempty"`     // images that the other workers must have
	Projections services.Projections `json:"projections,omitzero"` // of content, from this node

	Etcd *Member `json:"etcd,omitempty"` // of a master
	OSDs *OSDs   `json:"osds,omitempty"` // that are destroyed

	WipedFor string `json:"wipedFor,omitempty"` // the image for which a storage node was wiped, until the node has booted

	Docs *DocsFile `json:"docs,omitempty"` // the package to install

	InUpgrade bool     `json:"inUpgrade,omitempty"` // the rebuild is part of an upgrade
	Skipped   []string `json:"skipped,omitempty"`   // nodes that an upgrade left out, so that its post-upgrade changes nothing

	Fetched  int64       `json:"fetched,omitempty"`  // when the node last fetched its boot script, in Unix seconds
	Previous *BootParams `json:"previous,omitempty"` // the old boot parameters, for restoring them by hand
}

// erasedAtBoot returns the disks on which the next boot installs the system, or destroys OSDs.
func (f Facts) erasedAtBoot() []Disk {
	if f.OSDs != nil {
		return slices.Concat(f.System, f.Kept)
	}
	return f.System
}

// nextImage returns the expected metal.server on the command line of the rebooted node, without
// scheme, host and signature, which the boot script service adds. Empty means unknown. wanted is the
// image of the spec, or nil.
func (f Facts) nextImage(wanted *bss.Image) string {
	switch {
	case wanted != nil:
		return imagePath(wanted.Server(""))
	case f.Previous != nil:
		return bootImage(f.Previous.Params)
	}
	return ""
}

// BootParams are the boot parameters of a node.
type BootParams struct {
	Params string `json:"params"`
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
}

// gather reads the facts that the plan needs, and writes nothing.
func (w *work) gather(ctx context.Context, run string) error {
	w.facts.Planned, w.facts.Plan, w.facts.Optional = w.site.now(), run, w.optional()
	if w.needs.has(disks) || w.needs.has(factRestart) && w.verb != "ncn.power-on" {
		if err := checkNotSelf(w.facts.Node.Name); err != nil {
			return err
		}
	}
	if err := w.checkValidate(); err != nil {
		return err
	}
	if err := w.isOn(ctx); err != nil {
		return err
	}
	if err := w.gatherDocs(); err != nil {
		return err
	}
	wipedBy := ""
	if w.needs.has(machine) {
		id, err := w.site.inspect(ctx, w.facts.Node, nil)
		if err != nil {
			return explainExec(err, w.facts.Node.Name)
		}
		if err := checkIdentity(&w.facts, id); err != nil {
			return err
		}
		w.facts.UUID, w.facts.Boot, w.facts.Installed, wipedBy = id.UUID, id.Boot, id.Installed, id.Wiped
		w.facts.RunningImage, w.inspected = bootImage(id.CmdLine), id
	}
	if w.needs.has(disks) {
		if w.facts.Node.XName == "" {
			return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "",
				"only a node with an xname and a DMI UUID can be erased; add its xname to the inventory")
		}
		devices, _, err := w.site.disks(ctx, w.facts.Node)
		if err != nil {
			return explainExec(err, w.facts.Node.Name)
		}
		if w.facts.selection, err = choose(devices, w.facts.Node.Role); err != nil {
			return err
		}
	}
	if w.args.DestroyOSDs {
		if err := w.gatherOSDs(ctx); err != nil {
			return err
		}
	}
	if w.needs.has(earlier) {
		if err := w.gatherBefore(ctx); err != nil {
			return err
		}
	}
	if w.needs.has(inKube) {
		if err := w.gatherKube(ctx); err != nil {
			return err
		}
	}
	if w.needs.has(quorum) {
		if err := w.gatherMember(ctx); err != nil {
			return err
		}
	}
	if w.needs.has(nextBoot) {
		if err := w.gatherBoot(ctx); err != nil {
			return err
		}
	}
	if w.facts.Node.Role == lifecycle.Storage && (w.needs.has(nextBoot) || w.verb == "ncn.boot-parameters" && w.args.Image != nil) {
		if err := w.gatherWipe(ctx); err != nil {
			return err
		}
	}
	switch {
	case w.needs.has(oldBackup):
		return w.gatherBackup(ctx)
	case w.needs.has(newBackup):
		w.facts.Backup = backup.Prefix(w.facts.Node.Name, w.facts.Planned, run)
		return w.keepFiles(ctx, wipedBy)
	case w.needs.has(disks):
		return w.keepFiles(ctx, wipedBy)
	}
	return nil
}

// keepFiles has a rebuild keep the older backup of a node whose files were erased and not restored: a new one would lack them.
// wipedBy is the run that has wiped the running system, which still has its files.
func (w *work) keepFiles(ctx context.Context, wipedBy string) error {
	runs, err := w.site.runsOf(ctx, w.facts.Node.Name)
	had := filesHistory(runs)
	if w.verb == "ncn.wipe" && w.needs.has(newBackup) { // its backup becomes the latest, and must not have less
		w.args.Paths = slices.Compact(slices.Sorted(slices.Values(slices.Concat(w.args.Paths, had.paths))))
	}
	survived := had.areOn(identity{Wiped: wipedBy, Boot: w.facts.Boot, Installed: w.facts.Installed})
	if err != nil || had.lostBy == "" || had.backup == "" || survived {
		return err
	}
	w.facts.LostBy = had.lostBy
	if !w.needs.has(disks) || !w.needs.has(newBackup) {
		return nil
	}
	w.facts.Backup = had.backup
	if _, err = backup.Verify(ctx, w.site.Backups, had.backup, w.backupOptions()...); err != nil {
		err = lifecycle.Errorf(lifecycle.KindOf(err), "ncn.Backup", w.facts.Node.Name,
			"run %s erased the node and did not restore its files, and their backup cannot be read: restore another backup first (operation restore): %w",
			had.lostBy, err)
	}
	return err
}

// checkNotSelf refuses to turn off or erase the machine that this program runs on, because the run could not finish.
func checkNotSelf(node string) error {
	host, _ := os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	if short, _, _ := strings.Cut(node, "."); !strings.EqualFold(host, short) {
		return nil
	}
	return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "", "%w", &SelfTargetError{node})
}

// SelfTargetError is the refusal to turn off or erase the node that this program runs on.
type SelfTargetError struct{ Node string }

func (e *SelfTargetError) Error() string {
	return "this program runs on " + e.Node + " itself: run it on another node"
}

func (w *work) gatherBoot(ctx context.Context) error {
	xname := w.facts.Node.XName
	entry, err := w.site.BSS.Get(ctx, xname)
	if err != nil {
		return err
	}
	w.facts.Previous = &BootParams{Params: entry.Params, Kernel: entry.Kernel, Initrd: entry.Initrd}
	if next := entry; w.args.Image != nil { // the step that sets the image comes after the wipe
		if err := bss.SetImage(&next, w.facts.Node.Role, *w.args.Image); err != nil {
			return err
		}
	}
	if w.facts.Fetched, err = w.site.BSS.LastFetch(ctx, xname, "bootscript"); err != nil {
		return err
	}
	if w.needs.has(machine) {
		return nil
	}
	if err := w.keepsDisksAtBoot(ctx); err != nil {
		return err
	}
	if bss.Armed(entry) && w.inspected.Wiped == "" && !w.args.AllowErase {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "",
			"metal.no-wipe is not 1, so that this boot would erase the node's disks, and the node shows no wipe; to keep them, disarm it; "+
				"if it was wiped and does not answer since, allow the erasing (allowErase)")
	}
	return nil
}

// gatherBackup selects the backup to restore: the named one, which must belong to the node, or the latest that has its files.
func (w *work) gatherBackup(ctx context.Context) error {
	name := w.facts.Node.Name
	all, err := backup.List(ctx, w.site.Backups, name)
	if err != nil {
		return err
	}
	if w.args.Backup == "" {
		latest, err := backup.Latest(ctx, w.site.Backups, name)
		if err != nil {
			return err
		}
		runs, err := w.site.runsOf(ctx, name)
		had := filesHistory(runs)
		tomorrow := w.facts.Planned.AddDate(0, 0, 1) // a later time is that of a wrong clock
		if i := slices.IndexFunc(all, func(b backup.Summary) bool { return !had.blank[b.Prefix] && b.Time.Before(tomorrow) }); i >= 0 {
			latest = all[i]
		}
		w.facts.Backup = latest.Prefix
		return err
	}
	w.facts.Backup = w.args.Backup
	if !slices.ContainsFunc(all, func(b backup.Summary) bool { return b.Prefix == w.facts.Backup }) {
		err = lifecycle.Errorf(lifecycle.NotFound, "ncn.Restore", name, "%.200s is not a complete backup of %s: name another one", w.facts.Backup, name)
	}
	return err
}
