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
	"github.com/ncnkit/lifecycle/power"
)

// csmWords are untrue at a site without CSM.
const csmWords = `(?i)xname|\bBSS\b|\bCFS\b|\bwipe|erases all|Site\.[A-Z]|\(option `

// onKubeadmSite has a site with the installer netboot. The clock starts an hour after the nodes.
func onKubeadmSite(t *testing.T, hasBMCs bool, test func(operator)) {
	inBubble(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, NoBMC: !hasBMCs, Masters: 3, Workers: 3})
		time.Sleep(time.Hour)
		test(operator{w, t, w.Site()})
	})
}

func (o operator) diskIDs(node string) (system, data string) {
	m := o.Machine(node)
	return "wwn-" + m.BlockDevice("/dev/sda").WWN, "wwn-" + m.BlockDevice("/dev/sdb").WWN
}

func (o operator) runningImage(node string) string {
	states, err := o.site.NodeStates(o.t.Context(), node)
	require.NoError(o.t, err)
	return states[0].RunningImage
}

func (o operator) turnOff(node string) {
	bmc := power.BMC{Host: o.Machine(node).BMC()}
	require.NoError(o.t, power.TurnOff(fakes.AllowUnsafe(o.t.Context()), o.site.Power, bmc))
	time.Sleep(time.Hour)
}

// nextWith returns the advised command that has a flag.
func (o operator) nextWith(flag string, next []string) string {
	for _, command := range next {
		if strings.Contains(command, flag) {
			return command
		}
	}
	require.Fail(o.t, "no advice has "+flag, next)
	return ""
}

func TestOneCommandRebuildsANodeWithoutCSM(t *testing.T) {
	for _, hasBMCs := range []bool{true, false} {
		onKubeadmSite(t, hasBMCs, func(o operator) {
			for _, node := range []string{"worker1", "master2"} {
				system, data := o.diskIDs(node)
				shown := `(?s)Disks to erase during the installation[^\n]*\n +` + system + `[^\n]*\n +Disks to keep:\n +` + data
				command := "rebuild " + node
				if node == "master2" && !hasBMCs {
					o.expectNoChange(exitRefused, command+" --confirm "+node)
					command += " --accept restart=trusted"
				}
				plan, _ := o.expectNoChange(exitOK, command+" --dry-run")
				out, said := o.expect(exitOK, command+" --confirm "+node)
				require.Regexp(o.t, shown, plan)
				require.Regexp(o.t, shown, said)
				require.NotRegexp(o.t, csmWords+"|not enforced", plan+out+said)
				require.Equal(o.t, 2, o.Machine(node).Generation())
			}
			code, out, said := o.run("doctor")
			require.Equal(o.t, exitOK, code, out)
			require.Regexp(o.t, `CAN RETURN`, out)
			require.NotRegexp(o.t, csmWords, out+said)
			out, _ = o.expect(exitOK, "nodes")
			require.Regexp(o.t, `worker1 .*debian/12`, out)
			o.expect(exitOK, "step disarm worker1")
		})
	}
}

func TestUpgradeAndRollbackWithoutCSM(t *testing.T) {
	onKubeadmSite(t, false, func(o operator) {
		o.expect(exitOK, "rebuild worker1 --image debian:12 --confirm worker1")
		const upgrade = "upgrade --all --accept master[1-3]:restart=trusted --confirm lab:6"
		o.expectNoChange(exitRefused, upgrade+" --image debian/99")
		out, said := o.expect(exitOK, upgrade+" --image debian/13")
		require.NotRegexp(o.t, csmWords, out+said)
		require.Equal(o.t, "debian/13", o.runningImage("master3"))
		require.Equal(o.t, "debian/13", o.runningImage("worker1"))
		o.expect(exitOK, "rollback worker1 --confirm worker1")
		require.Equal(o.t, "debian/12", o.runningImage("worker1"))
	})
}

func TestDiskFlagNamesTheDisksOfOneNode(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		system, data := o.diskIDs("worker1")
		o.expectNoChange(exitUsage, "rebuild worker1 --disk worker1=")
		for _, flags := range []string{
			"worker1 worker2 --disk " + system, "worker1 --disk /dev/sda", "worker1 --disk worker2=" + system,
			"worker1 --disk serial-none",
		} {
			o.expectNoChange(exitRefused, "rebuild --dry-run "+flags)
		}
		_, otherData := o.diskIDs("worker2")
		next := o.requireCode(exitRefused, "rebuild worker1 worker2 --disk worker1="+system+" --disk worker1="+data)
		_, said := o.expect(exitOK, giveReasons(o.nextWith("--accept worker1:data:", next))+" --confirm lab:2")
		require.NotRegexp(o.t, `Disks to keep:\n +`+data, said)
		require.Regexp(o.t, `Disks to keep:\n +`+otherData, said)
		require.Empty(o.t, o.Machine("worker1").BlockDevice("/dev/sdb").Children)
		require.NotEmpty(o.t, o.Machine("worker2").BlockDevice("/dev/sdb").Children)
	})
}

