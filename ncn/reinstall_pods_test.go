package ncn_test

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	serverManifest = "/etc/kubernetes/manifests/kube-apiserver.yaml"
	proxyManifest  = "/etc/kubernetes/manifests/haproxy.yaml"
	proxyConfig    = "/etc/haproxy/haproxy.cfg"
	auditPolicy    = "/etc/kubernetes/audit.yaml"
	keysDir        = "/etc/kubernetes/enc"
	keysFile       = keysDir + "/enc.yaml"
	keysContent    = "kind: EncryptionConfiguration\n"
)

func (n *kubeadmNode) putText(name, text string) {
	require.NoError(n, n.m.PutFile(name, fakes.File{Mode: 0o600, Data: []byte(text)}))
}

// textOf returns "" for a missing file.
func (n *kubeadmNode) textOf(name string) string {
	data, _ := n.m.ReadFile(name)
	return string(data)
}

func (n *kubeadmNode) setServerFlag(flag, file, text string) {
	n.putText(file, text)
	n.putText(serverManifest, "kind: Pod\nspec:\n  containers:\n  - command:\n    - --"+flag+"="+file+"\n")
}

func (n *kubeadmNode) encryptSecrets() {
	n.setServerFlag("encryption-provider-config", keysFile, keysContent)
}

func (n *kubeadmNode) addProxy() {
	n.putText(proxyConfig, "backend")
	n.putText(proxyManifest, `{kind: Pod, metadata: {name: haproxy}, spec: {containers: [{name: haproxy}],
  volumes: [{name: config, hostPath: {type: File, path: `+proxyConfig+`}}]}}`)
}

// backUpAndDie returns the consent for the node's rebuild.
func (n *kubeadmNode) backUpAndDie() []ncn.Option {
	require.NoError(n, ncn.Backup(n.Context(), n.host()))
	n.m.PowerOff()
	time.Sleep(10 * time.Minute)
	return []ncn.Option{ncn.Unreachable(), ncn.EraseDisks("wwn-" + n.system.WWN)}
}

// markingStore has a Sealer that leaves archives readable.
type markingStore struct{ backup.Store }

type unclosed struct{ io.Writer }

func (unclosed) Close() error { return nil }

func (s markingStore) Sealer() backup.Sealer { return s }

func (markingStore) Seal(_ context.Context, w io.Writer) (io.WriteCloser, backup.Sealing, error) {
	return unclosed{w}, backup.Sealing{Algorithm: "test", Recipients: []string{"test"}}, nil
}

func (markingStore) Open(_ context.Context, r io.Reader, _ backup.Sealing) (io.Reader, error) {
	return r, nil
}

// kubeadm does not copy the files that the API server's manifest names (kubermatic/kubeone#2947).
func TestMasterKeepsTheFilesOfItsAPIServer(t *testing.T) {
	for name, allow := range map[string]func(*ncn.Site){
		"setting":                 func(s *ncn.Site) { s.AllowUnencryptedKeys = true },
		"wrapped encrypted store": func(s *ncn.Site) { s.Backups = struct{ backup.Store }{markingStore{s.Backups}} },
	} {
		t.Run(name, func(t *testing.T) {
			runOnKubeadmNode(t, "master3", true, func(n *kubeadmNode) {
				require.NoError(n, n.m.PutFile(keysDir, fakes.File{Mode: fs.ModeDir | 0o700}))
				n.encryptSecrets()
				require.ErrorIs(n, requireAsks(n, n.rebuild(), "file:"+keysFile), lifecycle.Precondition)
				require.Empty(n, n.textOf(ncn.StampFile))

				allow(n.site)
				for range 2 {
					require.NoError(n, n.rebuild())
					require.Equal(n, keysContent, n.textOf(keysFile))
				}
				dir, _ := n.m.Stat(keysDir)
				require.Equal(n, fs.ModeDir|0o700, dir.Mode)
			})
		})
	}
}

func TestStaticPodOfTheSiteIsNotLostOnEveryMaster(t *testing.T) {
	runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
		const manifest = "/etc/kubernetes/manifests/kube-vip.yaml"
		masters := []string{"master1", "master2", "master3"}
		for _, name := range masters {
			n.m = n.w.Machine(name)
			n.putText(manifest, "kind: Pod")
		}
		require.NoError(n, ncn.Upgrade(n.Context(), n.site, masters, ncn.Image("debian", "13")))
		for _, name := range masters {
			n.m = n.w.Machine(name)
			require.NotEmpty(n, n.textOf(ncn.StampFile))
			require.Equal(n, "kind: Pod", n.textOf(manifest))
		}
	})
}

