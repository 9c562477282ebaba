package lab

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakeetcd"
	"github.com/ncnkit/lifecycle/kube"
)

// The sources named in this file are in github.com/Cray-HPE: docs-csm (release/1.2, 1.4 and 1.6),
// and node-images (lts/csm-1.2).

// masterDir represents a master's root directory.
const masterDir = "master"

// securedServices holds the services that exist only with [Config.Secured].
type securedServices struct {
	gateway, s3 string // URLs
	platformCA  *certificateAuthority
}

// serveSecureEtcd serves etcd with a CA of its own, as kubeadm sets it up.
func (i *accessInfo) serveSecureEtcd(cluster *fakes.Cluster) (*fakeetcd.Server, error) {
	ca, err := newCertificateAuthority("etcd")
	if err != nil {
		return nil, err
	}
	cluster.RegisterSecret(ca.keyPEM)
	// docs-csm, operations/kubernetes/Cert_Renewal_for_Kubernetes_and_Bare_Metal_EtcD.md
	data := map[string]string{"ca.crt": ca.rootPEM, "tls.crt": ca.leafPEM, "tls.key": ca.keyPEM}
	if err := setKubernetesSecret(cluster, "kube-system", "kube-etcdbackup-etcd", data); err != nil {
		return nil, err
	}
	return serveEtcdForClientsOf(ca, cluster)
}

func serveEtcdForClientsOf(ca *certificateAuthority, cluster *fakes.Cluster) (*fakeetcd.Server, error) {
	config := ca.serverTLSConfig()
	config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, x509.NewCertPool()
	config.ClientCAs.AddCert(ca.root)
	return fakeetcd.ServeTLS(cluster, config)
}

// serveSecuredCSMServices serves the gateway over TLS and S3, creates their Secrets, locks all
// nodes, and sets up iSCSI.
func (l *Lab) serveSecuredCSMServices(ctx context.Context, f *accessInfo) (err error) {
	if !l.cfg.Secured {
		return nil
	}
	s := &securedServices{}
	s.platformCA, err = newCertificateAuthority("platform")
	if err != nil {
		return err
	}
	s.gateway, err = l.startHTTPServer(ctx, f.handler, s.platformCA.serverTLSConfig())
	if err != nil {
		return err
	}

	bucket := newBucket(dirstore.New(dirstore.Config{Dir: filepath.Join(l.dir, backupsDir)}), f.handler)
	l.cluster.RegisterSecret(bucket.user.Password)
	// Over HTTP, as CSM mounts the bucket: docs-csm,
	// operations/utility_storage/Troubleshoot_S3FS_Mounts.md
	s.s3, err = l.startHTTPServer(ctx, l.wire.recordS3Requests(bucket), nil)
	if err != nil {
		return err
	}

	f.secured = s
	l.cluster.LockManagementNodes()
	l.enableISCSI()
	client := f.secrets["token"]
	return errors.Join(
		// docs-csm, operations/security_and_authentication/Retrieve_an_Authentication_Token.md
		l.SetSecret("default", "admin-client-auth", map[string]string{
			"client-id": client.Username, "client-secret": client.Password,
		}),
		// node-images, the role ceph-rgw-users: a Secret for each user of RGW
		l.SetSecret("default", "config-data-s3-credentials", map[string]string{
			"access_key": bucket.user.Username, "secret_key": bucket.user.Password, "http_s3_endpoint": s.s3,
		}),
	)
}

// enableISCSI makes all workers targets, which is the default from CSM 1.6 on (docs-csm,
// management_nodes_rollout.md). No real site has fewer than three workers.
func (l *Lab) enableISCSI() {
	var workers []string
	for _, n := range l.nodes {
		if n.Role == lifecycle.Worker {
			workers = append(workers, n.Name)
		}
	}
	if len(workers) >= 3 && l.cluster.Release() >= fakes.CSM16 {
		l.cluster.EnableISCSIProjection(workers...)
	}
}

// SetSecret creates or replaces a Secret in the lab's Kubernetes, as an administrator does.
func (l *Lab) SetSecret(namespace, name string, data map[string]string) error {
	return setKubernetesSecret(l.cluster, namespace, name, data)
}

func setKubernetesSecret(cluster *fakes.Cluster, namespace, name string, data map[string]string) error {
	encoded := map[string][]byte{}
	for key, value := range data {
		encoded[key] = []byte(value)
	}
	text, err := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Secret", "metadata": map[string]string{"namespace": namespace, "name": name},
		"data": encoded,
	})
	if err != nil {
		return err
	}
	return cluster.Kubernetes().SetObject(kube.Object{JSON: text})
}

