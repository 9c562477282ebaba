package lab

import (
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

// RewriteSiteFile adapts a real CSM site's file so that it points to the lab. The lab must use
// [Config.Secured]. Save the result in the lab's directory.
//
// It replaces the hosts in URLs, sets the node addresses and the Slurm node, selects the lab's
// Kubernetes, removes ssh.proxyJump, ssh.config and s3.sts, moves paths outside the file's
// directory under master/, and scales poll and settle to the lab's speed. Comments are lost. All
// other keys are kept, so commands that the site runs on this machine are really executed. A file
// with journalEtcd returns an error of kind Invalid.
func (l *Lab) RewriteSiteFile(siteFile []byte) ([]byte, error) {
	var file sitefile.File
	if err := yaml.UnmarshalStrict(siteFile, &file); err != nil {
		return nil, lifecycle.Invalid.Errorf("the site file: %w", err)
	}
	if !l.cfg.Secured || len(file.Etcd) == 0 {
		return nil, lifecycle.Invalid.Errorf("only a secured lab can redirect a site file, and only one for CSM")
	}
	if file.JournalEtcd != nil {
		return nil, lifecycle.Invalid.Errorf("the lab has no etcd for a journal: replace journalEtcd with journal")
	}

	file.Gateway = replaceHost(file.Gateway, l.access.secured.gateway)
	if file.S3 != nil {
		file.S3.Endpoint = replaceHost(file.S3.Endpoint, l.access.secured.s3)
		file.S3.STS = ""
	}
	if file.Vault != nil {
		file.Vault.URL = l.access.gateway
	}
	if file.Slurm != "" {
		file.Slurm = l.slurmNode()
		file.Compute.Settle = lifecycle.Duration(time.Millisecond) // the lab's slurmctld is never killed
	}

	file.SSH.ProxyJump, file.SSH.Config = "", ""
	file.Kubeconfig = adminKubeconfig
	file.KubeContext, file.KubeIdentity = "", ""
	file.InCluster = false

	member := file.Etcd[0]
	file.Etcd = nil
	for _, endpoint := range l.access.etcd {
		file.Etcd = append(file.Etcd, replaceHost(member, endpoint))
	}

	for _, path := range file.LocalPathFields() {
		if rest, isInHome := strings.CutPrefix(*path, "~/"); isInHome {
			*path = "/root/" + rest
		}
		if *path != "" && !filepath.IsLocal(*path) {
			*path = filepath.Join(l.dir, masterDir, filepath.Clean("/"+*path))
		}
	}

	file.Nodes = l.nodeAddresses()
	file.Settle = lifecycle.Duration(l.cfg.scaleAndClampInterval(10 * time.Second))
	file.Poll = lifecycle.Duration(l.cfg.scaleAndClampInterval(20 * time.Second))
	return yaml.Marshal(file)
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
