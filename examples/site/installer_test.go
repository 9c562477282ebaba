package site_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/netboot"
)

const (
	netbootKeys   = `url: "http://10.77.0.1:8080", root: boot, image: debian/12`
	withInstaller = `cluster: lab
kubeconfig: kubeconfig
inventory: file
ssh: {key: id, knownHosts: known_hosts}
journal: journal
backups: backups
bmcs: {networkFirst: true}
installer: {netboot: {` + netbootKeys + `}, join: kubeadm}
nodes: {master1: {role: master, addr: 10.77.0.1}, worker1: {role: worker, addr: 10.77.0.11}}
`
	commands   = "commands: {arm: [./arm], status: [./status], disarm: [./disarm]}"
	joinAction = "actions: [{name: join, phase: join, applies: always, run: 'true'%s}]"
)

func writeFile(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o700))
}

// loadInstallerSite loads withInstaller from dir. Each line of keys replaces a key of the file.
func loadInstallerSite(t *testing.T, dir, keys string) (*site.Site, error) {
	var file, more map[string]any
	require.NoError(t, yaml.Unmarshal([]byte(withInstaller), &file))
	require.NoError(t, yaml.Unmarshal([]byte(keys), &more))
	maps.Copy(file, more)
	text, err := yaml.Marshal(file)
	require.NoError(t, err)
	writeFile(t, filepath.Join(dir, "site.yaml"), string(text))
	s, err := site.Load(filepath.Join(dir, "site.yaml"))
	if err == nil {
		t.Cleanup(func() { require.NoError(t, s.Close()) })
	}
	return s, err
}

func netbootWith(keys string) string {
	return "installer: {join: self, netboot: {" + netbootKeys + ", " + keys + "}}\n"
}

type keyPair struct {
	private ed25519.PrivateKey
	signer  ssh.Signer
	public  string
}

func newKeyPair(t *testing.T) keyPair {
	_, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	signer, err := ssh.NewSignerFromKey(private)
	require.NoError(t, err)
	return keyPair{private, signer, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(signer.PublicKey())))}
}

// newBootDir returns a directory with the key id, and with a complete directory boot.
func newBootDir(t *testing.T) (string, keyPair) {
	dir, key := t.TempDir(), newKeyPair(t)
	block, err := ssh.MarshalPrivateKey(key.private, "")
	require.NoError(t, err)
	writeFile(t, filepath.Join(dir, "id"), string(pem.EncodeToMemory(block)))
	templates, err := netboot.Templates("fai")
	require.NoError(t, err)
	require.NoError(t, os.CopyFS(filepath.Join(dir, "boot"), templates))
	for _, ending := range []string{"linux", "initrd", "squashfs", "base.tar.zst"} {
		writeFile(t, filepath.Join(dir, "boot/kickstarts/debian-12."+ending), "content")
	}
	return dir, key
}

