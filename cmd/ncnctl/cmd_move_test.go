package main

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/netboot"
	"github.com/ncnkit/lifecycle/sitefile"
)

// localShell runs commands with the real sh, tar and sha256sum of this machine.
type localShell struct {
	edit         func(archive []byte) []byte
	loseResponse bool
}

func (l localShell) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "site.move" {
		return fakes.New(fakes.Layout{Masters: 3}).Exec().Run(ctx, node, c)
	}

	archive, _ := io.ReadAll(c.Stdin)
	if l.edit != nil {
		archive = l.edit(archive)
	}

	cmd := exec.CommandContext(ctx, "sh", "-c", c.Script)
	cmd.Stdin = io.MultiReader(strings.NewReader(strings.Join(c.Args, "\n")+"\n"), bytes.NewReader(archive))
	out, err := cmd.CombinedOutput()
	switch {
	case err != nil:
		exit := &lifecycle.ExitError{Status: cmd.ProcessState.ExitCode(), Stderr: string(out)}
		return lifecycle.Result{}, lifecycle.Internal.Errorf("%w", exit)
	case l.loseResponse:
		return lifecycle.Result{}, lifecycle.Unknown.Errorf("the connection ended")
	}
	return lifecycle.Result{}, nil
}

func (localShell) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (localShell) JumpHostBootIDs(context.Context) []string                    { return nil }

