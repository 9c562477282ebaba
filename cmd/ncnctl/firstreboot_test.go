package main

import (
	"crypto/ed25519"
	"encoding/pem"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/sitefile"
)

func useEmptyHome(t *testing.T) string {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("KUBECONFIG", "")
	t.Setenv("SSH_AUTH_SOCK", "")
	return home
}

// workstation has $KUBECONFIG and the host keys of a lab, but no SSH key and no site file.
type workstation struct {
	*lab.Lab
	t             *testing.T
	sshDir        string
	key, otherKey any // the nodes accept only the first
}

func newWorkstation(t *testing.T) workstation {
	l := startLab(t, lab.Config{Kubeadm: true, Masters: 1, Workers: 2})
	key, err := ssh.ParseRawPrivateKey([]byte(readLabFile(t, l, "id_ed25519")))
	require.NoError(t, err)
	w := workstation{Lab: l, t: t, sshDir: filepath.Join(useEmptyHome(t), ".ssh"), key: key}
	w.otherKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

	t.Setenv("KUBECONFIG", loadSite(t, l).File.Kubeconfig)
	require.NoError(t, os.Remove(l.SiteFile()))
	require.NoError(t, os.Mkdir(w.sshDir, 0o700))
	w.write("known_hosts", readLabFile(t, l, "known_hosts"))
	return w
}

func (w workstation) write(name, text string) {
	require.NoError(w.t, os.WriteFile(filepath.Join(w.sshDir, name), []byte(text), 0o600))
}

// writeConfig keeps ssh away from the developer's files, which it finds without $HOME.
func (w workstation) writeConfig(text string) {
	if _, err := exec.LookPath("ssh"); err != nil {
		w.t.Skip("needs ssh")
	}
	w.write("config", text+"Host *\n UserKnownHostsFile "+w.sshDir+"/known_hosts\n GlobalKnownHostsFile none\n")
}

func (w workstation) writeKey(name string, key any) {
	block, err := ssh.MarshalPrivateKey(key, "")
	require.NoError(w.t, err)
	w.write(name, string(pem.EncodeToMemory(block)))
}

func (w workstation) writeEncryptedKey(name string, key any) {
	block, err := ssh.MarshalPrivateKeyWithPassphrase(key, "", []byte("example"))
	require.NoError(w.t, err)
	w.write(name, string(pem.EncodeToMemory(block)))
}

func (w workstation) startAgent(keys ...any) {
	keyring := agent.NewKeyring()
	for _, key := range keys {
		require.NoError(w.t, keyring.Add(agent.AddedKey{PrivateKey: key}))
	}

	w.t.Chdir(w.t.TempDir()) // an absolute path may be too long for a socket
	w.t.Setenv("SSH_AUTH_SOCK", "agent")
	listener, err := net.Listen("unix", "agent")
	require.NoError(w.t, err)
	w.t.Cleanup(func() { listener.Close() })

	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() { _ = agent.ServeAgent(keyring, conn); conn.Close() }()
		}
	}()
}

func (w workstation) run(want int, command string) string {
	w.t.Helper()
	return requireExit(w.t, w.Lab, want, strings.Fields(command)...)
}

// readLogin returns the site file's SSH settings, with paths that are relative to ~/.ssh.
func (w workstation) readLogin() sitefile.SSH {
	s := loadSite(w.t, w.Lab).File.SSH
	shorten := func(path string) string { return strings.TrimPrefix(path, w.sshDir+"/") }
	return sitefile.SSH{User: s.User, Sudo: s.Sudo, Agent: s.Agent, Key: shorten(s.Key), Config: shorten(s.Config)}
}

