package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/sitetemplate"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// initSecuredLab starts a secured lab whose site file is that of "ncnctl init", with the lab's
// addresses.
func initSecuredLab(t *testing.T, cfg lab.Config) *lab.Lab {
	cfg.Secured = true
	l := startLab(t, cfg)
	for _, name := range []string{"site.yaml", "credentials.json", "id_ed25519", "known_hosts", "kubeconfig"} {
		require.NoError(t, os.Remove(filepath.Join(filepath.Dir(l.SiteFile()), name)))
	}

	nextSteps := requireExit(t, l, exitOK, "init", "csm", "--cluster", "eniac", "--known-hosts", rootKnownHostsOf(l))
	require.Contains(t, nextSteps, "init-store")

	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	text, err = l.RewriteSiteFile(text)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), text, 0o600))
	return l
}

// rootKnownHostsOf returns the path of root's known_hosts on the master of a secured lab.
func rootKnownHostsOf(l *lab.Lab) string {
	return filepath.Join(filepath.Dir(l.SiteFile()), "master", rootKnownHosts)
}

func TestDayOneAtACSMSite(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM14, fakes.CSM16, fakes.CSM17} {
		t.Run(string(release), func(t *testing.T) {
			if release == fakes.CSM12 || release == fakes.CSM14 {
				level.SkipUnlessFull(t, "upgrades a whole lab")
			}
			t.Parallel()

			l := initSecuredLab(t, lab.Config{Release: release, Masters: 3, Workers: 3, Storage: 3})
			requireExit(t, l, exitOK, "doctor", "--write")

			kubernetes, storage := release.NextImages()
			upgrade := []string{
				"upgrade", "--all", "-q",
				"--image", kubernetes.Path + ":" + kubernetes.Version,
				"--storage-image", storage.Path + ":" + storage.Version,
			}
			requireExit(t, l, exitOK, append(upgrade, "--dry-run")...)
			requireExit(t, l, exitOK, append(upgrade, "--confirm", "eniac:9")...)

			for _, n := range l.Nodes() {
				want := kubernetes
				if strings.HasPrefix(n.Name, "ncn-s") {
					want = storage
				}
				assert.Contains(t, n.Image, want.Path+"/"+want.Version, n.Name)
				assert.Equal(t, "2 disarmed", formatNodeState(n), n.Name)
			}
			require.Empty(t, l.Violations())

			ran := listSSHCommands(t, l)
			require.True(t, ran["csm.validate"], "the lab records the names of CSM's scripts")
			for _, script := range []string{"csm.release-script", "csm.ceph-monitoring"} {
				require.Contains(t, csm.Scripts(), script)
				assert.False(t, ran[script], "%s ran, though the images are of the same release", script)
			}
		})
	}
}

// listSSHCommands returns the names of the commands that the lab's nodes have run.
func listSSHCommands(t *testing.T, l *lab.Lab) map[string]bool {
	events, err := labtest.ReadEvents(l.EventsFile())
	require.NoError(t, err)
	ran := map[string]bool{}
	for _, e := range events {
		if e.Source == lab.SSH {
			ran[e.SSH.Command] = true
		}
	}
	return ran
}

// If a credential or permission is missing, doctor and a dry run name it, and change nothing.
func TestMissingAccessIsNamed(t *testing.T) {
	removeSecret := func(namespace, name string) func(*testing.T, *lab.Lab) {
		return func(_ *testing.T, l *lab.Lab) {
			query := kube.ObjectQuery{Version: "v1", Resource: "secrets", Namespace: namespace, Name: name}
			l.Cluster().Kubernetes().RemoveObjects(query)
		}
	}

	cases := map[string]func(*testing.T, *lab.Lab){
		"admin-client-auth":          removeSecret("default", "admin-client-auth"),
		"config-data-s3-credentials": removeSecret("default", "config-data-s3-credentials"),
		"kube-etcdbackup-etcd":       removeSecret("kube-system", "kube-etcdbackup-etcd"),
		"x3000c0s1b0": func(_ *testing.T, l *lab.Lab) {
			fakeaccess.ClusterOf(l.Cluster()).RemoveNodeFromHSM("ncn-m001")
		},
		"SCSD": func(_ *testing.T, l *lab.Lab) {
			fakeaccess.ClusterOf(l.Cluster()).SetBMCCredential("ncn-m001", lifecycle.Credential{})
		},
		"bmcs.locks.allowLocked": func(t *testing.T, l *lab.Lab) {
			editSiteFile(t, l, "allowLocked:", "allowUnasked:")
		},
		"see ca in the site file": func(t *testing.T, l *lab.Lab) {
			editSiteFile(t, l, "\nca: ", "\n#ca: ")
		},
	}
	for wantText, remove := range level.SampleNamed(t, cases, "admin-client-auth") {
		t.Run(wantText, func(t *testing.T) {
			t.Parallel()
			l := initSecuredLab(t, lab.Config{Masters: 3, Workers: 2, Storage: 1})
			remove(t, l)

			for _, args := range [][]string{{"doctor"}, {"rebuild", "ncn-m001", "--dry-run"}} {
				code, stdout, stderr := runInLab(l, args...)
				assert.NotEqual(t, exitOK, code, args)
				assert.Contains(t, strings.Join(strings.Fields(stdout+stderr), " "), wantText, args)
			}
			require.Empty(t, l.Cluster().Calls())
		})
	}
}

