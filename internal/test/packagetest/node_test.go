package packagetest

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var images = flag.String("images", "", "the directory that images.sh has built")

// manager is a package manager, with the shell commands that prepare a node for it.
type manager struct {
	name    string
	shell   string            // what sh is on its distributions
	setup   string            // also adds settings that would mislead a careless script
	addRepo string            // given $name and $url
	holds   map[string]string // the ways to hold the packages in $names
}

var managers = []manager{{
	name: "apt", shell: "dash",
	setup: `rm -f /etc/apt/sources.list /etc/apt/apt.conf.d/*mmdebstrap
		echo 'quiet "2"; Acquire::Retries "0";' >/etc/apt/apt.conf.d/test`,
	addRepo: `echo "deb [trusted=yes] $url ./" >"/etc/apt/sources.list.d/$name.list"`,
	holds:   map[string]string{"hold": `apt-mark hold $names`},
}, {
	name: "dnf", shell: "bash --posix",
	setup: `rm /etc/debian_version /usr/bin/zypper
		rm /usr/lib/python3/dist-packages/dnf-plugins/local.py # would add a repository
		mkdir /etc/yum.repos.d
		cd /etc/dnf
		printf '%s\n' [main] reposdir=/etc/yum.repos.d best=False assumeyes=True color=always >dnf.conf
		printf '%s\n' [main] enabled=1 locklist=/etc/dnf/locks >plugins/versionlock.conf
		: >locks`,
	addRepo: `printf '%s\n' "[$name]" "name=$name" "baseurl=$url" gpgcheck=0 skip_if_unavailable=True \
		>"/etc/yum.repos.d/$name.repo"`,
	holds: map[string]string{
		"exclude": `echo "excludepkgs=$names" >>/etc/dnf/dnf.conf`, "versionlock": "dnf versionlock add $names",
	},
}, {
	name: "zypper", shell: "bash --posix",
	setup:   "rm /etc/debian_version",
	addRepo: `zypper addrepo --no-gpgcheck --name "Test | $name" "$url" "$name"`,
	holds:   map[string]string{"lock": `zypper addlock $names`},
}}

// pkg is a package for any of the managers.
type pkg struct {
	name, version string
	needs         string // another package
	replaces      string // only for rpm
	before, after string // scripts around the unpacking
	setting       string // the content of the configuration file /etc/NAME.conf; only for apt
	field         string // a further line for the control file; only for apt
}

// node is a chroot with two repositories, which have the same packages.
type node struct {
	manager
	t            *testing.T
	dir          string
	secondMirror *httptest.Server
}

func newNodeWithoutRepositories(t *testing.T, m manager) *node {
	n := &node{manager: m, t: t, dir: t.TempDir()}
	for _, name := range []string{"changes/srv/mirror", "work", "root"} {
		require.NoError(t, os.MkdirAll(filepath.Join(n.dir, name), 0o755))
	}
	n.mustRun(m.setup)
	return n
}

// newNode returns a node on which the packages are installed.
func newNode(t *testing.T, m manager, installed ...pkg) *node {
	n := newNodeWithoutRepositories(t, m)
	n.addMirror("first")
	n.secondMirror = n.addMirror("second")

	n.publish(append(installed, pkg{name: "base", version: "1"})...)
	if n.usesRPM() {
		n.mustRun("rpm --install /srv/mirror/*.rpm")
	} else {
		n.mustRun("dpkg --install /srv/mirror/*.deb")
	}
	return n
}

func (n *node) usesRPM() bool { return n.name != "apt" }

// path returns where the test finds a file that was written on the node.
func (n *node) path(name string) string { return filepath.Join(n.dir, "changes", name) }

func (n *node) addMirror(name string) *httptest.Server {
	files := http.FileServer(http.Dir(n.path("/srv/mirror")))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("If-Modified-Since") // the index may change twice in a second
		files.ServeHTTP(w, r)
	}))
	n.t.Cleanup(server.Close)
	n.mustRun(n.addRepo, "name="+name, "url="+server.URL)
	return server
}

