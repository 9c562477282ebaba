package sitefile_test

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// patchWebServer loads a version of examples/patch-run/site.yaml, and runs the actions on a web
// server that has an update. It returns the commands of all actions, in order.
func patchWebServer(t *testing.T, path string, actions ...ncn.Use) (commands []string) {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	require.NoError(t, err)
	names := strings.NewReplacer(
		"~/.ssh/", "", "db1", "host1", "db2", "host2", "web1", "host3", "web2", "host4", "web3", "host5")

	dir := t.TempDir()
	for name, content := range map[string][]byte{
		"site.yaml":   []byte(names.Replace(string(text))),
		"id_ed25519":  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
		"known_hosts": nil,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}

	synctest.Test(t, func(t *testing.T) {
		file, err := sitefile.Load(filepath.Join(dir, "site.yaml"))
		require.NoError(t, err)
		defer func() { _ = file.Close() }()

		cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 5, NoBMC: true})
		cluster.Machine("host3").SetUpdates(fakes.Updates{Pending: []string{"openssl"}})
		site, fake := file.NCN, cluster.Site()
		site.Exec, site.Journal, site.LockFile = fake.Exec, fake.Journal, fake.LockFile
		record := func(name string) {
			if action, ok := strings.CutPrefix(name, "action."); ok {
				commands = append(commands, action)
			}
		}
		site.ControllerExec = func(_ context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
			record(cmd.Name)
			return lifecycle.Result{}, nil
		}
		cluster.OnCall(nil, func(call fakes.Call) error {
			record(call.Name)
			return nil
		})
		for _, own := range []string{"action.download", "action.patch"} {
			cluster.HandleCommand(own, func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
				return nil
			})
		}

		spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"host3"}, Actions: actions}
		require.NoError(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec))
	})
	return commands
}

func TestDownloadPrecedesLeavingTheLoadBalancer(t *testing.T) {
	commands := patchWebServer(t, "../examples/patch-run/site.yaml", ncn.Use{Name: ncn.Patch})

	commands = slices.DeleteFunc(commands, func(name string) bool { return strings.HasPrefix(name, "silence") })
	require.Equal(t, []string{"patch.list", "patch.download", "lb-leave", "patch.install", "lb-join"}, commands)
}

// Sites have copied the example from releases that had no built-in action.
func TestSiteFileWithItsOwnPatchAndDownload(t *testing.T) {
	commands := patchWebServer(t, "testdata/own-patch.yaml", ncn.Use{Name: "download"}, ncn.Use{Name: "patch"})

	require.Equal(t, []string{"silence", "lb-leave", "download", "patch", "lb-join", "silence.ended"}, commands)
}
