package lab_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

var hostOfURL = regexp.MustCompile(`https?://([^/\s"]+)`)

// requireLoopback also requires a port, because a default port belongs to the user's own services.
func requireLoopback(t *testing.T, address string) {
	t.Helper()
	parsed, err := netip.ParseAddrPort(address)
	require.NoError(t, err, address)
	require.Equal(t, "127.0.0.1", parsed.Addr().String()) // macOS has no other loopback address
	require.Greater(t, int(parsed.Port()), 1023)
}

func requireLoopbackURLs(t *testing.T, text string) {
	t.Helper()
	matches := hostOfURL.FindAllStringSubmatch(text, -1)
	require.NotEmpty(t, matches)
	for _, match := range matches {
		requireLoopback(t, match[1])
	}
}

func requireNodesAdvertiseTheirSSHServers(t *testing.T, s *sitefile.Site) {
	t.Helper()
	nodes, err := kube.Inventory{API: s.NCN.Kube}.Nodes(t.Context())
	require.NoError(t, err)
	require.NotEmpty(t, nodes)
	for _, n := range nodes {
		requireLoopback(t, n.Addr)
		require.Equal(t, s.File.Nodes[n.Name].Addr, n.Addr)
	}
}

func TestLabHandsOutOnlyLoopbackAddresses(t *testing.T) {
	shared := os.Getenv("LIFECYCLE_SHARED")
	tests := map[string]lab.Config{
		"default": {},
		"secured": {Secured: true, Redfish: true},
		"dumps": {
			SLS: filepath.Join(shared, "data", "sls-management-ncns.json"),
			BSS: filepath.Join(shared, "data", "bss-bootparameters.json"),
		},
	}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			if cfg.SLS != "" && shared == "" {
				t.Skip("LIFECYCLE_SHARED is not set: set it to the directory with a real site's dumps in data/")
			}

			cfg.Dir = t.TempDir()
			_, s := startLab(t, cfg)

			for _, file := range []string{"site.yaml", "server.yaml", "kubeconfig"} {
				text, err := os.ReadFile(filepath.Join(cfg.Dir, file))
				require.NoError(t, err)
				requireLoopbackURLs(t, string(text))
			}
			if s.File.Slurm != "" {
				requireLoopback(t, s.File.Nodes[s.File.Slurm].Addr)
			}
			requireNodesAdvertiseTheirSSHServers(t, s)

			nodes, err := s.NCN.Inventory.Nodes(t.Context())
			require.NoError(t, err)
			for _, n := range nodes {
				requireLoopback(t, n.Addr)
				requireLoopback(t, n.BMC)
			}

			members, err := s.NCN.Etcd.Members(t.Context())
			require.NoError(t, err)
			require.NotEmpty(t, members)
			for _, m := range members {
				requireLoopbackURLs(t, m.Client)
			}
		})
	}
}

func TestRewrittenSiteFileNamesNoHostOfTheRealSite(t *testing.T) {
	l, _ := startLab(t, lab.Config{Masters: 1, Workers: 1, Secured: true})
	original := strings.Join([]string{
		"gateway: https://api.invalid", `etcd: ["https://etcd.invalid:2379"]`,
		`s3: {endpoint: "http://s3.invalid", sts: "https://sts.invalid"}`,
		"kubeconfig: ~/kube.invalid", "kubeContext: real.invalid", "kubeIdentity: https://real.invalid",
		"inCluster: true",
		"journal: ~/journal", "backups: ../../backups",
		`vault: {url: "http://vault.invalid"}`, "slurm: slurm.invalid", "nodes: {ncn-w001: {bmc: bmc.invalid}}",
		"ssh: {proxyJump: jump.invalid, config: config.invalid}",
	}, "\n")
	text, err := l.RewriteSiteFile([]byte(original))

	require.NoError(t, err)
	require.NotContains(t, string(text), ".invalid")
	requireLoopbackURLs(t, string(text))

	var f sitefile.File
	require.NoError(t, yaml.Unmarshal(text, &f))
	require.False(t, f.InCluster)
	for _, path := range []string{f.Kubeconfig, f.Journal, f.Backups} {
		require.True(t, strings.HasPrefix(path, filepath.Dir(l.SiteFile())), path)
	}

	_, err = l.RewriteSiteFile([]byte(original + "\njournalEtcd: {}"))
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestKubernetesInventoryRebootsTheLabsNode(t *testing.T) {
	l, s := startLab(t, lab.Config{Masters: 1, Workers: 2, Speed: 1000})
	requireNodesAdvertiseTheirSSHServers(t, s) // before any node is dialed
	rig.HideCSM(l.Cluster())

	f := s.File
	text, err := yaml.Marshal(sitefile.File{
		Cluster:    f.Cluster,
		Inventory:  sitefile.FromKubernetes,
		Kubeconfig: f.Kubeconfig,
		SSH:        f.SSH,
		Journal:    f.Journal,
		Poll:       f.Poll,
		Settle:     f.Settle,
	})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), text, 0o600))
	plain, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	defer plain.Close()

	bootIDs := map[string]string{}
	for _, m := range l.Cluster().Machines() {
		bootIDs[m.Name()] = m.BootID()
	}

	require.NoError(t, ncn.Reboot(t.Context(), plain.NCN.Host("ncn-w002")))

	var rebooted []string
	for _, m := range l.Cluster().Machines() {
		if m.BootID() != bootIDs[m.Name()] {
			rebooted = append(rebooted, m.Name())
		}
	}
	require.Equal(t, []string{"ncn-w002"}, rebooted)
	require.Empty(t, l.Violations())
}
