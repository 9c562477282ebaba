package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// csmWords must not appear in the output for a site without CSM.
const csmWords = `(?i)xname|\bBSS\b|\bCFS\b|\bwipe|erases all|Site\.[A-Z]|\(option `

func TestOneCommandRebuildsANodeWithoutCSM(t *testing.T) {
	for name, hasBMCs := range map[string]bool{"with BMCs": true, "without BMCs": false} {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, hasBMCs, func(o operator) {
				for _, node := range []string{"worker1", "master2"} {
					system, data := o.diskIDs(node)
					shown := `(?s)Disks to erase during the installation[^\n]*\n +` + system +
						`[^\n]*\n +Disks to keep:\n +` + data
					command := "rebuild " + node
					if node == "master2" && !hasBMCs {
						o.expectNoChange(exitRefused, command+" --confirm "+node)
						command += " --accept restart=trusted"
					}

					plan, _ := o.expectNoChange(exitOK, command+" --dry-run")
					stdout, stderr := o.expect(exitOK, command+" --confirm "+node)

					require.Regexp(o.t, shown, plan)
					require.Regexp(o.t, shown, stderr)
					require.NotRegexp(o.t, csmWords+"|not enforced", plan+stdout+stderr)
					require.Equal(o.t, 2, o.Machine(node).Generation())
				}

				code, stdout, stderr := o.run("doctor")
				require.Equal(o.t, exitOK, code, stdout)
				require.Regexp(o.t, `CAN RETURN`, stdout)
				require.NotRegexp(o.t, csmWords, stdout+stderr)

				stdout, _ = o.expect(exitOK, "nodes")
				require.Regexp(o.t, `worker1 .*debian/12`, stdout)
				o.expect(exitOK, "step disarm worker1")
			})
		})
	}
}

func TestUpgradeAndRollbackWithoutCSM(t *testing.T) {
	onKubeadmCluster(t, withoutBMCs, func(o operator) {
		o.expect(exitOK, "rebuild worker1 --image debian:12 --confirm worker1")
		const upgrade = "upgrade --all --accept master[1-3]:restart=trusted --confirm lab:6"
		o.expectNoChange(exitRefused, upgrade+" --image debian/99")

		stdout, stderr := o.expect(exitOK, upgrade+" --image debian/13")
		require.NotRegexp(o.t, csmWords, stdout+stderr)
		require.Equal(o.t, "debian/13", o.runningImage("master3"))
		require.Equal(o.t, "debian/13", o.runningImage("worker1"))

		o.expect(exitOK, "rollback worker1 --confirm worker1")
		require.Equal(o.t, "debian/12", o.runningImage("worker1"))
	})
}

func TestDiskFlagNamesTheDisksOfOneNode(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		system, data := o.diskIDs("worker1")
		o.expectNoChange(exitUsage, "rebuild worker1 --disk worker1=")
		refusedFlags := []string{
			"worker1 worker2 --disk " + system, "worker1 --disk /dev/sda", "worker1 --disk worker2=" + system,
			"worker1 --disk serial-none",
		}
		for _, flags := range refusedFlags {
			o.expectNoChange(exitRefused, "rebuild --dry-run "+flags)
		}

		_, otherData := o.diskIDs("worker2")
		next := o.expectConfirmed(exitRefused, "rebuild worker1 worker2 --disk worker1="+system+" --disk worker1="+data)
		_, stderr := o.expect(exitOK, giveReasons(o.findCommand(next, "--accept worker1:data:"))+" --confirm lab:2")

		require.NotRegexp(o.t, `Disks to keep:\n +`+data, stderr)
		require.Regexp(o.t, `Disks to keep:\n +`+otherData, stderr)
		require.Empty(o.t, o.Machine("worker1").BlockDevice("/dev/sdb").Children)
		require.NotEmpty(o.t, o.Machine("worker2").BlockDevice("/dev/sdb").Children)
	})
}

// The advice leads to --disk, both for a new command and for a job that was refused. No advised
// command chooses a disk by itself.
func TestAdviceAsksForTheDisksOfADeadNode(t *testing.T) {
	tests := map[string]func(operator) string{
		"new command":  func(operator) string { return "rebuild worker1" },
		"existing job": func(o operator) string { return "continue " + o.detach("rebuild worker1 --confirm worker1") },
	}
	for name, prepareCommand := range tests {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				system, _ := o.diskIDs("worker1")
				o.expect(exitOK, "backup worker1")
				command := prepareCommand(o)
				o.turnOff("worker1")

				_, next := o.runConfirmed(command)
				command = o.findCommand(next, "--unreachable worker1 --disk worker1=ID")
				code, _ := o.runConfirmed(command)
				require.Equal(o.t, exitRefused, code)
				require.Equal(o.t, 1, o.Machine("worker1").Generation())

				command = strings.Replace(command, "worker1=ID", system, 1)
				_, stderr := o.expect(exitOK, command+" --confirm worker1")
				require.Regexp(o.t, `Disks to erase during the installation.*\n +`+system, stderr)
				require.NotRegexp(o.t, csmWords, stderr)
				require.Equal(o.t, 2, o.Machine("worker1").Generation())
				require.NotEmpty(o.t, o.Machine("worker1").BlockDevice("/dev/sdb").Children)
			})
		})
	}
}