// Every user of the lab's nodes has root's privileges. `make -C internal/test kubelets` covers
// sudo.
func TestInitRecordsTheLoginThatWorks(t *testing.T) {
	me := osUser()
	tests := map[string]struct {
		setUp func(workstation)
		want  sitefile.SSH
	}{
		"the second of two keys": {func(w workstation) {
			w.writeKey("id_ed25519", w.otherKey)
			w.writeKey("id_rsa", w.key)
		}, sitefile.SSH{User: me, Key: "id_rsa"}},
		"an encrypted key in the agent": {func(w workstation) {
			w.writeEncryptedKey("id_ecdsa", w.key)
			w.startAgent(w.key)
		}, sitefile.SSH{User: me, Agent: true}},
		"the sixth key of the agent, and an unrelated key": {func(w workstation) {
			w.writeKey("id_ed25519", w.otherKey)
			var keys []any
			for i := range byte(5) {
				keys = append(keys, ed25519.NewKeyFromSeed(append(make([]byte, ed25519.SeedSize-1), i+1)))
			}
			w.startAgent(append(keys, w.key)...)
		}, sitefile.SSH{User: me, Agent: true}},
		"an IdentityFile, and an unrelated key": {func(w workstation) {
			w.writeKey("id_ed25519", w.otherKey)
			w.writeKey("cluster", w.key)
			w.writeConfig("IdentityFile ~/.ssh/cluster\n")
		}, sitefile.SSH{User: me, Config: "config"}},
		"an IdentityFile for only some nodes": {func(w workstation) {
			w.writeKey("id_rsa", w.key)
			w.writeKey("cluster", w.key)
			w.writeConfig("Host master*\n IdentityFile ~/.ssh/cluster\n")
		}, sitefile.SSH{User: me, Config: "config", Key: "id_rsa"}},
		"an unrelated agent": {func(w workstation) {
			w.writeKey("id_rsa", w.key)
			w.startAgent(w.otherKey)
		}, sitefile.SSH{User: me, Key: "id_rsa", Agent: true}},
		"the agent, and an unrelated encrypted key": {func(w workstation) {
			w.writeEncryptedKey("id_ed25519", w.otherKey)
			w.startAgent(w.key)
		}, sitefile.SSH{User: me, Agent: true}},
		"an empty agent": {func(w workstation) {
			w.writeKey("id_rsa", w.key)
			w.startAgent()
		}, sitefile.SSH{User: me, Key: "id_rsa"}},
		"a stale agent socket": {func(w workstation) {
			w.writeKey("id_rsa", w.key)
			w.t.Setenv("SSH_AUTH_SOCK", "/nonexistent")
		}, sitefile.SSH{User: me, Key: "id_rsa"}},
		"a config for the nodes": {func(w workstation) {
			w.writeKey("cluster", w.key)
			w.writeConfig("Host master* worker*\n User ubuntu\n IdentityFile ~/.ssh/cluster\n")
		}, sitefile.SSH{User: "ubuntu", Config: "config"}},
		"a config with two users": {func(w workstation) {
			w.startAgent(w.key)
			w.writeConfig("Host master*\n User admin\nHost worker*\n User ubuntu\n")
		}, sitefile.SSH{Config: "config", Agent: true}},
		"a config for other hosts": {func(w workstation) {
			w.startAgent(w.key)
			w.writeConfig("Host github.com\n User git\n")
		}, sitefile.SSH{User: me, Config: "config", Agent: true}},
		"a config for other hosts, and the second of two keys": {func(w workstation) {
			w.writeKey("id_ed25519", w.otherKey)
			w.writeKey("id_rsa", w.key)
			w.writeConfig("Match exec false\n User git\n")
		}, sitefile.SSH{User: me, Config: "config", Key: "id_rsa"}},
		"host keys under hashed node names": {func(w workstation) {
			w.startAgent(w.key)
			var lines string
			for _, n := range w.Nodes() {
				key, err := ssh.NewPublicKey(w.Cluster().Machine(n.Name).HostKey().Public())
				require.NoError(w.t, err)
				lines += knownhosts.HashHostname(n.Name) + " " + string(ssh.MarshalAuthorizedKey(key))
			}
			w.write("known_hosts", lines)
		}, sitefile.SSH{User: me, Agent: true}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			w := newWorkstation(t)
			tt.setUp(w)

			w.run(exitOK, "init kubernetes")

			require.Equal(t, tt.want, w.readLogin())
			w.run(exitOK, "doctor")
		})
	}
}

func TestInitTestsTheLoginWhileANodeIsDown(t *testing.T) {
	w := newWorkstation(t)
	w.writeKey("id_ed25519", w.otherKey)
	w.writeKey("id_rsa", w.key)
	w.Cluster().Machine("master1").Crash()
	t.Setenv("KUBECONFIG", "")

	var config string
	knownHost := regexp.MustCompile(`\[(\w+)\]:\d+,\[(.*)\]:(\d+)`)
	for _, match := range knownHost.FindAllStringSubmatch(readLabFile(t, w.Lab, "known_hosts"), -1) {
		name, ip, port := match[1], match[2], match[3]
		config += "Host " + name + "\n HostName " + ip + "\n Port " + port + "\n"
	}
	w.writeConfig(config)

	w.run(exitOK, "init ssh master1 worker1")

	require.Equal(t, "id_rsa", w.readLogin().Key)
}

func TestInitCanBeRepeatedAfterARefusedLogin(t *testing.T) {
	w := newWorkstation(t)
	w.writeKey("id_ed25519", w.otherKey)
	w.writeKey("cloud.pem", w.key)

	refusal := w.run(exitFailed, "init kubernetes")
	w.run(exitOK, "init kubernetes --ssh-user ubuntu --ssh-key "+filepath.Join(w.sshDir, "cloud.pem"))

	require.Contains(t, refusal, "--ssh-user")
	require.Equal(t, sitefile.SSH{User: "ubuntu", Key: "cloud.pem"}, w.readLogin())
}