// writeFileIn writes a private file beneath dir, and creates its directory.
func writeFileIn(t *testing.T, dir, name, text string) {
	path := filepath.Join(dir, name)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

// loadSiteIn loads the site.yaml in dir.
func loadSiteIn(t *testing.T, dir string) *sitefile.Site {
	s, err := sitefile.Load(filepath.Join(dir, "site.yaml"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// init records ~/.ssh/config even if it is missing, but ssh would reject a missing copy.
func TestMovedSiteDoesNotNameAMissingSSHConfig(t *testing.T) {
	here, there := t.TempDir(), filepath.Join(t.TempDir(), "moved")
	writeFileIn(
		t,
		here,
		"site.yaml",
		"{cluster: c, inventory: kubernetes, kubeconfig: k, journal: j, ssh: {config: missing, key: id, knownHosts: kh}}",
	)
	s := loadSiteIn(t, here)
	s.NCN.Inventory = fakes.NewCluster(t, fakes.Layout{Masters: 3}).Site().Inventory
	s.NCN.Exec, s.NCN.Kube = localShell{}, nil

	require.NoError(t, moveStateToNode(t.Context(), s, "ncn-m002", there))

	require.Empty(t, loadSiteIn(t, there).File.SSH.Config)
}

func TestMoveLeavesOneCopyInUse(t *testing.T) {
	here, there := t.TempDir(), filepath.Join(t.TempDir(), "new place")
	writeFileIn(t, here, "site.yaml",
		"{cluster: c, inventory: kubernetes, kubeconfig: k, journal: j, backups: b, ssh: {key: id, knownHosts: kh}}")
	writeFileIn(t, here, "kh", "old keys")
	writeFileIn(t, here, "b/n1/files.tar", "precious")
	load := func(dir string) *sitefile.Site {
		s := loadSiteIn(t, dir)
		s.NCN.Inventory = fakes.NewCluster(t, fakes.Layout{Masters: 3}).Site().Inventory
		return s
	}
	move := func(from, to string, shell localShell) error {
		s := load(from)
		s.NCN.Exec = shell
		s.NCN.Kube = nil
		return moveStateToNode(t.Context(), s, "ncn-m002", to)
	}

	// If the archive is truncated or corrupted in transit, the original stays in use.
	damages := []func([]byte) []byte{
		func(b []byte) []byte { return b[:1024] },
		func(b []byte) []byte { return bytes.Replace(b, []byte("precious"), []byte("previous"), 1) },
	}
	for _, edit := range damages {
		require.Error(t, move(here, there, localShell{edit: edit}))
		require.NoDirExists(t, there)
		require.NoError(t, load(here).Journal.(*journal.Dir).CheckNotMoved())
	}
	require.Error(t, move(here, t.TempDir(), localShell{}), "the directory exists")

	// If the response is lost, the original is retired. A retry must not overwrite the copy.
	require.ErrorIs(t, move(here, there, localShell{loseResponse: true}), lifecycle.Unknown)
	require.ErrorAs(t, load(here).Journal.(*journal.Dir).CheckNotMoved(), new(*journal.MovedError))
	writeFileIn(t, there, "known_hosts", "new keys")
	require.NoError(t, move(here, there, localShell{}))
	moved := load(there)
	require.NoError(t, moved.Journal.(*journal.Dir).CheckNotMoved())
	wantFiles := map[string]string{
		moved.File.SSH.KnownHosts: "new keys", moved.File.Backups + "/n1/files.tar": "precious",
	}
	for name, want := range wantFiles {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, want, string(text))
	}

	third := filepath.Join(t.TempDir(), "third")
	require.NoError(t, move(there, third, localShell{}))
	require.NoError(t, move(third, there, localShell{}), "a controller can come back")
	require.NoError(t, load(there).Journal.(*journal.Dir).CheckNotMoved())
}

func TestJournalInEtcdIsNotMoved(t *testing.T) {
	dir := t.TempDir()
	writeFileIn(t, dir, "site.yaml", `{cluster: c, inventory: kubernetes, kubeconfig: k, ssh: {key: id, knownHosts: kh},
  journalEtcd: {endpoints: ["http://127.0.0.1:1"]}}`)
	s := loadSiteIn(t, dir)
	s.NCN.Inventory = fakes.NewCluster(t, fakes.Layout{Masters: 3}).Site().Inventory

	require.ErrorIs(t, moveStateToNode(t.Context(), s, "ncn-m002", "/var/lib/ncnctl"), lifecycle.Invalid)
}

func TestMoveTakesTheBootDir(t *testing.T) {
	here, there := t.TempDir(), filepath.Join(t.TempDir(), "there")
	templates, err := netboot.Templates("fai")
	require.NoError(t, err)
	require.NoError(t, os.CopyFS(filepath.Join(here, "boot"), templates))
	for _, ending := range []string{"linux", "initrd", "squashfs", "base.tar.zst"} {
		writeFileIn(t, here, "boot/kickstarts/debian-12."+ending, "content")
	}
	writeFileIn(t, here, "site.yaml", `{cluster: c, inventory: file, kubeconfig: k, journal: j, backups: b,
  ssh: {key: id, knownHosts: kh}, nodes: {ncn-m002: {role: master}}, bmcs: {networkFirst: true},
  installer: {join: kubeadm, netboot: {url: "http://10.77.0.1:8080", root: boot, image: debian/12, ownLogin: true}}}`)
	s := loadSiteIn(t, here)
	s.NCN.Exec = localShell{}
	s.NCN.Kube = fakes.NewCluster(t, fakes.Layout{Masters: 3}).Kube()

	require.NoError(t, moveStateToNode(t.Context(), s, "ncn-m002", there))

	require.Equal(t, filepath.Join(here, "boot"), s.File.Installer.Netboot.Root)
	require.NoError(t, os.RemoveAll(filepath.Join(here, "boot")))
	findings, err := loadSiteIn(t, there).LintNetboot(t.Context())
	require.NoError(t, err)
	require.Empty(t, findings)
}

func TestLockFileSurvivesPruningAndAMove(t *testing.T) {
	ctx := t.Context()
	l := startLab(t, lab.Config{Standalone: 2})
	s := loadSite(t, l)
	require.NoError(t, ncn.Reboot(ctx, s.NCN.Host("host1")))
	require.NoError(t, ncn.PowerOff(ctx, s.NCN.Host("host1")))

	pruned, err := journal.Prune(ctx, s.Journal, time.Now().Add(time.Hour))
	require.NoError(t, err)
	require.NoError(t, moveStateToNode(ctx, s, "host2", "/var/lib/ncnctl"))

	require.NotEmpty(t, pruned)
	_, err = s.Jobs().List(ctx, job.Filter{})
	require.NoError(t, err)
	moved, err := l.Cluster().Machine("host2").ReadFile("/var/lib/ncnctl/journal/maintenance-locks.json")
	require.NoError(t, err)
	require.Contains(t, string(moved), "host1")
}
