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

// runOnExampleSite loads a version of examples/patch-run/site.yaml, and connects it to a fake
// cluster. The databases are host1 and host2, and the web servers host3 to host5.
func runOnExampleSite(t *testing.T, path string, test func(*testing.T, *fakes.Cluster, *ncn.Site)) {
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
		site, fake := file.NCN, cluster.Site()
		site.Exec, site.Journal, site.LockFile = fake.Exec, fake.Journal, fake.LockFile
		site.ControllerExec = fake.ControllerExec
		test(t, cluster, site)
	})
}

// patchWebServer runs the actions on a web server that has an update. It returns the commands of
// all actions, in order.
func patchWebServer(t *testing.T, path string, actions ...ncn.Use) (commands []string) {
	runOnExampleSite(t, path, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		cluster.Machine("host3").SetUpdates(fakes.Updates{Pending: []string{"openssl"}})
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

// addExampleBalancer handles the example's scripts. The web servers are in the pool.
func addExampleBalancer(cluster *fakes.Cluster) *fakes.LoadBalancer {
	lb := cluster.AddLoadBalancer("web", "host3", "host4", "host5")
	cluster.HandleCommand("action.lb-leave", lb.HandleRemove)
	cluster.HandleCommand("action.lb-join", lb.HandleAdd)

	for name, holds := range map[string]func(host string) bool{
		"check.lb-can-leave":   func(host string) bool { return !slices.Equal(lb.Members(), []string{host}) },
		"check.lb-is-idle":     func(host string) bool { return !slices.Contains(lb.Members(), host) },
		"check.lb-is-up":       func(host string) bool { return slices.Contains(lb.Members(), host) },
		"check.no-freeze":      nil,
		"check.no-alerts":      nil,
		"action.silence":       nil,
		"action.silence.ended": nil,
	} {
		cluster.HandleCommand(name, func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			if holds != nil && !holds(m.Name()) {
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})
	}
	return lb
}

func TestExampleDrivesTheLoadBalancerCorrectly(t *testing.T) {
	const example = "../examples/patch-run/site.yaml"
	spec := ncn.Spec{
		Op: ncn.OpMaintain, Hosts: []string{"host1", "host2", "host3", "host4", "host5"},
		Actions: []ncn.Use{{Name: ncn.Patch}}, RebootIf: "reboot-required",
	}

	t.Run("healthy hosts", func(t *testing.T) {
		runOnExampleSite(t, example, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			addExampleBalancer(cluster)
			for _, host := range []string{"host1", "host3"} {
				cluster.Machine(host).SetUpdates(fakes.Updates{Pending: []string{"linux"}, NeedsReboot: true})
			}
			cluster.Machine("host4").SetUpdates(fakes.Updates{Pending: []string{"openssl"}})

			require.NoError(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec))

			cluster.AssertInService(t)
			require.Equal(t, 2, cluster.Machine("host3").BootCount())
			require.Empty(t, cluster.Machine("host4").Updates().Pending)
		})
	})

	t.Run("a web server breaks, and is repaired", func(t *testing.T) {
		runOnExampleSite(t, example, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			lb := addExampleBalancer(cluster)
			web := cluster.Machine("host3")
			web.SetUpdates(fakes.Updates{Pending: []string{"linux"}, NeedsReboot: true})
			web.SetUnit("nginx.service", fakes.Unit{})
			cluster.OnCall(nil, func(call fakes.Call) error {
				if call.Name == "action.patch.install" {
					web.SetUnit("nginx.service", fakes.Unit{Fails: true})
				}
				return nil
			})
			jobs := job.New(site.Journal, ncn.Kind(site))

			require.ErrorContains(t, jobs.Run(t.Context(), spec, job.WithID("patch")), "nginx")
			require.Equal(t, []string{"host4", "host5"}, lb.Members())

			web.SetUnit("nginx.service", fakes.Unit{})
			require.NoError(t, jobs.Run(t.Context(), spec, job.WithID("patch")))
			cluster.AssertInService(t)
		})
	})
}
