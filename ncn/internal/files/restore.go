package files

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
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// RestoreSteps put the files back, and activate the restored link of ncn-m001 to the site's network.
func (f Backup) RestoreSteps() []lifecycle.Step {
	steps := []lifecycle.Step{f.restoreStep()}
	if f.Machine.Node.Name == M001 {
		steps = append(steps, lifecycle.Step{
			ID: "site-network", Effect: lifecycle.Idempotent, Summary: "configure lan0 of " + M001 + " anew (wicked ifreload)",
			Help: "Run wicked ifreload lan0 on the node.",
			Do: func(ctx context.Context) error {
				return f.Machine.Change(ctx, "ncn.reload-network", "lan0")
			},
		})
	}
	return steps
}

func (f Backup) restoreStep() lifecycle.Step {
	var had map[string]found // before the restore
	return lifecycle.Step{
		ID: "restore", Effect: lifecycle.Idempotent, Timeout: step.BackupTimeout,
		Summary: "put the files of " + f.Prefix + " back",
		Help:    "Check the backup and the node's file systems, then run the operation restore.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && f.IsNew {
				return false, lifecycle.NotYet
			}
			m, err := backup.Verify(ctx, f.Store, f.Prefix, f.Options...)
			if err != nil || m.Sealed != nil && len(m.Entries) == 0 { // a sealed backup that was not opened: the content is unknown
				return false, err
			}
			had, err = f.find(ctx, paths(m))
			return err == nil && differs(m, had) == "", err
		},
		Before: f.mayRestore,
		Do: func(ctx context.Context) error {
			m, err := backup.Restore(ctx, f.Store, f.Prefix, func(ctx context.Context, tar io.Reader, m backup.Manifest) error {
				if err := cmp.Or(lifecycle.CheckLease(ctx), f.inTheWay(m, had)); err != nil {
					return err
				}
				lifecycle.Notify(ctx, "the files of "+f.Machine.Node.Name, effects(m, had))
				return f.unpack(ctx, tar, m)
			}, f.Options...)
			if err != nil {
				return err
			}
			now, err := f.find(ctx, paths(m))
			if err != nil {
				return err
			}
			if path := differs(m, now); path != "" {
				return lifecycle.Internal.Errorf(
					"after the restore, %s differs from the backup; check the node's file system", path)
			}
			return nil
		},
	}
}

// mayRestore refuses another machine than the plan's, and a node on which Ceph runs.
func (f Backup) mayRestore(ctx context.Context) error {
	if id, err := f.Machine.Identify(ctx); err != nil || id.Ceph == "" {
		return err
	}
	return lifecycle.Precondition.Errorf("Ceph runs on the node, and its monitor could not start again after its files " +
		"were replaced; stop Ceph there first (systemctl stop ceph.target)")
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
func (f Backup) find(ctx context.Context, paths []string) (map[string]found, error) {
	var out bytes.Buffer // the output can exceed the limit of Result
	cmd := machine.Command("ncn.sums", machine.Counted(paths)...)
	cmd.Stdout = &out
	if _, err := f.Machine.Run(ctx, cmd); err != nil {
		return nil, err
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
func (f Backup) inTheWay(m backup.Manifest, had map[string]found) error {
	for _, e := range m.Entries {
		if e.Type != backup.Dir && had[e.Path].isDir() {
			return lifecycle.Precondition.Errorf(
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

func restoreCommand(args []string, tar io.Reader) lifecycle.Command {
	cmd := machine.Command("ncn.restore", args...)
	cmd.Stdin = tar
	return cmd
}