// The advice leads to --disk, both for a new command and for a job that was refused. No advised
// command chooses a disk by itself.
func TestAdviceAsksForTheDisksOfADeadNode(t *testing.T) {
	for _, isDetached := range []bool{false, true} {
		onKubeadmSite(t, true, func(o operator) {
			system, _ := o.diskIDs("worker1")
			o.expect(exitOK, "step backup worker1")
			command := "rebuild worker1"
			if isDetached {
				command = "continue " + o.detach("rebuild worker1 --confirm worker1")
			}
			o.turnOff("worker1")
			_, next := o.runCommand(command)
			command = o.nextWith("--unreachable worker1 --disk worker1=ID", next)
			code, _ := o.runCommand(command)
			require.Equal(o.t, exitRefused, code)
			require.Equal(o.t, 1, o.Machine("worker1").Generation())

			command = strings.Replace(command, "worker1=ID", system, 1)
			_, said := o.expect(exitOK, command+" --confirm worker1")
			require.Regexp(o.t, `Disks to erase during the installation.*\n +`+system, said)
			require.NotRegexp(o.t, csmWords, said)
			require.Equal(o.t, 2, o.Machine("worker1").Generation())
			require.NotEmpty(o.t, o.Machine("worker1").BlockDevice("/dev/sdb").Children)
		})
	}
}

func TestAdviceBringsBackANodeWhoseInstallerFailed(t *testing.T) {
	for _, fault := range []fakes.InstallerFault{
		fakes.InstallerHangsBeforeAsking, fakes.InstallerHangsAfterBegin, fakes.InstallerFails,
	} {
		onKubeadmSite(t, true, func(o operator) {
			o.Machine("worker1").BreakInstaller(fault)
			code, next := o.runCommand("rebuild worker1")
			require.NotEqual(o.t, exitOK, code)
			for range 3 {
				if code == exitOK {
					break
				}
				time.Sleep(10 * time.Minute)
				slices.Reverse(next) // a node that stays unreachable needs the alternative
				code, next = o.runCommand(o.nextWith("continue", next))
			}
			require.Equal(o.t, exitOK, code, fault)
			require.NoError(o.t, ncn.CheckHealthy(o.t.Context(), o.site.Host("worker1")))
		})
	}
}

func TestAdviceRebuildsAFailedInstallationBeforeItContinues(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		o.Machine("worker1").BreakInstaller(fakes.InstallerFails)
		_, said := o.expect(exitFailed, "rebuild worker1 --confirm worker1 --quiet")
		failure := parseFailure(o.t, said)
		require.Regexp(o.t, `^rebuild worker1 --unreachable worker1.*\ncontinue \S+$`, failure.nextText())

		o.expect(exitOK, "rebuild worker1 --unreachable worker1 --confirm worker1 --quiet")
		installed := o.Machine("worker1").Generation()
		o.requireCode(exitOK, failure.next[1])
		require.Equal(o.t, installed, o.Machine("worker1").Generation())
	})
}

// buildFlag is an installer that does not ask, like that of installer.commands.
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
	onKubeadmSite(t, true, func(o operator) {
		o.site.Installer = buildFlag{o.Cluster}
		system, data := o.diskIDs("worker1")
		o.expectNoChange(exitRefused, "rebuild worker1 --confirm worker1 --accept disk:"+data+"=x --disk "+system)
		code, next := o.runCommand("rebuild worker1")
		require.Equal(o.t, exitRefused, code)
		command := giveReasons(o.nextWith("--accept worker1:disk:"+data, next))
		plan, _ := o.expectNoChange(exitOK, command+" --dry-run")
		_, said := o.expect(exitOK, command+" --confirm worker1")
		for _, text := range []string{plan, said} {
			require.Contains(o.t, text, "disks are not enforced")
			require.NotContains(o.t, text, "Disks to keep:")
		}
		require.Equal(o.t, 2, o.Machine("worker1").Generation())
	})
}

func TestServeAnswersNodesThatBoot(t *testing.T) {
	stranger, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() {
		_ = (&http.Server{Handler: http.NotFoundHandler(), ReadHeaderTimeout: patience}).Serve(stranger)
	}()
	file, url := filepath.Join(t.TempDir(), "site.yaml"), "http://"+stranger.Addr().String()
	require.NoError(t, os.WriteFile(file, []byte(`{cluster: c, inventory: file, nodes: {n1: {role: worker}},
  kubeconfig: k, ssh: {key: k, knownHosts: k}, journal: journal, backups: backups,
  installer: {join: self, netboot: {url: "`+url+`", root: ., image: debian/12, ownLogin: true}}}`), 0o600))
	serve := func(ctx context.Context) int {
		return run(ctx, []string{"--site", file, "serve"}, strings.NewReader(""), io.Discard, t.Output(), noEnv)
	}
	require.Equal(t, exitRefused, serve(t.Context()), "another program has the port")
	require.NoError(t, stranger.Close())

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan int, 1)
	go func() { ended <- serve(ctx) }()
	defer func() { stop(); <-ended }()
	require.Eventually(t, func() bool {
		resp, err := http.Get(url + "/boot/ipxe")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}, patience, 10*time.Millisecond)
}