func TestInstallerKeysAreValidated(t *testing.T) {
	const login = "ssh: {key: id, knownHosts: known_hosts, %s}\n"
	byAction := "installer: {join: action, " + commands + "}\n"
	address := func(url string) string {
		return "installer: {join: self, netboot: {root: b, image: a/1, url: '" + url + "'}}"
	}
	for keys, want := range map[string]string{
		"":                        "",
		"gateway: https://a":      "remove installer",
		"inventory: kubernetes":   "inventory: file",
		"backups: ''":             "either backups",
		"installer: {join: self}": "either netboot or commands",

		"installer: {join: self, netboot: {" + netbootKeys + "}, " + commands + "}": "either netboot or commands",
		"installer: {" + commands + "}":                                             "installer.join",
		"installer: {join: self, " + commands + "}":                                 "",
		"installer: {join: self, kubeadm: {}, " + commands + "}":                    "installer.kubeadm",
		"installer: {join: self, commands: {arm: [a], status: [b]}}":                "installer.commands",

		byAction:                               "no action joins",
		byAction + fmt.Sprintf(joinAction, ""): "",
		byAction + strings.Replace(fmt.Sprintf(joinAction, ""), "always", "on-request", 1): "no action joins",
		byAction + fmt.Sprintf(joinAction, ", operations: [upgrade]"):                      "no action joins",

		address("http://boot.example"): "",
		address("http://[fd00::1]:80"): "",
		address("https://a"):           "netboot.url",
		address("10.0.0.1:80"):         "netboot.url",
		address("http://a/boot"):       "netboot.url",
		address("http://u:secret@a"):   "netboot.url",
		"installer: {join: self, netboot: {url: 'http://a', image: a/1}}":        "netboot.root",
		"installer: {join: self, netboot: {url: 'http://a', root: b, image: a}}": "netboot.image",
		netbootWith("listen: ':0'"):             "installer.netboot",
		netbootWith("listen: '8080'"):           "netboot.listen",
		netbootWith("authorizedKeys: [id.pub]"): "authorizedKeys[0]",

		fmt.Sprintf(login, "user: ops"):                                 "ownLogin",
		fmt.Sprintf(login, "sudo: true"):                                "ownLogin",
		fmt.Sprintf(login, "port: 2222"):                                "ownLogin",
		fmt.Sprintf(login, "config: c"):                                 "ssh.user to root",
		fmt.Sprintf(login, "config: c, user: root"):                     "",
		fmt.Sprintf(login, "user: ops") + netbootWith("ownLogin: true"): "",
		"ssh: {config: c, user: root, knownHosts: k}":                   "authorizedKeys is missing",

		"nodes: {a: {role: worker, bmc: b}, c: {role: worker}}\ncredentials: c": "",
	} {
		s, err := loadInstallerSite(t, t.TempDir(), keys)
		if want == "" {
			require.NoError(t, err, keys)
			require.NotNil(t, s.NCN.Installer, keys)
			require.True(t, s.NCN.NetworkFirst, keys)
			continue
		}
		require.ErrorIs(t, err, lifecycle.Invalid, keys)
		require.ErrorContains(t, err, want, keys)
		require.NotContains(t, err.Error(), "secret@")
	}
}

func TestInstallerListensOnlyAtTheAddressOfItsURL(t *testing.T) {
	for want, n := range map[string]site.Netboot{
		"10.0.0.1:8080": {URL: "http://10.0.0.1:8080"},
		"[fd00::1]:80":  {URL: "http://[fd00::1]"},
		":81":           {URL: "http://boot.example:81"},
		":82":           {URL: "http://10.0.0.1", Listen: ":82"},
	} {
		require.Equal(t, want, n.ListenAddress())
	}
}

// A fault in a local file refuses installations, and leaves the site usable for all else.
func TestNoNodeIsInstalledWithoutALogin(t *testing.T) {
	dir, key := newBootDir(t)
	other, authority := newKeyPair(t), newKeyPair(t)
	block, err := ssh.MarshalPrivateKeyWithPassphrase(key.private, "", []byte("secret"))
	require.NoError(t, err)
	writeFile(t, filepath.Join(dir, "encrypted"), string(pem.EncodeToMemory(block)))
	writeFile(t, filepath.Join(dir, "agent.pub"), key.public)
	certificate := &ssh.Certificate{
		Key: key.signer.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"root"},
	}
	require.NoError(t, certificate.SignCert(rand.Reader, authority.signer))
	writeFile(t, filepath.Join(dir, "certified.pub"), key.public)
	writeFile(t, filepath.Join(dir, "certified-cert.pub"), string(ssh.MarshalAuthorizedKey(certificate)))
	writeFile(t, filepath.Join(dir, "attributes/nodes.yaml"), "nodes: [")

	login := func(file string) string { return "ssh: {knownHosts: k, key: " + file + "}\n" }
	authorize := func(line string) string { return netbootWith("authorizedKeys: ['" + line + "']") }
	for keys, want := range map[string]string{
		"":                     "",
		login("encrypted"):     "",
		login("agent.pub"):     "",
		login("none"):          "ssh.key",
		login("certified.pub"): "cert-authority",
		login("certified.pub") + authorize("cert-authority "+authority.public):  "",
		login("certified.pub") + authorize(authority.public):                    "would not accept",
		authorize(key.public + " ops"):                                          "",
		authorize(other.public):                                                 "would not accept",
		netbootWith("ownLogin: true, authorizedKeys: ['" + other.public + "']"): "",
		netbootWith("nodes: attributes"):                                        "installer.netboot.nodes",
	} {
		s, err := loadInstallerSite(t, dir, keys)
		require.NoError(t, err, keys)
		findings, err := s.LintNetboot(t.Context())
		if want == "" {
			require.NoError(t, err, keys)
			require.Empty(t, findings, keys)
			continue
		}
		order := ncn.InstallOrder{Node: lifecycle.Node{Name: "worker1", Role: lifecycle.Worker, Addr: "10.77.0.11"}}
		for _, err := range []error{
			err, s.NCN.Installer.Check(t.Context(), order), s.NCN.Installer.Arm(t.Context(), order),
			s.ServeNetboot(t.Context()),
		} {
			require.ErrorIs(t, err, lifecycle.Invalid, keys)
			require.ErrorContains(t, err, want, keys)
		}
		require.NoError(t, s.NCN.Installer.Disarm(t.Context(), order.Node), keys)
	}
}

