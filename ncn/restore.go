package ncn

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// Restore restores a node's files from the latest backup, or from the one that [FromBackup] names. A backup that was made after the
// node had been erased, and before its files were restored, is used only by name. The whole archive is verified before anything is
// sent to the node. Files are unpacked next to their places, and renamed when all have arrived, so that after
// an interruption each file is either the old one or that of the backup. Afterwards the content, mode, owner and link targets on
// the node are compared with the backup. An event reports the numbers of added and replaced files. Existing directories keep
// their times.
//
// If a master has encryption keys and its API server cannot read secrets, the server is restarted,
// and Restore waits up to 10 minutes until the server can.
//
// A storage node is refused while Ceph runs on it: its monitor could not start again after its database was replaced.
//
// Errors: Invalid, NotFound (unknown node or backup), Precondition (another machine answers; Ceph runs; the backup is damaged, or
// has a file where the node has a directory; nothing was changed), Denied, Unavailable, and Unknown or Conflict after an
// interruption: then call Restore again.
func Restore(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Restore", OpRestore, opts)
}

// restoreSteps also activate the restored link of ncn-m001 to the site's network.
func (w *work) restoreSteps() []lifecycle.Step {
	steps := []lifecycle.Step{w.restoreStep()}
	if w.facts.Node.Name == m001 {
		steps = append(steps, lifecycle.Step{
			ID: "site-network", Effect: lifecycle.Idempotent, Summary: "configure lan0 of " + m001 + " anew (wicked ifreload)",
			Do: func(ctx context.Context) error {
				return w.changeNode(ctx, "ncn.reload-network", "lan0")
			},
		})
	}
	return steps
}

func (w *work) restoreStep() lifecycle.Step {
	var had map[string]found // before the restore
	return lifecycle.Step{
		ID: "restore", Effect: lifecycle.Idempotent, Timeout: backupTimeout,
		Summary: "put the files of " + w.facts.Backup + " back",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && w.needs.has(newBackup) {
				return false, lifecycle.NotYet
			}
			m, err := backup.Verify(ctx, w.site.Backups, w.facts.Backup, w.backupOptions()...)
			if err != nil || m.Sealed != nil && len(m.Entries) == 0 { // a sealed backup that was not opened: the content is unknown
				return false, err
			}
			had, err = w.find(ctx, paths(m))
			return err == nil && differs(m, had) == "", err
		},
		Before: w.mayRestore,
		Do: func(ctx context.Context) error {
			m, err := backup.Restore(ctx, w.site.Backups, w.facts.Backup, func(ctx context.Context, tar io.Reader, m backup.Manifest) error {
				if err := cmp.Or(lifecycle.CheckLease(ctx), w.inTheWay(m, had)); err != nil {
					return err
				}
				lifecycle.Notify(ctx, "the files of "+w.facts.Node.Name, effects(m, had))
				return w.unpack(ctx, tar, m)
			}, w.backupOptions()...)
			if err != nil {
				return err
			}
			now, err := w.find(ctx, paths(m))
			if err != nil {
				return err
			}
			if path := differs(m, now); path != "" {
				return lifecycle.Errorf(lifecycle.Internal, "ncn.Restore", w.facts.Node.Name,
					"after the restore, %s differs from the backup; check the node's file system", path)
			}
			return nil
		},
	}
}

// mayRestore refuses another machine than the plan's, and a node on which Ceph runs.
func (w *work) mayRestore(ctx context.Context) error {
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	if err != nil {
		return explainExec(err, w.facts.Node.Name)
	}
	if err := checkIdentity(&w.facts, id); err != nil || id.Ceph == "" {
		return err
	}
	return lifecycle.Errorf(lifecycle.Precondition, "ncn.Restore", w.facts.Node.Name,
		"Ceph runs on the node, and its monitor could not start again after its files were replaced; stop Ceph there first (systemctl stop ceph.target)")
}

// found is the output of sums.sh for a path.
type found struct {
	what string // mode and owner
	sum  string // of the content, or of the target of a symbolic link
}

func (f found) isDir() bool { return strings.HasPrefix(f.what, "4") } // the type is the first digit of the mode: inode(7)

// paths returns the paths of all entries of a manifest.
func paths(m backup.Manifest) []string {
	var all []string
	for _, e := range m.Entries {
		all = append(all, e.Path)
	}
	return all
}

// find reads the state of these paths on the node. Missing paths are left out.
func (w *work) find(ctx context.Context, paths []string) (map[string]found, error) {
	var out bytes.Buffer // the output can exceed the limit of Result
	cmd := command("ncn.sums", counted(paths)...)
	cmd.Stdout = &out
	if _, err := w.site.Exec.Run(ctx, w.facts.Node, cmd); err != nil {
		return nil, explainExec(err, w.facts.Node.Name)
	}
	all := map[string]found{}
	for line := range strings.Lines(out.String()) {
		what, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		sum, path, _ := strings.Cut(rest, " ")
		if what != "absent" {
			all[path] = found{what, sum}
		}
	}
	return all, nil
}

// differs returns the first path that differs from the manifest, or "".
func differs(m backup.Manifest, now map[string]found) string {
	should := map[string]found{}
	for _, e := range m.Entries {
		what := func(kind uint32) string { return fmt.Sprintf("%x:%d:%d", kind|uint32(e.Mode), e.UID, e.GID) }
		switch e.Type { // it is the first digit of the mode: inode(7)
		case backup.File:
			should[e.Path] = found{what(0x8000), e.SHA256}
		case backup.Dir:
			should[e.Path] = found{what(0x4000), "-"}
		case backup.Symlink:
			should[e.Path] = found{what(0xa000), fmt.Sprintf("%x", sha256.Sum256([]byte(e.Link)))}
		case backup.Link:
			should[e.Path] = should[e.Link]
		}
		if now[e.Path] != should[e.Path] {
			return e.Path
		}
	}
	return ""
}

// inTheWay refuses a directory on the node where the backup has a file or a link. Its content would be lost.
func (w *work) inTheWay(m backup.Manifest, had map[string]found) error {
	for _, e := range m.Entries {
		if e.Type != backup.Dir && had[e.Path].isDir() {
			return lifecycle.Errorf(lifecycle.Precondition, "ncn.Restore", w.facts.Node.Name,
				"nothing was changed: /%s is a directory, but the backup has a %s there; move the directory away, and restore again", e.Path, e.Type)
		}
	}
	return nil
}

// effects describes how many files a restore adds and replaces.
func effects(m backup.Manifest, had map[string]found) string {
	sums := map[string]string{}
	for path, f := range had {
		sums[path] = f.sum
	}
	n := map[backup.Effect]int{}
	for _, c := range backup.Changes(m, sums) {
		n[c.Effect]++
	}
	return fmt.Sprintf("added: %d, replaced: %d, the same: %d", n[backup.Added], n[backup.Replaced], n[backup.Same])
}