func TestPodFilesReturnToADeadNodeUntilTheyAreRemoved(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.addProxy()
		require.NoError(n, n.rebuild(n.backUpAndDie()...))
		require.Equal(n, "backend", n.textOf(proxyConfig))
		require.NoError(n, n.m.Remove(proxyManifest))
		require.NoError(n, n.rebuild())
		require.Empty(n, n.textOf(proxyManifest)+n.textOf(proxyConfig))
	})
}

func TestPodFilesWithKeysStayOutOfAnUnencryptedStore(t *testing.T) {
	runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
		n.site.BackupPaths = map[lifecycle.Role][]string{ncn.Master: {keysDir}}
		n.encryptSecrets()
		requireAsks(n, n.rebuild(), "file:"+keysFile)
		n.putText(keysDir+"/copy", keysContent)
		require.ErrorContains(n, ncn.Backup(n.Context(), n.host()), "/copy has encryption keys")
		n.putText(keysDir+"/copy", "harmless")
		dead := n.backUpAndDie()

		n.site.AllowUnencryptedKeys = true // too late
		requireAsks(n, n.rebuild(dead...), "file:"+keysFile)
		require.ErrorContains(n, n.rebuild(append(dead, ncn.Accept("file:"+keysFile, testReason))...), "kube-apiserver")
		require.Empty(n, n.textOf(keysFile))
		require.Equal(n, "harmless", n.textOf(keysDir+"/copy"))
	})
}

func TestPodFilesWithKeysMayComeFromElsewhere(t *testing.T) {
	runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
		n.site.BackupPaths = map[lifecycle.Role][]string{ncn.Master: {keysDir}}
		n.encryptSecrets()
		n.afterStep("restore", func(lifecycle.Event) { n.putText(keysFile, keysContent) })
		require.NoError(n, n.rebuild(ncn.Accept("file:"+keysFile, testReason)))
	})
}

func TestPodFilesThatChangeAfterPlanningRefuseTheErasing(t *testing.T) {
	for file, change := range map[string]func(*kubeadmNode){
		proxyManifest + "2": func(n *kubeadmNode) { n.putText(proxyManifest+"2", "kind: Pod") },
		auditPolicy:         func(n *kubeadmNode) { n.setServerFlag("audit-policy-file", auditPolicy, "rules") },
		proxyConfig:         func(n *kubeadmNode) { n.putText(proxyConfig, "edited") },
	} {
		runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
			n.addProxy()
			n.afterStep("backup", func(lifecycle.Event) { change(n) })
			err := n.startJob()
			require.ErrorIs(n, err, lifecycle.Incomplete)
			require.ErrorContains(n, err, file)
			require.Empty(n, n.textOf(ncn.StampFile))
			want := n.textOf(file)
			require.NoError(n, n.continueJob())
			require.Equal(n, want, n.textOf(file))
		})
	}
}

func TestPodFilesOfTheNewImageYieldOnlyToTheSite(t *testing.T) {
	for _, tt := range []struct{ edit, newImage, want string }{
		{"", "new", "new"}, {"", "", "old"}, {"edited", "new", "edited"},
	} {
		runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
			n.setServerFlag("audit-policy-file", auditPolicy, "old")
			require.NoError(n, n.m.WriteFile("/etc/machine-id", fakes.File{Data: []byte("installed now")}))
			time.Sleep(time.Hour)
			if tt.edit != "" {
				n.putText(auditPolicy, tt.edit)
			}
			if tt.newImage != "" {
				n.afterStep("host-key", func(lifecycle.Event) { n.putText(auditPolicy, tt.newImage) })
			}
			require.NoError(n, n.rebuild())
			require.Equal(n, tt.want, n.textOf(auditPolicy))
		})
	}
}

// Before its join, a master has no flags that name its files.
func TestPodFilesSurviveTheRebuildOfAHalfBuiltMaster(t *testing.T) {
	for _, command := range []string{"ncn.restore", "kubeadm.join"} {
		runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
			n.setServerFlag("audit-policy-file", auditPolicy, "rules")
			n.w.OnCall(func(c fakes.Call) error {
				if c.Name == command {
					return lifecycle.Denied
				}
				return nil
			}, nil)
			require.ErrorIs(n, n.rebuild(), lifecycle.Denied)
			n.w.OnCall(nil, nil)
			stamp := n.textOf(ncn.StampFile)
			require.NoError(n, n.rebuild(ncn.Image("debian", "13")))
			require.NotEqual(n, stamp, n.textOf(ncn.StampFile))
			require.Equal(n, "rules", n.textOf(auditPolicy))
		})
	}
}