func TestInitNamesTheRemedy(t *testing.T) {
	tests := map[string]struct {
		setUp          func(workstation)
		code           int
		want, unwanted string
	}{
		"an encrypted IdentityFile": {func(w workstation) {
			w.writeEncryptedKey("cluster", w.key)
			w.writeConfig("IdentityFile ~/.ssh/cluster\n")
			w.startAgent()
		}, exitOK, `ssh-add \S+/cluster`, "Config."},
		"IdentityAgent": {func(w workstation) {
			w.writeConfig("IdentityAgent /nonexistent/agent\n")
		}, exitOK, `(?s)/nonexistent/agent.*delete \S+site.yaml`, "Config."},
		"no Kubernetes": {func(w workstation) {
			w.t.Setenv("KUBECONFIG", "")
		}, exitOK, "cannot list the nodes", "--ssh-user"},
		"a proxy that fails": {func(w workstation) {
			w.writeKey("id_rsa", w.key)
			w.t.Setenv("SHELL", "/bin/sh")
			w.writeConfig("ProxyCommand echo Run tsh login first. >&2\n")
		}, exitOK, "Run tsh login first", "authorized_keys"},
		"a setting that could revoke keys": {func(w workstation) {
			w.writeKey("id_rsa", w.key)
			w.writeConfig("KnownHostsCommand /bin/true\n")
		}, exitRefused, "KnownHostsCommand", "Wrote"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			w := newWorkstation(t)
			tt.setUp(w)

			output := w.run(tt.code, "init kubernetes")

			require.Regexp(t, tt.want, output)
			require.NotContains(t, output, tt.unwanted)
		})
	}
}

// A separate file is how people keep apart two environments with the same addresses.
func TestInitTrustsOnlyTheHostKeysThatSSHTrusts(t *testing.T) {
	for name, file := range map[string]string{"one file": "cluster_hosts", "a file for each node": "hosts_of_%n"} {
		t.Run(name, func(t *testing.T) {
			w := newWorkstation(t) // whose ~/.ssh/known_hosts has the keys
			require.NoError(t, os.Remove(filepath.Join(filepath.Dir(w.SiteFile()), "known_hosts")))
			w.writeKey("id_rsa", w.key)
			w.writeConfig("UserKnownHostsFile " + filepath.Join(w.sshDir, file) + "\n")

			w.run(exitOK, "init kubernetes")

			report := w.run(exitFailed, "doctor")
			w.run(exitOK, trustCommand.FindString(report))
			w.run(exitOK, "doctor")
		})
	}
}

func TestKeyCanBeAddedToTheAgentAfterInit(t *testing.T) {
	w := newWorkstation(t)
	w.writeEncryptedKey("id_rsa", w.key)
	w.run(exitOK, "init kubernetes --ssh-user root")

	w.startAgent(w.key)

	w.run(exitOK, "doctor")
}

func TestInitNetbootRecordsALoginThatSurvivesAReinstallation(t *testing.T) {
	w := newWorkstation(t)
	w.startAgent(w.key)
	w.writeConfig("User ubuntu\n")

	w.run(exitRefused, "init netboot --ssh-user ubuntu")
	w.run(exitOK, "init netboot")

	require.Equal(t, sitefile.SSH{User: "root", Config: "config", Agent: true}, w.readLogin())
	require.Len(t, loadSite(t, w.Lab).File.Installer.Netboot.AuthorizedKeys, 1)
}

var trustCommand = regexp.MustCompile(`doctor --trust-host-keys \w+`)

func TestUnknownHostKeysAreTrustedOnlyOnRequest(t *testing.T) {
	w := newWorkstation(t)
	w.startAgent(w.key)
	require.NoError(t, os.RemoveAll(w.sshDir))

	w.run(exitOK, "init kubernetes --ssh-user root")
	report := w.run(exitFailed, "doctor")
	w.run(exitFailed, "doctor --trust-host-keys 0123")

	require.NoDirExists(t, w.sshDir)
	require.NotContains(t, readText(t, w.EventsFile()), `"auth"`, "a key was offered to an unverified host")
	require.Equal(t, 3, strings.Count(report, "SHA256:"), "one fingerprint for each node")

	w.run(exitOK, trustCommand.FindString(report))

	w.run(exitOK, "doctor")
	require.Contains(t, readText(t, w.EventsFile()), `"auth"`)
}

func TestHostKeysThatWereNotShownAreNotTrusted(t *testing.T) {
	w := newWorkstation(t)
	w.startAgent(w.key)
	w.run(exitOK, "init kubernetes")
	file := filepath.Join(w.sshDir, "known_hosts")
	replaceInFile(t, file, `.*worker1.*\n`, "")
	command := trustCommand.FindString(w.run(exitFailed, "doctor"))
	replaceInFile(t, file, `.*worker2.*\n`, "")

	w.run(exitFailed, command)

	require.NotContains(t, readText(t, file), "worker")
}

func TestDoctorNamesANodeThatTheSiteFileOmits(t *testing.T) {
	l := startLab(t, lab.Config{Kubeadm: true, Masters: 1, Workers: 3})
	replaceInFile(t, l.SiteFile(), `  worker3: .*\n`, "")

	_, stdout, _ := runInLab(l, "doctor")

	require.Contains(t, stdout, "worker3")
}
