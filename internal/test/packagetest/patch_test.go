package packagetest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	shop1, shop2 = pkg{name: "shop", version: "1"}, pkg{name: "shop", version: "2"}
	web1, web2   = pkg{name: "web", version: "1"}, pkg{name: "web", version: "2"}
)

func TestPatchScript(t *testing.T) {
	if *images == "" {
		t.Skip("needs images; run `make -C internal/test package-managers`")
	}

	for _, m := range managers {
		run := func(name string, test func(*testing.T, manager)) {
			t.Run(m.name+"-"+name, func(t *testing.T) {
				t.Parallel()
				test(t, m)
			})
		}
		run("no-repositories", testNoRepositories)
		run("dead-mirror", testOneDeadMirror)
		run("download", testInstallationUsesTheDownload)
		run("uninstallable", testUninstallableUpdateIsHeldBack)
		run("script-before", testScriptFailsBeforeUnpacking)
		run("script-after", testScriptFailsAfterUnpacking)
		run("guard", testGuardRefusesMinorUpgrades)
		run("guard-new-name", testGuardSeesAVersionInTheName)
		for way, command := range m.holds {
			run(way, func(t *testing.T, m manager) { testHold(t, m, command) })
		}

		if m.name != "apt" {
			run("renamed", testRenamedPackageIsPending)
			continue
		}
		run("phased", testPhasedUpdateIsHeldBack)
		run("conffile", testEditedConfigurationIsKept)
		run("interrupted", testInterruptedDpkgIsNoSuccess)
		run("many-packages", testManyInstalledPackages)
	}
}

func testNoRepositories(t *testing.T, m manager) {
	n := newNodeWithoutRepositories(t, m)

	require.Regexp(t, "no (enabled )?repositories", n.mustFail("list"))
}

func testOneDeadMirror(t *testing.T, m manager) {
	n := newNode(t, m, shop1)
	require.Equal(t, "packages: 0 pending; 0 held back", n.mustPatch("list"), "the node is up to date")
	n.secondMirror.Close()

	out := n.mustFail("list")

	require.Contains(t, out, strings.TrimPrefix(n.secondMirror.URL, "http://"))
}

// The long name would wrap a narrow table.
func testInstallationUsesTheDownload(t *testing.T, m manager) {
	library := "lib" + strings.Repeat("long", 20)
	n := newNode(t, m, shop1, web1)
	n.publish(pkg{name: "shop", version: "2", needs: library}, pkg{name: library, version: "1"})
	require.Equal(t, "packages: 2 pending ("+library+", shop); 0 held back", n.mustPatch("list"))
	require.Empty(t, n.mustRun("find /var/cache -name 'shop*'"), "listing downloads no package")

	n.mustPatch("download")

	require.Equal(t, "1", n.version("shop"))
	n.mustRun("rm -f /srv/mirror/*.deb /srv/mirror/*.rpm")

	require.Equal(t, "packages: 2 changed ("+library+", shop); 0 held back", n.mustPatch("install"))
	require.Equal(t, "2", n.version("shop"))
	require.Equal(t, "packages: 0 changed; 0 held back", n.mustPatch("install"))
}

func testHold(t *testing.T, m manager, hold string) {
	n := newNode(t, m, shop1, web1, pkg{name: "current", version: "1"})
	n.mustRun(hold, "names=web current")
	n.publish(shop2, web2)

	require.Equal(t, "packages: 1 changed (shop); 1 held back (web)", n.mustPatch("install"))
	require.Equal(t, "1", n.version("web"))
}

func testUninstallableUpdateIsHeldBack(t *testing.T, m manager) {
	n := newNode(t, m, shop1, web1)
	n.publish(shop2, pkg{name: "web", version: "2", needs: "missing"})

	require.Equal(t, "packages: 1 changed (shop); 1 held back (web)", n.mustPatch("install"))
}

const failUntilRepaired = "test -e /etc/repaired"

func testScriptFailsBeforeUnpacking(t *testing.T, m manager) {
	n := newNode(t, m, shop1)
	n.publish(pkg{name: "shop", version: "2", before: failUntilRepaired})

	require.Contains(t, n.mustFail("install"), "shop")

	n.mustRun("touch /etc/repaired")
	require.Equal(t, "packages: 1 changed (shop); 0 held back", n.mustPatch("install"))
}