// The BMC of ncn-m001 is often unknown to HSM and SCSD. The generated site file has commented-out
// lines for that case, which must work.
func TestFirstMasterWithABMCOnTheSiteNetwork(t *testing.T) {
	l := initSecuredLab(t, lab.Config{Release: fakes.CSM16, Masters: 3, Workers: 2, Storage: 1})
	login, err := l.Cluster().Credentials().Credential(t.Context(), "bmc/x3000c0s1b0")
	require.NoError(t, err)
	fakeaccess.ClusterOf(l.Cluster()).RemoveNodeFromHSM("ncn-m001")
	requireExit(t, l, exitFailed, "doctor")

	data := map[string]string{"username": login.Username, "password": login.Password.Reveal()}
	require.NoError(t, l.SetSecret("default", "ncn-m001-bmc", data))
	text, err := sitetemplate.Render("csm", "eniac")
	require.NoError(t, err)
	commentedLine := regexp.MustCompile(`(?m)^  ( *)#(\w.*\(m001\))$`)
	text, err = l.RewriteSiteFile(commentedLine.ReplaceAll(text, []byte("  $1$2")))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), text, 0o600))

	requireExit(t, l, exitOK, "rebuild", "ncn-m001", "--dry-run")
}

func TestUnreadableJournalIsNotReportedAsEmpty(t *testing.T) {
	l := initSecuredLab(t, lab.Config{Masters: 1, Workers: 1})
	editSiteFile(t, l, "\njournal: journal", "\njournalEtcd: {endpoints: ['https://127.0.0.1:1']}") // no credentials

	code, stdout, stderr := runInLab(l, "jobs")
	require.NotEqual(t, exitOK, code)
	require.NotContains(t, stdout+stderr, "no jobs")

	_, stdout, _ = runInLab(l, "jobs", "-o", "json")
	require.NotContains(t, stdout, `"jobs": []`)
}

// editSiteFile replaces the first occurrence of old, which must exist.
func editSiteFile(t *testing.T, l *lab.Lab, old, with string) {
	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	require.Contains(t, string(text), old)
	require.NoError(t, os.WriteFile(l.SiteFile(), []byte(strings.Replace(string(text), old, with, 1)), 0o600))
}

func TestSwitchPasswordIsReported(t *testing.T) {
	l := initSecuredLab(t, lab.Config{Masters: 1, Workers: 1})
	require.Regexp(t, `switch password +- +absent`, requireExit(t, l, exitOK, "doctor"))

	require.NoError(t, l.SetSecret("default", "switch-admin", map[string]string{"password": "secret"}))
	require.Regexp(t, `switch password +- +good`, requireExit(t, l, exitOK, "doctor"))
}

func TestDayOneOnPlainKubernetes(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Workers: 2})
	rig.HideCSM(l.Cluster())
	home := useEmptyHome(t)
	labSite := loadSite(t, l).File
	homeFiles := map[string]string{
		".kube/config":     labSite.Kubeconfig,
		".ssh/id_ed25519":  labSite.SSH.Key,
		".ssh/known_hosts": labSite.SSH.KnownHosts,
	}
	for path, file := range homeFiles {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(home, path)), 0o700))
		require.NoError(t, os.Rename(file, filepath.Join(home, path)))
	}
	require.NoError(t, os.Remove(l.SiteFile()))

	requireExit(t, l, exitOK, "init", "kubernetes", "--ssh-user", "root")
	addresses := fmt.Sprintf("\nsettle: %v\npoll: %v\nnodes:\n", labSite.Settle, labSite.Poll)
	for name, n := range labSite.Nodes {
		addresses += fmt.Sprintf("  %s: {addr: %q}\n", name, n.Addr)
	}
	editSiteFile(t, l, "\n#nodes:\n", addresses)

	require.NotContains(t, requireExit(t, l, exitOK, "doctor"), "backups")
	requireExit(t, l, exitRefused, "init-store") // the site needs no store
	requireExit(t, l, exitOK, "reboot", "ncn-w001", "--confirm", "ncn-w001")
}

func TestInitKeepsAnExistingFile(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 1})

	requireExit(t, l, exitRefused, "init", "slurm")
	requireExit(t, l, exitOK, "nodes")
}