func TestAdviceBringsBackANodeWhoseInstallerFailed(t *testing.T) {
	tests := []fakes.InstallerFault{
		fakes.InstallerHangsBeforeAsking, fakes.InstallerHangsAfterBegin, fakes.InstallerFails,
	}
	for _, fault := range tests {
		t.Run(string(fault), func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.Machine("worker1").BreakInstaller(fault)
				code, next := o.runConfirmed("rebuild worker1")
				require.NotEqual(o.t, exitOK, code)

				for range 3 {
					if code == exitOK {
						break
					}
					time.Sleep(10 * time.Minute) // let a boot that has begun finish
					slices.Reverse(next)         // a node that stays unreachable needs the alternative
					code, next = o.runConfirmed(o.findCommand(next, "continue"))
				}

				require.Equal(o.t, exitOK, code, fault)
				require.NoError(o.t, ncn.CheckHealthy(o.t.Context(), o.site.Host("worker1")))
			})
		})
	}
}

func TestAdviceRebuildsAFailedInstallationBeforeItContinues(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.Machine("worker1").BreakInstaller(fakes.InstallerFails)

		_, stderr := o.expect(exitFailed, "rebuild worker1 --confirm worker1 --quiet")
		failure := parseFailure(o.t, stderr)
		require.Regexp(o.t, `^rebuild worker1 --unreachable worker1.*\ncontinue \S+$`, failure.nextText())

		o.expect(exitOK, "rebuild worker1 --unreachable worker1 --confirm worker1 --quiet")
		installed := o.Machine("worker1").Generation()
		o.expectConfirmed(exitOK, failure.next[1])
		require.Equal(o.t, installed, o.Machine("worker1").Generation())
	})
}

// buildFlag is an installer that erases disks without asking for admission, like
// installer.commands.
type buildFlag struct{ *fakes.Cluster }

func (buildFlag) Check(context.Context, ncn.InstallOrder) error { return nil }

func (b buildFlag) Arm(ctx context.Context, o ncn.InstallOrder) error {
	return b.SetBuildFlag(ctx, o.Node.Name, ncn.ImageRef{Path: "debian", Version: "12"})
}

func (b buildFlag) Disarm(ctx context.Context, n lifecycle.Node) error {
	return b.ClearBuildFlag(ctx, n.Name)
}

func (buildFlag) RequiresAdmission() bool { return false }

func (buildFlag) Admit(context.Context, ncn.InstallOrder) error { return errors.ErrUnsupported }

func (b buildFlag) Status(ctx context.Context, n lifecycle.Node) (ncn.InstallStatus, error) {
	next, err := b.BuildFlag(ctx, n.Name)
	return ncn.InstallStatus{Next: next}, err
}

func TestPlanSaysThatDisksAreNotEnforced(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.site.Installer = buildFlag{o.Cluster}
		system, data := o.diskIDs("worker1")
		o.expectNoChange(exitRefused, "rebuild worker1 --confirm worker1 --accept disk:"+data+"=x --disk "+system)
		code, next := o.runConfirmed("rebuild worker1")
		require.Equal(o.t, exitRefused, code)
		command := giveReasons(o.findCommand(next, "--accept worker1:disk:"+data))

		plan, _ := o.expectNoChange(exitOK, command+" --dry-run")
		_, stderr := o.expect(exitOK, command+" --confirm worker1")

		for _, text := range []string{plan, stderr} {
			require.Contains(o.t, text, "disks are not enforced")
			require.NotContains(o.t, text, "Disks to keep:")
		}
		require.Equal(o.t, 2, o.Machine("worker1").Generation())
	})
}

func TestServeRespondsToBootingNodes(t *testing.T) {
	otherServer, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() {
		_ = (&http.Server{Handler: http.NotFoundHandler(), ReadHeaderTimeout: waitTimeout}).Serve(otherServer)
	}()

	file := filepath.Join(t.TempDir(), "site.yaml")
	url := "http://" + otherServer.Addr().String()
	require.NoError(t, os.WriteFile(file, []byte(`{cluster: c, inventory: file, nodes: {n1: {role: worker}},
  kubeconfig: k, ssh: {key: k, knownHosts: k}, journal: journal, backups: backups,
  installer: {join: self, netboot: {url: "`+url+`", root: ., image: debian/12, ownLogin: true}}}`), 0o600))
	serve := func(ctx context.Context) int {
		return run(ctx, []string{"--site", file, "serve"}, strings.NewReader(""), io.Discard, t.Output(), noEnv)
	}

	require.Equal(t, exitRefused, serve(t.Context()), "another program has the port")
	require.NoError(t, otherServer.Close())

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan int, 1)
	go func() { ended <- serve(ctx) }()
	defer func() { stop(); <-ended }()

	require.Eventually(t, func() bool {
		resp, err := http.Get(url + "/boot/ipxe")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}, waitTimeout, 10*time.Millisecond)
}
