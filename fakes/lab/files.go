package lab

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/sitefile"
)

// The files in the lab's directory.
const (
	siteFile           = "site.yaml"
	serverFile         = "server.yaml"
	credentialsFile    = "credentials.json"
	keyFile            = "id_ed25519"
	knownHostsFile     = "known_hosts"
	kubeconfigFile     = "kubeconfig"
	serviceAccountFile = "service-account-token"
	controlFile        = "control-url"
	wireFile           = "wire.jsonl"
	docsFile           = "docs-csm-latest.noarch.rpm" // a documentation package, without files
	journalDir         = "journal"
	backupsDir         = "backups"
)

const siteFileHeading = "# A lab: a fake cluster on this machine. This file is rewritten whenever the lab starts.\n"

// accessInfo holds the addresses, keys and passwords that writeSiteAndAccessFiles writes for
// programs.
type accessInfo struct {
	gateway        string
	handler        http.Handler     // serves the gateway
	secured        *securedServices // nil unless Config.Secured
	issuer         *tokenIssuer
	storeID        string // identifies the backup store
	kubeconfig     []byte
	etcd           []string // client URLs
	kubeToken      lifecycle.Secret
	serviceAccount lifecycle.Secret // logs in to Vault
	key            ssh.PublicKey
	shells         *fakessh.Server
	ssh            map[string]string     // node -> address
	bmcs           map[string]string     // node -> address
	pins           map[string][]string   // name of a BMC -> fingerprints of its certificate
	secrets        map[string]credential // by credential name
}

// credential is a credential as lifecycle.NewCredentialsFile reads it.
type credential struct {
	Username string `json:"username"`
	Password string `json:"password"`
}

// randomHex returns n random bytes in hex.
func randomHex(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return hex.EncodeToString(b)
}

// createDirUnlessInUse creates the lab's directory. It fails if another lab is using it.
func (l *Lab) createDirUnlessInUse(ctx context.Context) error {
	dir, err := filepath.Abs(l.cfg.Dir)
	if err != nil {
		return lifecycle.Invalid.Errorf("invalid directory %q: %w", l.cfg.Dir, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return wrapWriteError(err)
	}

	l.dir = dir
	if gateway, ok := l.findRunningLab(ctx); ok {
		return lifecycle.Conflict.Errorf("another lab is using %s at %s: stop it, or choose another directory", dir,
			gateway)
	}
	return nil
}

// findRunningLab reports whether a lab already serves this directory.
func (l *Lab) findRunningLab(ctx context.Context) (gateway string, ok bool) {
	text, err := os.ReadFile(filepath.Join(l.dir, controlFile))
	if err != nil {
		return "", false
	}
	gateway = string(bytes.TrimSpace(text))

	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, gateway+"/lab/", nil)
	if err != nil {
		return "", false
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return "", false
	}
	defer resp.Body.Close()

	var about labInfo
	err = json.NewDecoder(resp.Body).Decode(&about)
	return gateway, err == nil && about.Dir == l.dir
}

// loadOrCreateClientKey returns the key in the file. If the file is missing or invalid, it
// generates and saves a new key.
func loadOrCreateClientKey(path string) (ssh.Signer, error) {
	if text, err := os.ReadFile(path); err == nil {
		if signer, err := ssh.ParsePrivateKey(text); err == nil {
			return signer, os.Chmod(path, 0o600)
		}
	}

	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	block, err := ssh.MarshalPrivateKey(private, "lab")
	if err != nil {
		return nil, err
	}
	if err := writeFileIfChanged(path, pem.EncodeToMemory(block)); err != nil {
		return nil, err
	}
	return ssh.NewSignerFromKey(private)
}

// writeSiteAndAccessFiles writes the files that programs need. The site file is written last,
// because it refers to the others.
func (l *Lab) writeSiteAndAccessFiles(access accessInfo) error {
	knownHosts, err := l.renderKnownHosts(access.ssh)
	if err != nil {
		return err
	}
	credentials, err := json.MarshalIndent(access.secrets, "", "  ")
	if err != nil {
		return err
	}

	var text []byte
	switch {
	case l.cfg.Standalone > 0:
		text, err = l.writeStandaloneFilesAndRenderSite()
	case l.cfg.NoSSH:
		text, err = l.writePodFilesAndRenderSite()
	case l.cfg.Kubeadm:
		text, err = l.writeKubeadmFilesAndRenderSite()
	default:
		text, err = l.writeCSMFilesAndRenderSite(access, knownHosts)
	}
	if err != nil {
		return err
	}

	if l.cfg.hasKubernetes() {
		if err := writeFileIfChanged(filepath.Join(l.dir, kubeconfigFile), access.kubeconfig); err != nil {
			return err
		}
	}
	return errors.Join(
		writeFileIfChanged(filepath.Join(l.dir, knownHostsFile), knownHosts),
		writeFileIfChanged(filepath.Join(l.dir, credentialsFile), append(credentials, '\n')),
		writeFileIfChanged(filepath.Join(l.dir, controlFile), []byte(access.gateway+"\n")),
		writeFileIfChanged(l.ServerConfigPath(), access.issuer.renderServerConfig()),
		writeFileIfChanged(l.SiteFile(), append([]byte(siteFileHeading), text...)),
	)
}

