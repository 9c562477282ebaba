package sitefile_test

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
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/netboot"
	"github.com/ncnkit/lifecycle/sitefile"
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

// loadInstallerSite loads withInstaller from dir. Each line of keys replaces a key of the file.
func loadInstallerSite(t *testing.T, dir, keys string) (*sitefile.Site, error) {
	var file, more map[string]any
	require.NoError(t, yaml.Unmarshal([]byte(withInstaller), &file))
	require.NoError(t, yaml.Unmarshal([]byte(keys), &more))
	maps.Copy(file, more)
	text, err := yaml.Marshal(file)
	require.NoError(t, err)
	return loadText(t, filepath.Join(dir, "site.yaml"), string(text))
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
	dir := t.TempDir()
	key := newKeyPair(t)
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
	const netboot = "installer: {join: self, netboot: "
	join := fmt.Sprintf(joinAction, "")

	tests := map[string]struct{ keys, wantErr string }{
		"valid":                {},
		"gateway":              {"gateway: https://a", "remove installer"},
		"Kubernetes inventory": {"inventory: kubernetes", "inventory: file"},
		"no backups":           {"backups: ''", "either backups"},
		"BMCs for some nodes":  {keys: "nodes: {a: {role: worker, bmc: b}, c: {role: worker}}\ncredentials: c"},

		"no installer":    {"installer: {join: self}", "either netboot or commands"},
		"two installers":  {netboot + "{" + netbootKeys + "}, " + commands + "}", "either netboot or commands"},
		"no join":         {"installer: {" + commands + "}", "installer.join"},
		"commands":        {keys: "installer: {join: self, " + commands + "}"},
		"unused kubeadm":  {"installer: {join: self, kubeadm: {}, " + commands + "}", "installer.kubeadm"},
		"missing command": {"installer: {join: self, commands: {arm: [a], status: [b]}}", "installer.commands"},

		"no join action":        {byAction, "no action joins"},
		"join action":           {keys: byAction + join},
		"join only on request":  {byAction + strings.Replace(join, "always", "on-request", 1), "no action joins"},
		"join only in upgrades": {byAction + fmt.Sprintf(joinAction, ", operations: [upgrade]"), "no action joins"},

		"URL with a name":      {keys: address("http://boot.example")},
		"URL with IPv6":        {keys: address("http://[fd00::1]:80")},
		"URL with HTTPS":       {address("https://a"), "netboot.url"},
		"URL without a scheme": {address("10.0.0.1:80"), "netboot.url"},
		"URL with a path":      {address("http://a/boot"), "netboot.url"},
		"URL with a password":  {address("http://u:secret@a"), "netboot.url"},

		"no root":                 {netboot + "{url: 'http://a', image: a/1}}", "netboot.root"},
		"image without a version": {netboot + "{url: 'http://a', root: b, image: a}}", "netboot.image"},
		"random port":             {netbootWith("listen: ':0'"), "installer.netboot"},
		"port without a colon":    {netbootWith("listen: '8080'"), "netboot.listen"},
		"file name as a key":      {netbootWith("authorizedKeys: [id.pub]"), "authorizedKeys[0]"},

		"other user":              {fmt.Sprintf(login, "user: ops"), "ownLogin"},
		"sudo":                    {fmt.Sprintf(login, "sudo: true"), "ownLogin"},
		"other SSH port":          {fmt.Sprintf(login, "port: 2222"), "ownLogin"},
		"SSH config":              {fmt.Sprintf(login, "config: c"), "ssh.user to root"},
		"SSH config and root":     {keys: fmt.Sprintf(login, "config: c, user: root")},
		"other user and ownLogin": {keys: fmt.Sprintf(login, "user: ops") + netbootWith("ownLogin: true")},
		"no key to authorize":     {"ssh: {config: c, user: root, knownHosts: k}", "authorizedKeys is missing"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s, err := loadInstallerSite(t, t.TempDir(), tt.keys)

			if tt.wantErr == "" {
				require.NoError(t, err)
				require.NotNil(t, s.NCN.Installer)
				require.True(t, s.NCN.NetworkFirst)
				return
			}
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, tt.wantErr)
			require.NotContains(t, err.Error(), "secret@")
		})
	}
}

func TestInstallerListensOnlyAtTheAddressOfItsURL(t *testing.T) {
	tests := map[string]sitefile.Netboot{
		"10.0.0.1:8080": {URL: "http://10.0.0.1:8080"},
		"[fd00::1]:80":  {URL: "http://[fd00::1]"},
		":81":           {URL: "http://boot.example:81"},
		":82":           {URL: "http://10.0.0.1", Listen: ":82"},
	}
	for want, n := range tests {
		t.Run(want, func(t *testing.T) {
			require.Equal(t, want, n.ListenAddress())
		})
	}
}

