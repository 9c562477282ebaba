package ncn

import (
	"context"
	"errors"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// Backup copies a node's irreplaceable files into the site's store, and verifies the archive by reading it back. The files depend
// on the role; [Paths] adds others:
//
//   - master: what the SAT command keeps in root/.config/sat (sat.toml, tokens, the keys to S3) and its log,
//     var/log/cray/sat/sat.log; the keys of Kubernetes secrets in etc/cray/kubernetes/encryption.
//     A node that has none of it has an empty backup. Of ncn-m001 also
//     etc/sysconfig/network/ifcfg-lan0, its way out of the cluster, which must be there;
//   - worker: root/.ssh, which must be there;
//   - storage: etc/ceph and var/lib/ceph, which must be there. Symbolic links from them may lead to /dev.
//
// Missing files are listed in the manifest; only the required ones are an error. [Site.BackupOptions] changes which archives are
// accepted. Extended attributes, ACLs and sockets are not saved.
//
// Errors: Invalid, NotFound (unknown node), Precondition (another machine answers; a required file is missing; the archive could
// not be restored, or was damaged in the store), Denied, Unavailable.
func Backup(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Backup", OpBackup, opts)
}

// contents lists the files of a node to back up.
type contents struct {
	paths   []string        // relative to /
	options []backup.Option // limits and required paths of the archive
}

// m001 is the only node with a link to the site's network, and has the scripts and credentials of the installation. Another master
// may be the first master of the cluster.
const m001 = "ncn-m001"

// contentsOf returns the files to back up for a node's role, as in the lifecycle API and CSM's own scripts.
func contentsOf(node lifecycle.Node) contents {
	switch node.Role {
	case lifecycle.Master:
		c := contents{
			paths: []string{
				"root/.config/sat/sat.toml", "root/.config/sat/tokens", "root/.config/sat/s3_access_key",
				"root/.config/sat/s3_secret_key", "var/log/cray/sat/sat.log", encryptionKeys,
			},
			options: []backup.Option{backup.AllowEmpty(), backup.LinksTo("/" + encryptionKeys)},
		}
		if node.Name == m001 {
			const lan = "etc/sysconfig/network/ifcfg-lan0"
			c.paths = append(c.paths, lan)
			c.options = append(c.options, backup.Require(lan))
		}
		return c
	case lifecycle.Worker:
		return contents{[]string{"root/.ssh"}, []backup.Option{backup.Require("root/.ssh")}}
	case lifecycle.Storage:
		return contents{
			[]string{"etc/ceph", "var/lib/ceph"},
			[]backup.Option{backup.Require("etc/ceph", "var/lib/ceph"), backup.LinksTo("/dev", "/etc/ceph", "/var/lib/ceph")},
		}
	}
	// Unknown role: accept the archives of all roles.
	return contents{options: append(contentsOf(lifecycle.Node{Role: lifecycle.Storage}).options, backup.LinksTo("/"+encryptionKeys))}
}

// BackupOptionsOf returns the options with which this package makes, verifies and restores the backups of a node: those of its
// role, and [Site.BackupOptions]. Use them for [backup.Verify], [backup.Extract] and [backup.Retain] too. If the inventory no
// longer has the node, set the known fields: without a role, archives of every role are accepted.
func (s *Site) BackupOptionsOf(node lifecycle.Node) []backup.Option {
	return slices.Concat(contentsOf(node).options, s.BackupOptions)
}

func (w *work) backupOptions() []backup.Option { return w.site.BackupOptionsOf(w.facts.Node) }

// paths returns the paths to back up, those of the role and the caller's, relative to /.
func (w *work) paths() []string {
	paths := contentsOf(w.facts.Node).paths
	for _, p := range w.args.Paths {
		if p = path.Join(".", strings.TrimLeft(p, "/")); !slices.Contains(paths, p) {
			paths = append(paths, p)
		}
	}
	slices.Sort(paths) // a directory comes before what is beneath it
	return paths
}

func (w *work) identifyStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "identify", Effect: lifecycle.Read,
		Summary: "check that the machine that answers is " + w.facts.Node.XName + ", as it was when the plan was made",
		Do: func(ctx context.Context) error {
			if err := w.asPlanned(ctx); err != nil || !w.needs.has(disks) {
				return err
			}
			_, err := w.sameDisks(ctx)
			return err
		},
	}
}

