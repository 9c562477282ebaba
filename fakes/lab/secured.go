package lab

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakeetcd"
	"github.com/ncnkit/lifecycle/internal/sitetemplate"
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
	config.ClientAuth = tls.RequireAndVerifyClientCert
	config.ClientCAs = x509.NewCertPool()
	config.ClientCAs.AddCert(ca.root)
	return fakeetcd.ServeTLS(cluster, config)
}

// serveSecuredCSMServices serves the gateway over TLS and S3, creates their Secrets, locks all
// nodes, and sets up iSCSI.
func (l *Lab) serveSecuredCSMServices(ctx context.Context, access *accessInfo) (err error) {
	if !l.cfg.Secured {
		return nil
	}

	services := &securedServices{}
	services.platformCA, err = newCertificateAuthority("platform")
	if err != nil {
		return err
	}
	services.gateway, err = l.startHTTPServer(ctx, access.handler, services.platformCA.serverTLSConfig())
	if err != nil {
		return err
	}

	bucket := newBucket(dirstore.New(dirstore.Config{Dir: filepath.Join(l.dir, backupsDir)}), access.handler)
	l.cluster.RegisterSecret(bucket.user.Password)
	// Over HTTP, as CSM mounts the bucket: docs-csm,
	// operations/utility_storage/Troubleshoot_S3FS_Mounts.md
	services.s3, err = l.startHTTPServer(ctx, l.wire.recordS3Requests(bucket), nil)
	if err != nil {
		return err
	}

	access.secured = services
	l.cluster.LockManagementNodes()
	l.enableISCSI()

	client := access.secrets["token"]
	return errors.Join(
		// docs-csm, operations/security_and_authentication/Retrieve_an_Authentication_Token.md
		l.SetSecret("default", "admin-client-auth", map[string]string{
			"client-id": client.Username, "client-secret": client.Password,
		}),
		// node-images, the role ceph-rgw-users: a Secret for each user of RGW
		l.SetSecret("default", "config-data-s3-credentials", map[string]string{
			"access_key": bucket.user.Username, "secret_key": bucket.user.Password, "http_s3_endpoint": services.s3,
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

	files := map[string][]byte{
		// docs-csm, operations/security_and_authentication/PKI_Certificate_Authority_CA.md
		"etc/pki/trust/anchors/platform-ca-certs.crt": []byte(l.access.secured.platformCA.rootPEM),
		adminKubeconfig: l.access.kubeconfig,
		// docs-csm,
		// operations/CSM_product_management/Configure_the_root_Password_and_SSH_Keys_in_Vault.md
		"root/.ssh/id_rsa":      key,
		"root/.ssh/known_hosts": knownHosts,
	}
	for path, data := range files {
		path = filepath.Join(l.dir, masterDir, path)
		if err := writeFileIfChanged(path, data); err != nil {
			return nil, err
		}
	}

	text, err := sitetemplate.Render("csm", "lab")
	if err != nil {
		return nil, err
	}
	text = append(text, "slurm: "+l.slurmNode()+"\n"...)
	return l.RewriteSiteFile(append(text, "backupStoreID: "+l.access.storeID+"\n"...))
}
