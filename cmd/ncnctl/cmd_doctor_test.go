package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/sitefile"
)

// expectText checks the exit code of a command that runs with default site settings and a new
// journal. It returns all output, with single spaces between words.
func (o operator) expectText(want int, command string) string {
	o.t.Helper()
	var out syncBuffer
	withSite := func(a *app) {
		a.site = &sitefile.Site{
			File:    sitefile.File{Cluster: "lab"},
			NCN:     o.Site(),
			CSM:     o.CSM(),
			Journal: journal.NewMemory(),
		}
	}

	code := run(o.t.Context(), strings.Fields(command), strings.NewReader(""), &out, &out, noEnv, withSite)
	require.Equal(o.t, want, code, "ncnctl %s\n%s", command, out.String())
	return strings.Join(strings.Fields(out.String()), " ")
}

func (o operator) removeFile(path string, nodes ...string) {
	for _, node := range nodes {
		require.NoError(o.t, o.Machine(node).Remove(path))
	}
}

func (o operator) createFile(node, path string) {
	require.NoError(o.t, o.Machine(node).PutFile(path, fakes.File{Mode: 0o644}))
}

// addArgoHook makes the check "hooks" refuse the rebuild of a worker.
func (o operator) addArgoHook() {
	require.NoError(o.t, o.Kubernetes().SetObject(kube.Object{JSON: json.RawMessage(`{
		"apiVersion": "cray-nls.hpe.com/v1", "kind": "Hook",
		"metadata": {"namespace": "argo", "name": "unmount-lustre", "labels": {"before-each": "true"}}}`)}))
}

func TestMissingPrerequisiteFailsDoctorAndDryRun(t *testing.T) {
	const (
		imageID = "15151515-1515-4515-8515-151515151515"
		image   = "--image boot-images:" + imageID
	)
	workers := []string{"ncn-w001", "ncn-w002", "ncn-w003"}
	prepare := func(imageVersion, release string) func(operator) {
		return func(o operator) {
			o.AddBootImage("boot-images/"+imageID, "secure-kubernetes-"+imageVersion+"-x86_64.squashfs")
			o.createFile("ncn-m001", "/etc/cray/upgrade/csm/csm-"+release+"/prereqs.done")
		}
	}

	tests := map[string]struct {
		node, flags string
		arrange     func(operator)
	}{
		"iuf-prevent-rollout": {node: "ncn-w002", arrange: func(o operator) {
			o.Kubernetes().ChangeNode("ncn-w002", func(n *kube.Node) { n.Labels["iuf-prevent-rollout"] = "true" })
		}},
		"lsmod": {node: "ncn-w002", arrange: func(o operator) {
			fakeaccess.ClusterOf(o.Cluster).EnableDVSProjection(workers...)
			o.removeFile("/sys/module/dvs", "ncn-w003")
		}},
		"CPS pod": {node: "ncn-w002", arrange: func(o operator) {
			fakeaccess.ClusterOf(o.Cluster).EnableDVSProjection("ncn-w001", "ncn-w002")
			o.createFile("ncn-w003", "/sys/module/dvs/version")
		}},
		"sbps-marshal": {node: "ncn-w002", arrange: func(o operator) {
			o.EnableISCSIProjection(workers...)
			o.Machine("ncn-w003").SetServiceEnabled("sbps-marshal.service", false)
		}},
		"unmount-lustre":   {node: "ncn-w002", arrange: operator.addArgoHook},
		"prerequisites.sh": {node: "ncn-w002", flags: image, arrange: prepare("5.2.54", "1.4.4")},
		"csm-upgrade.sh":   {node: "ncn-w002", flags: image, arrange: prepare("6.2.29", "1.6.0")},
		"EtcdCluster":      {node: "ncn-m002", flags: image, arrange: prepare("5.2.54", "1.5.2")},
		"cleanup.sh": {node: "ncn-w002", arrange: func(o operator) {
			require.NoError(o.t, bss.Update(o.t.Context(), o.BSS(), o.Machine("ncn-w002").XName(),
				func(e *bss.Entry) error {
					return bss.SetUserData(e, "runcmd", []any{"touch /etc/cray/kubernetes/upgrade"})
				}))
		}},
		"docs-csm": {node: "ncn-m001", arrange: func(o operator) { o.removeFile(simenv.DocsRPM, "ncn-m001") }},
		"fix-spire-on-storage.sh": {node: "ncn-s002", arrange: func(o operator) {
			o.removeFile("/opt/cray/platform-utils/spire/fix-spire-on-storage.sh", "ncn-m001", "ncn-m002", "ncn-m003")
		}},
		"localhost:5000/ceph/ceph": {node: "ncn-s002", arrange: func(o operator) {
			o.RunCeph("config", "set", "global", "container_image", "localhost:5000/ceph/ceph:v15.2.15")
		}},
		"no configuration management-25.3": {
			node: "ncn-m002", flags: "--configuration management-25.3", arrange: func(operator) {},
		},
	}
	for wantText, tt := range tests {
		t.Run(wantText, func(t *testing.T) {
			release := fakes.CSM16
			if tt.flags == image {
				release = fakes.CSM14
			}
			onCSMCluster(t, release, func(o operator) {
				tt.arrange(o)
				before := o.Calls()

				require.Contains(o.t, o.expectText(exitFailed, "doctor "+tt.flags), wantText)
				require.Contains(o.t, o.expectText(exitRefused, "rebuild --dry-run "+tt.node+" "+tt.flags), wantText)
				require.Len(o.t, o.Calls(), len(before))
			})
		})
	}
}