// A problem with a local file prevents installations, but the site remains usable for everything
// else.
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
	tests := map[string]struct{ keys, wantErr string }{
		"private key":             {},
		"encrypted key":           {keys: login("encrypted")},
		"key in an agent":         {keys: login("agent.pub")},
		"missing key":             {login("none"), "ssh.key"},
		"certificate":             {login("certified.pub"), "cert-authority"},
		"trusted CA":              {keys: login("certified.pub") + authorize("cert-authority "+authority.public)},
		"CA as a plain key":       {login("certified.pub") + authorize(authority.public), "would not accept"},
		"own key is authorized":   {keys: authorize(key.public + " ops")},
		"other key is authorized": {authorize(other.public), "would not accept"},
		"other key and ownLogin":  {keys: netbootWith("ownLogin: true, authorizedKeys: ['" + other.public + "']")},
		"malformed attributes":    {netbootWith("nodes: attributes"), "installer.netboot.nodes"},
	}
	order := ncn.InstallOrder{Node: lifecycle.Node{Name: "worker1", Role: lifecycle.Worker, Addr: "10.77.0.11"}}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s, err := loadInstallerSite(t, dir, tt.keys)
			require.NoError(t, err)

			findings, lintErr := s.LintNetboot(t.Context())

			if tt.wantErr == "" {
				require.NoError(t, lintErr)
				require.Empty(t, findings)
				return
			}
			refusals := []error{
				lintErr, s.NCN.Installer.Check(t.Context(), order), s.NCN.Installer.Arm(t.Context(), order),
				s.ServeNetboot(t.Context()),
			}
			for _, err := range refusals {
				require.ErrorIs(t, err, lifecycle.Invalid)
				require.ErrorContains(t, err, tt.wantErr)
			}
			require.NoError(t, s.NCN.Installer.Disarm(t.Context(), order.Node))
		})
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
	isServing := func() bool {
		resp, err := http.Get(url + "/boot/ipxe")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}
	require.False(t, isServing())

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.ServeNetboot(ctx) }()
	require.Eventually(t, isServing, time.Minute, 10*time.Millisecond)

	stop()
	require.NoError(t, <-ended)
	require.NoError(t, s.Close())
	require.False(t, isServing())
}

func TestInstallCommandsStartAtTheSiteFile(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "status"), "#!/bin/sh\n[ $NODE = worker1 ] && echo armed\n")
	require.NoError(t, os.Chmod(filepath.Join(dir, "status"), 0o700))

	for name, cwd := range map[string]string{"same directory": dir, "parent directory": filepath.Dir(dir)} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(cwd)
			relative, err := filepath.Rel(cwd, dir)
			require.NoError(t, err)
			s, err := loadInstallerSite(t, relative, "installer: {join: self, "+commands+"}")
			require.NoError(t, err)

			status, err := s.NCN.Installer.Status(t.Context(), lifecycle.Node{Name: "worker1"})

			require.NoError(t, err)
			require.True(t, status.Next.Armed)
		})
	}
}

func TestNodeThatNoActionJoinsIsNotErased(t *testing.T) {
	s, err := loadInstallerSite(t, t.TempDir(),
		"installer: {join: action, "+commands+"}\n"+fmt.Sprintf(joinAction, ", roles: [worker]"))
	require.NoError(t, err)
	fakeSite := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2}).Site()
	fakeSite.Platform, fakeSite.Actions = s.NCN.Platform, s.NCN.Actions
	refusal := func(op ncn.Op, node string) error {
		spec := ncn.Spec{Op: op, Role: ncn.AnyRole, Hosts: []string{node}}
		preview, err := job.New(fakeSite.Journal, ncn.Kind(fakeSite)).Preview(t.Context(), spec, job.SkipSteps())
		require.NoError(t, err)
		return preview.Err()
	}

	require.ErrorContains(t, refusal(ncn.OpRebuild, "master1"), "no action joins")
	require.NoError(t, refusal(ncn.OpRebuild, "worker1"))
	require.NoError(t, refusal(ncn.OpReboot, "master1"))

	s, err = loadInstallerSite(t, t.TempDir(), "installer: {join: self, "+commands+"}")
	require.NoError(t, err)
	fakeSite.Platform, fakeSite.Actions = s.NCN.Platform, s.NCN.Actions
	require.NoError(t, refusal(ncn.OpRebuild, "master1"))
}
