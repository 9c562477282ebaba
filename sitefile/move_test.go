package sitefile_test

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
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

func TestMoveLeavesOneCopyInUse(t *testing.T) {
	here, there := t.TempDir(), filepath.Join(t.TempDir(), "new place")
	write := func(dir, name, text string) { writeFile(t, filepath.Join(dir, name), text) }
	write(here, "site.yaml",
		"{cluster: c, inventory: kubernetes, kubeconfig: k, journal: j, backups: b, ssh: {key: id, knownHosts: kh}}")
	write(here, "kh", "old keys")
	write(here, "b/n1/files.tar", "precious")
	load := func(dir string) *sitefile.Site {
		s, err := sitefile.Load(filepath.Join(dir, sitefile.MovedSiteFile))
		require.NoError(t, err)
		s.NCN.Inventory = fakes.NewCluster(t, fakes.Layout{Masters: 3}).Site().Inventory
		return s
	}
	move := func(from, to string, shell localShell) error {
		s := load(from)
		s.NCN.Exec = shell
		s.NCN.Kube = nil
		return s.MoveStateToNode(t.Context(), "ncn-m002", to)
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
	write(there, "known_hosts", "new keys")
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
	const text = `{cluster: c, inventory: kubernetes, kubeconfig: k, ssh: {key: id, knownHosts: kh},
  journalEtcd: {endpoints: ["http://127.0.0.1:1"]}}`
	s, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), text)
	require.NoError(t, err)
	s.NCN.Inventory = fakes.NewCluster(t, fakes.Layout{Masters: 3}).Site().Inventory

	require.ErrorIs(t, s.MoveStateToNode(t.Context(), "ncn-m002", "/var/lib/ncnctl"), lifecycle.Invalid)
}