func TestWaiverIsShownAndSatisfiesDoctor(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.addArgoHook()

		o.expectText(exitRefused, "rebuild ncn-w001 --confirm ncn-w001")
		o.expectText(exitOK, "doctor --waive hooks=ticket-7")
		o.expectText(exitRefused, "doctor --waive identify=haste")

		preview := o.expectText(exitOK, "rebuild ncn-w001 --dry-run --waive hooks=ticket-7")
		require.Contains(o.t, preview, "ticket-7")
		require.Empty(o.t, o.Calls())
	})
}

func TestBadImageIsRefusedBeforeAnyEffect(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		commands := []string{
			"doctor", "rebuild ncn-w001 --confirm ncn-w001", "rebuild ncn-w001 --detach --confirm ncn-w001",
			"upgrade ncn-w001 --dry-run", "step boot-parameters ncn-w001",
		}
		badImages := map[string]string{
			"elsewhere:1": `"elsewhere"`, "boot-images:latest": `"latest"`, "ncn-images/k8s:a;b": `"a;b"`,
		}

		for _, command := range commands {
			for image, wantText := range badImages {
				require.Contains(o.t, o.expectText(exitRefused, command+" --image "+image), wantText)
			}
		}

		require.Empty(o.t, o.Calls())
	})
}

func TestDoctorAcceptsASiteWithoutCPS(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.failCalls(fakes.CPSRead, lifecycle.NotFound)

		require.Contains(o.t, o.expectText(exitOK, "doctor"), "projection - absent")
	})
}

func TestDoctorSkipsGatesWithoutLogin(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.failCalls(fakes.Exec, lifecycle.Unauthenticated)

		require.NotContains(o.t, o.expectText(exitFailed, "doctor"), "MAY GO DOWN")
	})
}

func TestDoctorFailsForSwappedImages(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		const doctor = "doctor --image %s --storage-image %s"
		kubernetes, storage := fakes.CSM16.NextImages()
		o.expectText(exitOK, fmt.Sprintf(doctor, kubernetes, storage))

		output := o.expectText(exitFailed, fmt.Sprintf(doctor, storage, kubernetes))
		require.Contains(o.t, output, "10 of 10 nodes are missing a prerequisite")
	})
}

func TestImageOfAnOlderReleaseIsRefused(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		exitCodes := map[string]int{
			"doctor":                              exitFailed,
			"rebuild ncn-w001 --dry-run":          exitRefused,
			"rebuild ncn-w001 --confirm ncn-w001": exitRefused,
			"upgrade ncn-w001 --confirm ncn-w001": exitRefused,
			"step boot-parameters ncn-w001":       exitRefused,
		}
		for command, code := range exitCodes {
			output := o.expectText(code, command+" --image ncn-images/k8s:0.1.110")
			require.Contains(o.t, output, "older release than CSM 1.6", command)
		}

		require.Empty(o.t, o.Calls())
	})
}

func TestDoctorAndDryRunAgreeOnAFailingTest(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.FailGossTest("ncn-w002", "site-test")

		exitCodes := map[string]int{
			"doctor": exitFailed, "rebuild ncn-w002 --dry-run": exitRefused, "reboot ncn-w002 --dry-run": exitRefused,
			"drain ncn-w002 --dry-run": exitRefused,
		}
		for command, code := range exitCodes {
			output := o.expectText(code, command)
			require.Contains(o.t, output, "site-test", command)
			require.Contains(o.t, output, "--waive validate-before=REASON", command)
			o.expectText(exitOK, command+" --waive validate-before=ticket-7")
		}

		require.Empty(o.t, o.Calls())
	})
}

func TestDoctorRunsTheTestsOfACordonedNode(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.Kubernetes().Cordon("ncn-w002", "alice")
		o.expectText(exitOK, "doctor")

		o.FailGossTest("ncn-w002", "mounts-worker")
		require.Contains(o.t, o.expectText(exitFailed, "doctor"), "mounts-worker")
	})
}

func TestDoctorFailsIfTheBackupKeyCannotDecrypt(t *testing.T) {
	right, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	wrong, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	encrypt := &sitefile.Encrypt{Recipients: []string{right.Recipient().String()}}

	tests := map[string]struct {
		key      *age.X25519Identity
		wantCode int
	}{
		"right key": {right, exitOK},
		"wrong key": {wrong, exitFailed},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				keys := lifecycle.StaticCredentials{"age": {Password: lifecycle.NewSecret(tt.key.String())}}
				ncnSite := *o.Site()
				ncnSite.Credentials = keys
				config := agecrypt.Config{Recipients: encrypt.Recipients, Identities: keys}
				ncnSite.Backups = agecrypt.New(ncnSite.Backups, config)
				withSite := func(a *app) {
					a.site = &sitefile.Site{
						File:    sitefile.File{Cluster: "lab", Encrypt: encrypt},
						NCN:     &ncnSite,
						Journal: ncnSite.Journal,
					}
				}

				var out syncBuffer
				code := run(o.t.Context(), []string{"doctor"}, nil, &out, &out, noEnv, withSite)

				require.Equal(o.t, tt.wantCode, code, out.String())
			})
		})
	}
}
