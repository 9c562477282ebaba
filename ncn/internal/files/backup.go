// Package files backs up the irreplaceable files of a node, and restores them (I4, I18).
package files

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
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Backup is one backup of a node, which exists or is to be made.
type Backup struct {
	Machine machine.Machine
	Store   backup.Store
	Options []backup.Option
	Prefix  string      // in the store
	Info    backup.Info // of a new backup
	Paths   []string    // besides those of the node's role
	// LostBy is the earlier run that erased the node and did not restore its files, or "".
	LostBy string
	// IsNew tells a dry run that the backup does not exist before the plan has made it.
	IsNew bool
	// Prune removes older backups, once the new one is verified.
	Prune func(context.Context) error
}

// contents lists the files of a node to back up.
type contents struct {
	paths   []string        // relative to /
	options []backup.Option // limits and required paths of the archive
}

// M001 is the only node with a link to the site's network, and has the scripts and credentials of the installation. Another master
// may be the first master of the cluster.
const M001 = "ncn-m001"

// EncryptionKeys is the directory with the keys of Kubernetes secrets, from CSM 1.3 on. Its
// current.yaml is a relative link while encryption is on, and otherwise an absolute one.
const EncryptionKeys = "etc/cray/kubernetes/encryption"

// contentsOf returns the files to back up for a node's role, as in the lifecycle API and CSM's own scripts.
func contentsOf(node lifecycle.Node) contents {
	switch node.Role {
	case lifecycle.Master:
		c := contents{
			paths: []string{
				"root/.config/sat/sat.toml", "root/.config/sat/tokens", "root/.config/sat/s3_access_key",
				"root/.config/sat/s3_secret_key", "var/log/cray/sat/sat.log", EncryptionKeys, "root/docs-csm-latest.noarch.rpm",
			},
			options: []backup.Option{backup.AllowEmpty(), backup.LinksTo("/" + EncryptionKeys)},
		}
		if node.Name == M001 {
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
	return contents{options: append(contentsOf(lifecycle.Node{Role: lifecycle.Storage}).options, backup.LinksTo("/"+EncryptionKeys))}
}

// OptionsOf returns the limits and required paths of the archives of a node's role.
func OptionsOf(node lifecycle.Node) []backup.Option { return contentsOf(node).options }

// paths returns the paths to back up, those of the role and the caller's, relative to /.
func (f Backup) paths() []string {
	paths := contentsOf(f.Machine.Node).paths
	for _, p := range f.Paths {
		if p = path.Join(".", strings.TrimLeft(p, "/")); !slices.Contains(paths, p) {
			paths = append(paths, p)
		}
	}
	slices.Sort(paths) // a directory comes before what is beneath it
	return paths
}

// Verify reads the backup back.
func (f Backup) Verify(ctx context.Context) error {
	_, err := backup.Verify(ctx, f.Store, f.Prefix, f.Options...)
	return err
}

// IsComplete reports whether the backup exists, and can be read.
func (f Backup) IsComplete(ctx context.Context) (bool, error) {
	err := f.Verify(ctx)
	if errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Precondition) {
		return false, nil
	}
	return err == nil, err
}

func (f Backup) describeLoss() string {
	return "run " + f.LostBy + " erased " + f.Machine.Node.Name + " and did not restore its files"
}

// SaveStep is BackupStep before an erasing. If the node has lost its files, the step verifies the
// older backup instead, because a new one would lack them.
func (f Backup) SaveStep() lifecycle.Step {
	if f.LostBy == "" {
		return f.BackupStep()
	}
	return lifecycle.Step{
		ID: "backup", Effect: lifecycle.Read, Timeout: step.BackupTimeout,
		Summary: "keep " + f.Prefix + ", and make no new backup: " + f.describeLoss(),
		Help:    "Check the backup store. If the backup is lost, restore another one first (operation restore).",
		Do:      f.Verify,
	}
}

// BackupStep makes the backup, and reads it back.
func (f Backup) BackupStep() lifecycle.Step {
	summary := "copy " + strings.Join(f.paths(), ", ") + " to " + f.Prefix + ", and read it back"
	if f.LostBy != "" {
		summary += "; a restore uses it only by name: " + f.describeLoss()
	}
	return lifecycle.Step{
		ID: "backup", Effect: lifecycle.Idempotent, Timeout: step.BackupTimeout, Summary: summary,
		Help: "Check the backup store. No disk is erased before this step has succeeded.",
		Done: f.IsComplete, Before: f.Machine.CheckSameBoot,
		Do: func(ctx context.Context) error {
			if _, err := backup.Create(ctx, f.Store, f.Prefix, f.Info, f.readFiles, f.Options...); err != nil {
				return err
			}
			if err := f.Verify(ctx); err != nil {
				return err
			}
			return f.Prune(ctx)
		},
	}
}

// readFiles writes a tar archive of the node's files, and returns the paths that the node lacks.
func (f Backup) readFiles(ctx context.Context, tar io.Writer) ([]string, error) {
	out, err := f.Machine.Run(ctx, backupCommand(f.paths(), tar))
	if err != nil && changing.Match(out.Stderr) {
		err = lifecycle.Precondition.Errorf("files changed while they were read; "+
			"stop what writes them first (on a storage node: systemctl stop ceph.target): %w", err)
	}
	return absent(out.Stderr), err
}

func backupCommand(paths []string, tar io.Writer) lifecycle.Command {
	cmd := machine.Command("ncn.backup", machine.Counted(paths)...)
	cmd.Stdout = tar
	return cmd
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