func TestPodFilesThatAnOlderBackupLacksAreALoss(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		older, err := n.site.FindBackup(n.Context(), n.name)
		require.NoError(n, err)
		n.addProxy()
		requireAsks(n, n.rebuild(ncn.FromBackup(older)), "file:"+proxyManifest, "file:"+proxyConfig)
	})
}

func TestPodFilesAreProvedByTheirPod(t *testing.T) {
	for _, isDead := range []bool{false, true} {
		for file, fault := range map[string]string{proxyManifest: "missing", proxyConfig: "not ready"} {
			runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
				n.addProxy()
				var consent []ncn.Option
				if isDead {
					consent = n.backUpAndDie()
				}
				n.afterStep("restore", func(lifecycle.Event) { _ = n.m.Remove(file) })
				require.ErrorContains(n, n.rebuild(consent...), "default/haproxy-worker2 is "+fault)
				node, _ := n.w.Kubernetes().Node(n.name)
				require.True(n, node.Unschedulable)
			})
		}
	}
}

const spoolDir = "/var/spool/site"

func (n *kubeadmNode) mountDirectory(manifest, dir string, f fakes.File) {
	require.NoError(n, n.m.PutFile(dir, f))
	n.putText(manifest, `{kind: Pod, spec: {containers: [{name: c}], volumes: [
  {name: a, hostPath: {type: Directory, path: /var/log}}, {name: b, hostPath: {type: Directory, path: `+dir+`/}}]}}`)
}

func TestPodDirectoryReturnsWithModeAndOwner(t *testing.T) {
	for manifest, dir := range map[string]string{proxyManifest: spoolDir, serverManifest: "/var/log/audit"} {
		runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
			want := fakes.File{Mode: fs.ModeDir | fs.ModeSetgid | 0o750, UID: 7, GID: 8}
			n.mountDirectory(manifest, dir, want)
			require.NoError(n, n.rebuild())
			require.NoError(n, n.rebuild(n.backUpAndDie()...))
			got, _ := n.m.Stat(dir)
			require.Equal(n, want, fakes.File{Mode: got.Mode, UID: got.UID, GID: got.GID})
		})
	}
}

func TestPodDirectoryOfTheNewImageStays(t *testing.T) {
	for _, want := range []fakes.File{{Mode: fs.ModeDir | 0o755}, {Mode: fs.ModeSymlink | 0o777, Link: "/etc"}} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.mountDirectory(proxyManifest, spoolDir, fakes.File{Mode: fs.ModeDir | 0o700, UID: 7})
			n.afterStep("host-key", func(lifecycle.Event) { require.NoError(n, n.m.PutFile(spoolDir, want)) })
			require.NoError(n, n.rebuild())
			got, _ := n.m.Stat(spoolDir)
			require.Zero(n, got.UID)
		})
	}
}

func TestPodDirectoryThatAnOlderBackupLacksIsALoss(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		older, err := n.site.FindBackup(n.Context(), n.name)
		require.NoError(n, err)
		n.mountDirectory(proxyManifest, spoolDir, fakes.File{Mode: fs.ModeDir | 0o700})
		requireAsks(n, n.rebuild(ncn.FromBackup(older)), "file:"+proxyManifest, "file:"+spoolDir)
	})
}

func TestPodDirectoryInABackupDoesNotKeepAVolume(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.mountDirectory(proxyManifest, "/opt/db", fakes.File{Mode: fs.ModeDir | 0o700})
		n.putText("/opt/db/db.conf", "saved")
		addVolumeWithTable(n, n.m, "db", "/opt/db")
		requireAsks(n, n.rebuild(), "volume:db")
		requireAsks(n, n.rebuild(n.backUpAndDie()...), "volume:db")
	})
}

func TestLogThatMustExistIsALoss(t *testing.T) {
	runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
		const manifest = `{kind: Pod, spec: {containers: [{name: c, volumeMounts: [{name: a, mountPath: /log}]}],
  volumes: [{name: a, hostPath: {type: %s, path: /var/log/audit.log}}]}}`
		n.putText("/var/log/audit.log", "")
		n.putText(serverManifest, fmt.Sprintf(manifest, "File"))
		requireAsks(n, n.rebuild(), "file:/var/log/audit.log")
		n.putText(serverManifest, fmt.Sprintf(manifest, "FileOrCreate"))
		require.NoError(n, n.rebuild())
	})
}