// The package base stands for the distribution.
const buildRPM = `cat >/tmp/spec <<END
Name: $name
Version: $version
Release: 1
Summary: test
License: none
BuildArch: noarch
${needs:+Requires: $needs}
${replaces:+Obsoletes: $replaces}
$([ "$name" != base ] || echo 'Provides: /bin/sh, system-release, system-release(releasever) = 1')
%description
%pre
${before:-:}
%post
${after:-:}
%files
END
rpmbuild -bb --define '_rpmdir /srv/mirror' --define "_rpmfilename $name-$version.rpm" /tmp/spec`

const buildDeb = `cd "$(mktemp -d)"
mkdir -m 755 DEBIAN etc
printf '%s\n' "Package: $name" "Version: $version-1" 'Architecture: all' 'Maintainer: test' 'Description: test' \
	${needs:+"Depends: $needs"} ${field:+"$field"} >DEBIAN/control
printf '#!/bin/sh\n%s\n' "$before" >DEBIAN/preinst
printf '#!/bin/sh\n%s\n' "$after" >DEBIAN/postinst
chmod 755 . DEBIAN/*inst
echo "$setting" >"etc/$name.conf"
echo "/etc/$name.conf" >DEBIAN/conffiles
file=$name-$version.deb
dpkg-deb -Znone --build . "/srv/mirror/$file"
cd /srv/mirror
printf '%s\n' "$(dpkg-deb --field "$file")" "Filename: $file" "Size: $(stat -c %s "$file")" \
	"SHA256: $(sha256sum "$file" | cut -c-64)" '' >>Packages`

// publish adds packages to the mirrors.
func (n *node) publish(packages ...pkg) {
	build := buildDeb
	if n.usesRPM() {
		build = buildRPM
	}
	for _, p := range packages {
		n.mustRun(build, "name="+p.name, "version="+p.version, "needs="+p.needs, "replaces="+p.replaces,
			"before="+p.before, "after="+p.after, "setting="+p.setting, "field="+p.field)
	}
	if n.usesRPM() {
		n.mustRun("createrepo_c --general-compress-type=gz /srv/mirror")
	}
}

func (n *node) version(name string) string {
	if n.usesRPM() {
		return n.mustRun("rpm -q --qf '%{VERSION}' " + name)
	}
	return n.mustRun("dpkg-query -Wf '${source:Upstream-Version}' " + name)
}

// run runs a shell script on the node, with additional environment variables.
func (n *node) run(script string, env ...string) (output string, err error) {
	const enter = `mount -t overlay -o "lowerdir=$1,upperdir=changes,workdir=work" overlay root
		mount -t proc proc root/proc
		exec chroot root sh -ec "$2"`
	ctx, cancel := context.WithTimeout(n.t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-ec", enter, "sh",
		filepath.Join(*images, "root"), script)
	cmd.Dir, cmd.WaitDelay = n.dir, time.Minute
	cmd.Env = append(env, "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root")

	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (n *node) mustRun(script string, env ...string) string {
	out, err := n.run(script, env...)
	require.NoError(n.t, err, "%s\n%s", script, out)
	return out
}

func readScript(t *testing.T) string {
	script, err := os.ReadFile("../../../ncn/internal/script/patch.sh")
	require.NoError(t, err)
	return string(script)
}

// patch runs patch.sh for a user whose language is German.
func (n *node) patch(mode string, guard bool) (output string, err error) {
	return n.run(fmt.Sprintf(`printf 'guard=%t\nmode=%s\n' | %s -c "$script"`, guard, mode, n.shell),
		"script="+readScript(n.t), "LANG=C.UTF-8", "LANGUAGE=de")
}

// mustPatch returns the last line of patch.sh, which runs with the guard.
func (n *node) mustPatch(mode string) string {
	out, err := n.patch(mode, true)
	require.NoError(n.t, err, out)
	return out[strings.LastIndex(out, "\n")+1:]
}

// mustFail returns the output of patch.sh, which runs with the guard.
func (n *node) mustFail(mode string) string {
	out, err := n.patch(mode, true)
	require.Error(n.t, err, out)
	require.NotRegexp(n.t, `(?m)^packages: `, out)
	return out
}