func testScriptFailsAfterUnpacking(t *testing.T, m manager) {
	n := newNode(t, m, shop1)
	n.publish(pkg{name: "shop", version: "2", after: failUntilRepaired})

	require.Contains(t, n.mustFail("install"), "shop")

	n.mustRun("touch /etc/repaired")
	want := "packages: 1 changed (shop); 0 held back"
	if n.usesRPM() { // rpm counts the package as installed, and does not repeat its script
		want = "packages: 0 changed; 0 held back"
	}
	require.Equal(t, want, n.mustPatch("install"))
}

func testGuardRefusesMinorUpgrades(t *testing.T, m manager) {
	n := newNode(t, m, pkg{name: "kubelet", version: "1.3.1"}, pkg{name: "containerd.io", version: "1.7.1"},
		pkg{name: "kubernetes-cni", version: "1.1.0"})
	n.publish(pkg{name: "kubelet", version: "1.3.2"}, pkg{name: "kubernetes-cni", version: "1.2.0"})
	require.Equal(t, "packages: 2 pending (kubelet, kubernetes-cni); 0 held back", n.mustPatch("list"))
	n.publish(pkg{name: "kubelet", version: "1.30.0"}, pkg{name: "containerd.io", version: "2.0.0"})

	out := n.mustFail("install")

	require.Regexp(t, `kubelet would move from 1\.3\.1-1 to (0:)?1\.30\.0-1`, out)
	require.Contains(t, out, "containerd.io would move")
	require.Equal(t, "1.3.1", n.version("kubelet"))

	out, err := n.patch("install", false)
	require.NoError(t, err, out)
	require.Equal(t, "1.30.0", n.version("kubelet"))
}

func testGuardSeesAVersionInTheName(t *testing.T, m manager) {
	n := newNode(t, m, shop1, pkg{name: "kubernetes1.34-kubelet", version: "1.34.1"})
	n.publish(pkg{name: "shop", version: "2", needs: "kubernetes1.35-kubelet"},
		pkg{name: "kubernetes1.35-kubelet", version: "1.35.0"})

	require.Contains(t, n.mustFail("list"), "kubernetes1.35-kubelet would move from 1.34.1")
}

func testRenamedPackageIsPending(t *testing.T, m manager) {
	n := newNode(t, m, shop1)
	n.publish(pkg{name: "store", version: "2", replaces: "shop"})

	require.Equal(t, "packages: 1 changed (store); 0 held back", n.mustPatch("install"))
}

func testPhasedUpdateIsHeldBack(t *testing.T, m manager) {
	n := newNode(t, m, shop1, web1)
	n.mustRun(`ln -sf false /usr/bin/ischroot; printf '%032d\n' 1 >/etc/machine-id`) // a chroot has no phases
	n.publish(shop2, pkg{name: "web", version: "2", field: "Phased-Update-Percentage: 0"})

	require.Equal(t, "packages: 1 changed (shop); 1 held back (web)", n.mustPatch("install"))
}

func testEditedConfigurationIsKept(t *testing.T, m manager) {
	n := newNode(t, m, shop1, web1)
	n.mustRun("echo edited >/etc/shop.conf")
	n.publish(pkg{name: "shop", version: "2", setting: "new"}, pkg{name: "web", version: "2", setting: "new"})

	n.mustPatch("install")

	require.Equal(t, "edited\nnew", n.mustRun("cat /etc/shop.conf /etc/web.conf"))
}

func testInterruptedDpkgIsNoSuccess(t *testing.T, m manager) {
	n := newNode(t, m, shop1)
	n.publish(pkg{name: "shop", version: "2", after: failUntilRepaired + " || kill -KILL $PPID"})
	n.mustFail("install")

	require.Contains(t, n.mustPatch("list"), "pending (dpkg")
	require.Contains(t, n.mustFail("download"), "dpkg --configure -a")
}

// Their names exceed the 128 KiB that Linux allows for one argument.
func testManyInstalledPackages(t *testing.T, m manager) {
	n := newNode(t, m, shop1)
	n.mustRun(`entry='Status: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test'
		printf "Package: filler%060d\n$entry\n\n" $(seq 2500) >>/var/lib/dpkg/status`)
	n.publish(shop2)

	require.Equal(t, "packages: 1 changed (shop); 0 held back", n.mustPatch("install"))
}