func TestNetbootIsServedUntilTheEnd(t *testing.T) {
	dir, _ := newBootDir(t)
	free, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, free.Close())
	url := "http://" + free.Addr().String()
	s, err := loadInstallerSite(t, dir,
		"installer: {join: self, netboot: {root: boot, image: debian/12, url: '"+url+"'}}")
	require.NoError(t, err)
	require.True(t, s.NCN.Installer.RequiresAdmission())
	responses := func() bool {
		resp, err := http.Get(url + "/boot/ipxe")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}
	require.False(t, responses())

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.ServeNetboot(ctx) }()
	require.Eventually(t, responses, time.Minute, 10*time.Millisecond)
	stop()
	require.NoError(t, <-ended)
	require.NoError(t, s.Close())
	require.False(t, responses())
}

func TestInstallCommandsStartAtTheSiteFile(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "status"), "#!/bin/sh\n[ $NODE = worker1 ] && echo armed\n")
	for _, cwd := range []string{dir, filepath.Dir(dir)} {
		t.Chdir(cwd)
		relative, err := filepath.Rel(cwd, dir)
		require.NoError(t, err)
		s, err := loadInstallerSite(t, relative, "installer: {join: self, "+commands+"}")
		require.NoError(t, err)
		status, err := s.NCN.Installer.Status(t.Context(), lifecycle.Node{Name: "worker1"})
		require.NoError(t, err)
		require.True(t, status.Next.Armed)
	}
}

func TestNodeThatNoActionJoinsIsNotErased(t *testing.T) {
	s, err := loadInstallerSite(t, t.TempDir(),
		"installer: {join: action, "+commands+"}\n"+fmt.Sprintf(joinAction, ", roles: [worker]"))
	require.NoError(t, err)
	n := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2}).Site()
	n.Platform, n.Actions = s.NCN.Platform, s.NCN.Actions
	refusal := func(op ncn.Op, node string) error {
		spec := ncn.Spec{Op: op, Role: ncn.AnyRole, Hosts: []string{node}}
		preview, err := job.New(n.Journal, ncn.Kind(n)).Preview(t.Context(), spec, job.SkipSteps())
		require.NoError(t, err)
		return preview.Err()
	}
	require.ErrorContains(t, refusal(ncn.OpRebuild, "master1"), "no action joins")
	require.NoError(t, refusal(ncn.OpRebuild, "worker1"))
	require.NoError(t, refusal(ncn.OpReboot, "master1"))

	s, err = loadInstallerSite(t, t.TempDir(), "installer: {join: self, "+commands+"}")
	require.NoError(t, err)
	n.Platform, n.Actions = s.NCN.Platform, s.NCN.Actions
	require.NoError(t, refusal(ncn.OpRebuild, "master1"))
}

func TestMoveTakesTheBootDir(t *testing.T) {
	dir, _ := newBootDir(t)
	s, err := loadInstallerSite(t, dir, "nodes: {ncn-m002: {role: master}}")
	require.NoError(t, err)
	s.NCN.Exec, s.NCN.Kube = localShell{}, fakes.NewCluster(t, fakes.Layout{Masters: 3}).Kube()
	there := filepath.Join(t.TempDir(), "there")
	require.NoError(t, s.MoveStateToNode(t.Context(), "ncn-m002", there))
	require.Equal(t, filepath.Join(dir, "boot"), s.File.Installer.Netboot.Root)
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "boot")))

	moved, err := site.Load(filepath.Join(there, site.MovedSiteFile))
	require.NoError(t, err)
	defer moved.Close()
	findings, err := moved.LintNetboot(t.Context())
	require.NoError(t, err)
	require.Empty(t, findings)
}