// asPlanned is identify for steps before the plan's own reboot: the node must not have rebooted since planning.
func (w *work) asPlanned(ctx context.Context) error {
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	if err != nil {
		return explainExec(err, w.facts.Node.Name)
	}
	if err := checkIdentity(&w.facts, id); err != nil {
		return err
	}
	if id.Boot != w.facts.Boot {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.identify", w.facts.Node.Name, "the node was rebooted since the plan was made; make a new plan")
	}
	return nil
}

// identify refuses if another machine than the plan's answers.
func (w *work) identify(ctx context.Context) error {
	id, err := w.site.inspect(ctx, w.facts.Node, nil)
	if err != nil {
		return explainExec(err, w.facts.Node.Name)
	}
	return checkIdentity(&w.facts, id)
}

func (w *work) backupStep() lifecycle.Step {
	summary := "copy " + strings.Join(w.paths(), ", ") + " to " + w.facts.Backup + ", and read it back"
	lost := "run " + w.facts.LostBy + " erased " + w.facts.Node.Name + " and did not restore its files"
	switch {
	case w.facts.LostBy != "" && w.needs.has(disks):
		return lifecycle.Step{
			ID: "backup", Effect: lifecycle.Read, Timeout: backupTimeout,
			Summary: "keep " + w.facts.Backup + ", and make no new backup: " + lost,
			Do: func(ctx context.Context) error {
				_, err := backup.Verify(ctx, w.site.Backups, w.facts.Backup, w.backupOptions()...)
				return err
			},
		}
	case w.facts.LostBy != "":
		summary += "; a restore uses it only by name: " + lost
	}
	return lifecycle.Step{
		ID: "backup", Effect: lifecycle.Idempotent, Timeout: backupTimeout,
		Summary: summary,
		Done: func(ctx context.Context) (bool, error) {
			_, err := backup.Verify(ctx, w.site.Backups, w.facts.Backup, w.backupOptions()...)
			if errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Precondition) {
				return false, nil
			}
			return err == nil, err
		},
		Before: w.asPlanned,
		Do: func(ctx context.Context) error {
			info := backup.Info{Host: w.facts.Node.Name, XName: w.facts.Node.XName, Run: w.facts.Plan, Created: w.facts.Planned}
			_, err := backup.Create(ctx, w.site.Backups, w.facts.Backup, info, func(ctx context.Context, tar io.Writer) ([]string, error) {
				out, err := w.site.Exec.Run(ctx, w.facts.Node, backupCommand(w.paths(), tar))
				if err != nil && changing.Match(out.Stderr) {
					err = lifecycle.Errorf(lifecycle.Precondition, "ncn.Backup", w.facts.Node.Name,
						"files changed while they were read; stop what writes them first (on a storage node: systemctl stop ceph.target): %w", err)
				}
				return absent(out.Stderr), explainExec(err, w.facts.Node.Name)
			}, w.backupOptions()...)
			if err != nil {
				return err
			}
			if _, err = backup.Verify(ctx, w.site.Backups, w.facts.Backup, w.backupOptions()...); err != nil {
				return err
			}
			return w.site.removeOldBackups(ctx, w.facts.Node, w.facts.Backup, w.facts.LostBy)
		},
	}
}

// changing matches GNU tar's messages about files that were changed, truncated or removed while tar read them.
var changing = regexp.MustCompile(`: (file changed as|File removed before) we read it|: File shrank by `)

// absent returns the paths that backup.sh did not find.
func absent(stderr []byte) []string {
	var paths []string
	for line := range strings.Lines(string(stderr)) {
		if p, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "absent "); ok {
			paths = append(paths, p)
		}
	}
	return paths
}