const adminKubeconfig = "/etc/kubernetes/admin.conf"

// writeMasterFilesAndRenderSite writes the files that a program finds on a master and returns a
// site file.
func (l *Lab) writeMasterFilesAndRenderSite(knownHosts []byte) ([]byte, error) {
	key, err := os.ReadFile(filepath.Join(l.dir, keyFile))
	if err != nil {
		return nil, err
	}
	for path, data := range map[string][]byte{
		// docs-csm, operations/security_and_authentication/PKI_Certificate_Authority_CA.md
		"etc/pki/trust/anchors/platform-ca-certs.crt": []byte(l.access.secured.platformCA.rootPEM),
		adminKubeconfig: l.access.kubeconfig,
		// docs-csm,
		// operations/CSM_product_management/Configure_the_root_Password_and_SSH_Keys_in_Vault.md
		"root/.ssh/id_rsa":      key,
		"root/.ssh/known_hosts": knownHosts,
	} {
		path = filepath.Join(l.dir, masterDir, path)
		if err := writeFileIfChanged(path, data); err != nil {
			return nil, err
		}
	}

	text, err := site.Template("csm", "lab")
	if err != nil {
		return nil, err
	}
	text = append(text, "slurm: "+l.slurmNode()+"\n"...)
	return l.RewriteSiteFile(append(text, "backupStoreID: "+l.access.storeID+"\n"...))
}

// RewriteSiteFile adapts a real CSM site's file so that it points to the lab. The lab must use
// [Config.Secured]. Save the result in the lab's directory.
//
// It replaces the hosts in URLs, sets the node addresses and the Slurm node, selects the lab's
// Kubernetes, removes ssh.proxyJump, ssh.config and s3.sts, moves paths outside the file's
// directory under master/, and scales poll and settle to the lab's speed. Comments are lost. All
// other keys are kept, so commands that the site runs on this machine are really executed. A file
// with journalEtcd returns an error of kind Invalid.
func (l *Lab) RewriteSiteFile(siteFile []byte) ([]byte, error) {
	var f site.File
	if err := yaml.UnmarshalStrict(siteFile, &f); err != nil {
		return nil, lifecycle.Invalid.Errorf("the site file: %w", err)
	}
	if !l.cfg.Secured || len(f.Etcd) == 0 {
		return nil, lifecycle.Invalid.Errorf("only a secured lab can redirect a site file, and only one for CSM")
	}
	if f.JournalEtcd != nil {
		return nil, lifecycle.Invalid.Errorf("the lab has no etcd for a journal: replace journalEtcd with journal")
	}

	f.Gateway = replaceHost(f.Gateway, l.access.secured.gateway)
	if f.S3 != nil {
		f.S3.Endpoint = replaceHost(f.S3.Endpoint, l.access.secured.s3)
		f.S3.STS = ""
	}
	if f.Vault != nil {
		f.Vault.URL = l.access.gateway
	}
	if f.Slurm != "" {
		f.Slurm = l.slurmNode()
		f.Compute.Settle = lifecycle.Duration(time.Millisecond) // the lab's slurmctld is never killed
	}
	f.SSH.ProxyJump, f.SSH.Config = "", ""
	f.Kubeconfig = adminKubeconfig
	f.KubeContext, f.KubeIdentity = "", ""
	f.InCluster = false
	member := f.Etcd[0]
	f.Etcd = nil
	for _, endpoint := range l.access.etcd {
		f.Etcd = append(f.Etcd, replaceHost(member, endpoint))
	}

	for _, path := range f.LocalPathFields() {
		if rest, isInHome := strings.CutPrefix(*path, "~/"); isInHome {
			*path = "/root/" + rest
		}
		if *path != "" && !filepath.IsLocal(*path) {
			*path = filepath.Join(l.dir, masterDir, filepath.Clean("/"+*path))
		}
	}
	f.Nodes = l.nodeAddresses()
	f.Settle = lifecycle.Duration(l.cfg.scaleAndClampInterval(10 * time.Second))
	f.Poll = lifecycle.Duration(l.cfg.scaleAndClampInterval(20 * time.Second))
	return yaml.Marshal(f)
}

// replaceHost returns original with the host and port of other. If original is empty or malformed,
// it returns other.
func replaceHost(original, other string) string {
	u, err := url.Parse(original)
	if err != nil {
		return other
	}
	o, err := url.Parse(other)
	if err != nil {
		return other
	}
	if u.Host == "" {
		return other
	}
	u.Host = o.Host
	return u.String()
}
