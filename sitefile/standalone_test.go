package sitefile_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

const (
	oneHost   = "inventory: file\nnodes: {web1: {role: standalone}}\n"
	inDir     = "journal: journal\n"
	inEtcd    = "journalEtcd: {endpoints: ['http://127.0.0.1:1']}\n"
	withSlurm = "compute: {reboot: scontrol reboot $NODE}\n"
)

// loadKeysIn loads a site file that has the keys in addition to cluster and ssh.
func loadKeysIn(t *testing.T, dir, keys string) (*sitefile.Site, error) {
	text := "cluster: web\nssh: {key: id_ed25519, knownHosts: known_hosts}\n" + keys
	return loadText(t, filepath.Join(dir, "test.yaml"), text)
}

func TestSitesWithStandaloneHosts(t *testing.T) {
	web1 := []lifecycle.Node{{Name: "web1", Role: lifecycle.Standalone}}
	tests := map[string]struct {
		keys        string
		nodes       []lifecycle.Node
		hasLockFile bool
	}{
		"only hosts": {keys: oneHost + inDir, nodes: web1, hasLockFile: true},
		"the role in every key": {keys: oneHost + inDir + `
actions: [{name: a, phase: returned, applies: always, roles: [standalone], run: a}]
checks: [{name: c, roles: [worker, standalone], run: c}]
archive: {paths: {standalone: [/etc/nginx]}}`, nodes: web1, hasLockFile: true},
		"an unreachable Kubernetes with an etcd journal": {keys: oneHost + inEtcd + "kubeconfig: k", nodes: web1},
		"only Slurm, with an etcd journal":               {keys: withSlurm + inEtcd},
		"Slurm with a login node": {keys: inDir + `
inventory: file
credentials: c
slurm: head
compute: {power: true}
nodes: {web1: {role: standalone}, head: {addr: 10.0.0.1}, c1: {bmc: 10.0.1.1}}`, nodes: web1, hasLockFile: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s, err := loadKeysIn(t, t.TempDir(), tt.keys)

			require.NoError(t, err)
			require.Equal(t, tt.hasLockFile, s.NCN.LockFile != "")
			nodes, err := s.NCN.Inventory.Nodes(t.Context())
			require.NoError(t, err)
			require.Equal(t, tt.nodes, nodes)
		})
	}
}

func TestMistakesWithoutKubernetes(t *testing.T) {
	const valid = oneHost + inDir
	tests := []struct{ key, keys string }{
		{"journalEtcd", oneHost + inEtcd},
		{"journalEtcd", oneHost + inEtcd + withSlurm},
		{"journal", oneHost},
		{"inventory", inDir + "nodes: {a: {role: standalone}}"},
		{"inventory", inDir + withSlurm + "nodes: {a: {role: standalone}}"},
		{"kubeconfig", inDir + "inventory: kubernetes\nnodes: {a: {role: standalone}}"},
		{"kubeconfig", inDir + "inventory: file\nnodes: {a: {role: standalone}, b: {role: worker}}"},
		{"nodes.b.role", inDir + "inventory: file\nnodes: {a: {role: standalone}, b: {}}"},
		{"kubeContext", valid + "kubeContext: a"},
		{"kubeContext", inDir + withSlurm + "kubeContext: a"},
		{"kubeIdentity", valid + "kubeIdentity: a"},
		{"etcd", valid + "etcd: ['http://a']"},
		{"datastore", valid + "datastore: external"},
		{"secrets", valid + "secrets: {s3: {namespace: a, name: b}}"},
		{"limits.maxPerZone", valid + "limits: {maxPerZone: 1}"},
		{"timeouts.drain", valid + "timeouts: {drain: 1m}"},
		{"drain", valid + "drain: {startFirst: 5m}"},
		{"drain", inDir + withSlurm + "drain: {keepEmptyDir: true}"},
		{"installer", valid + "backups: b\ninstaller: {join: self}"},
		{"disposable", valid + "disposable: [/opt]"},
		{"archive.paths.worker", valid + "archive: {paths: {worker: [/etc/a]}}"},
		{"checks[0].roles", valid + "checks: [{name: c, roles: [worker], run: c}]"},
		{"actions[0]", valid + "actions: [{name: a, phase: join, applies: always, run: a}]"},
	}
	for _, tt := range tests {
		t.Run(tt.key, func(t *testing.T) {
			_, err := loadKeysIn(t, t.TempDir(), tt.keys)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, ": "+tt.key+" ")
			require.NotContains(t, err.Error(), "; ", "one mistake gets one message")
		})
	}
}

func TestStandaloneHostsBesideKubernetes(t *testing.T) {
	dir := t.TempDir()
	l, err := lab.Start(t.Context(), lab.Config{Dir: dir, Kubeadm: true, Masters: 1, Workers: 1})
	require.NoError(t, err)
	defer l.Close()

	for _, inventory := range []string{"file", "kubernetes"} {
		keys := inDir + "kubeconfig: kubeconfig\ninventory: " + inventory +
			"\nnodes: {master1: {role: master}, worker1: {role: worker}, web1: {role: standalone}}"

		t.Run(inventory+" lists the host", func(t *testing.T) {
			s, err := loadKeysIn(t, dir, keys)
			require.NoError(t, err)

			nodes, listErr := s.NCN.Inventory.Nodes(t.Context())
			host, err := s.NCN.Inventory.Node(t.Context(), "web1")

			require.NoError(t, listErr)
			require.NoError(t, err)
			require.Len(t, nodes, 3)
			require.Equal(t, lifecycle.Standalone, host.Role)
			require.Empty(t, s.NCN.LockFile)
		})

		t.Run(inventory+" refuses a mislabeled Node", func(t *testing.T) {
			s, err := loadKeysIn(t, dir, strings.Replace(keys, "role: worker", "role: standalone", 1))
			require.NoError(t, err)

			_, listErr := s.NCN.Inventory.Nodes(t.Context())
			err = ncn.Reboot(t.Context(), s.NCN.Host("worker1"))

			require.ErrorIs(t, listErr, lifecycle.Invalid)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.Empty(t, l.Cluster().Calls())
		})
	}
}