func (l *Lab) writeCSMFilesAndRenderSite(access accessInfo, knownHosts []byte) ([]byte, error) {
	err := errors.Join(
		writeFileIfChanged(filepath.Join(l.dir, serviceAccountFile), []byte(access.serviceAccount.Reveal())),
		writeFileIfChanged(filepath.Join(l.dir, docsFile), fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch")),
	)
	if err != nil {
		return nil, err
	}

	if l.cfg.Secured {
		return l.writeMasterFilesAndRenderSite(knownHosts)
	}
	return yaml.Marshal(l.buildSiteFile(access))
}

// buildSiteFile leaves paths relative, so that the directory can be moved.
func (l *Lab) buildSiteFile(access accessInfo) sitefile.File {
	bmcs := sitefile.BMCs{Locks: &sitefile.Locks{}}
	if l.cfg.Redfish {
		bmcs.Protocols = []sitefile.Protocol{sitefile.Redfish, sitefile.IPMI}
		bmcs.Pins = access.pins
	}
	return sitefile.File{
		Cluster:     "lab",
		Gateway:     access.gateway,
		Credentials: credentialsFile,
		Kubeconfig:  kubeconfigFile,
		Etcd:        access.etcd,
		Slurm:       l.slurmNode(),
		Compute:     sitefile.Compute{Settle: lifecycle.Duration(time.Millisecond)}, // slurmctld never crashes here
		SSH:         sitefile.SSH{User: "root", Key: keyFile, KnownHosts: knownHostsFile},
		Backups:     backupsDir,
		Journal:     journalDir,
		BMCs:        bmcs,
		Nodes:       l.nodeAddresses(),
		Settle:      lifecycle.Duration(l.cfg.scaleAndClampInterval(10 * time.Second)),
		Poll:        lifecycle.Duration(l.cfg.scaleAndClampInterval(20 * time.Second)),

		BackupStoreID: access.storeID,
	}
}

func (l *Lab) slurmNode() string { return l.nodes[len(l.nodes)-1].Name }

// nodeAddresses returns where SSH, the BMC and the health checks of each node listen.
func (l *Lab) nodeAddresses() map[string]sitefile.Node {
	nodes := map[string]sitefile.Node{}
	for _, n := range l.nodes {
		nodes[n.Name] = sitefile.Node{Addr: l.access.ssh[n.Name], BMC: l.access.bmcs[n.Name]}
	}
	return nodes
}

// scaleAndClampInterval scales a program's wait interval to the lab's speed. The result is at least
// 20 ms, so that programs do not flood the lab, and at most 5 s, as at a real site.
func (c *Config) scaleAndClampInterval(d time.Duration) time.Duration {
	return min(max(c.divideBySpeed(d), 20*time.Millisecond), 5*time.Second)
}

// renderKnownHosts lists the current host keys under the nodes' names and addresses, as ncn/sshrun
// looks them up.
func (l *Lab) renderKnownHosts(addrs map[string]string) ([]byte, error) {
	var b bytes.Buffer
	for _, n := range l.nodes {
		signer, err := ssh.NewSignerFromKey(l.cluster.Machine(n.Name).HostKey())
		if err != nil {
			return nil, err
		}
		_, port, err := net.SplitHostPort(addrs[n.Name])
		if err != nil {
			return nil, err
		}
		b.WriteString(knownhosts.Line([]string{net.JoinHostPort(n.Name, port), addrs[n.Name]},
			signer.PublicKey()) + "\n")
	}
	return b.Bytes(), nil
}

// writeFileIfChanged atomically replaces a file with data, using mode 0600. It does nothing if the
// file already has that mode and content.
func writeFileIfChanged(path string, data []byte) error {
	info, statErr := os.Lstat(path)
	old, readErr := os.ReadFile(path)
	hasMode := statErr == nil && info.Mode() == 0o600
	hasData := readErr == nil && bytes.Equal(old, data)
	if hasMode && hasData {
		return nil
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return wrapWriteError(err)
	}
	if err := renameio.WriteFile(path, data, 0o600, renameio.WithStaticPermissions(0o600)); err != nil {
		return wrapWriteError(err)
	}
	return nil
}

func wrapWriteError(err error) error {
	kind := lifecycle.Unavailable
	if errors.Is(err, fs.ErrPermission) {
		kind = lifecycle.Denied
	}
	return kind.Errorf("cannot write to the lab's directory; choose another one: %w", err)
}
