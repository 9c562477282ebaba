package main

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/examples/site"
)

// rootKnownHosts is emptied by CSM's Ceph health check (csm-testing, ceph-service-status.sh).
const rootKnownHosts = "/root/.ssh/known_hosts"

type initCmd struct {
	Kind  string   `arg:"" optional:"" enum:"csm,kubernetes,netboot,slurm,ssh" default:"csm" help:"One of ${enum}."`
	Hosts []string `arg:"" optional:"" name:"host" sep:"none" help:"For ssh: [USER@]HOST[:PORT], or ranges."`

	Cluster    string `placeholder:"NAME" help:"Name of the cluster, which confirmations ask for. Default: the kind."`
	KnownHosts string `placeholder:"FILE" help:"For csm: the host keys to copy. Default: /root/.ssh/known_hosts."`
}

// Help shows examples.
func (*initCmd) Help() string {
	return "Writes the file that --site or NCNCTL_SITE names, or else ./site.yaml. " +
		"The default kind is csm; netboot is Kubernetes with an installer; ssh is a list of standalone hosts. " +
		"With Kubernetes, the file records the kubeconfig that kubectl uses ($KUBECONFIG, or else ~/.kube/config), " +
		"its current context and the identity of that cluster. No other cluster is then accepted. " +
		"For csm, a known_hosts file next to it gets a copy of root's host keys, " +
		"because CSM's scripts empty root's file. An existing file is never replaced.\n\n" + formatExamples(
		"init csm --cluster eniac",
		"init netboot --cluster lab",
		"init slurm --site /etc/ncnctl/site.yaml",
		"init ssh web1 web2 web3 --cluster web",
		"init ssh 'ops@db[1-3].example.org'",
	)
}

// Run writes the site file.
func (c *initCmd) Run(a *app) error {
	file := cmp.Or(a.Site, localSite)
	if err := c.writeFiles(a, file); err != nil {
		return errorWithAdvice(err, a.formatNcnctlCommand("init", "--help"))
	}
	a.stderr.printf("wrote %s; read its comments", file)
	if err := printKubeCluster(a, file); err != nil {
		return err
	}

	var next []string
	switch c.Kind {
	case "csm":
		next = []string{a.formatNcnctlCommand("init-store")}
	case "netboot":
		root := filepath.Join(filepath.Dir(file), "boot")
		next = []string{"ncnctl bootsrv init --installer fai " + root, a.formatNcnctlCommand("init-store")}
	}
	printAdvice(a.stderr, advice.Next(append(next, a.formatNcnctlCommand("doctor"))...))
	return nil
}

// printKubeCluster prints the cluster that a new site file names, because kubectl's current context
// may not be the one that the operator had in mind.
func printKubeCluster(a *app, file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var f site.File
	if err := yaml.Unmarshal(text, &f); err != nil {
		return err
	}

	switch {
	case f.KubeIdentity != "":
		a.stderr.printf("the cluster %s uses the context %s in %s", f.Cluster, f.KubeContext, f.Kubeconfig)
	case f.HasKubernetes():
		a.stderr.printf("found no cluster in %s; when it is ready, set kubeIdentity as the site file describes",
			f.Kubeconfig)
	}
	return nil
}

func (c *initCmd) writeFiles(a *app, file string) error {
	cluster := cmp.Or(c.Cluster, c.Kind)
	if c.Kind != "csm" {
		if c.KnownHosts != "" {
			return lifecycle.Invalid.Errorf("--known-hosts is only for csm; set ssh.knownHosts in the site file")
		}
		return site.WriteTemplateFile(file, c.Kind, cluster, c.Hosts...)
	}

	own := filepath.Join(filepath.Dir(file), "known_hosts") // as the template names it
	source := cmp.Or(c.KnownHosts, rootKnownHosts)
	if isSameFile(own, source) || isSameFile(own, rootKnownHosts) || isSameFile(own, file) {
		return lifecycle.Invalid.Errorf("%s must be a separate file; set --site to a file in another directory", own)
	}
	if _, err := os.Lstat(own); err == nil {
		if c.KnownHosts != "" {
			return lifecycle.Conflict.Errorf("%s exists and may have newer keys; omit --known-hosts to keep it", own)
		}
		a.stderr.printf("keeping the existing %s", own)
		return site.WriteTemplateFile(file, c.Kind, cluster, c.Hosts...)
	}

	keys, err := c.readHostKeys(source)
	if err != nil {
		return err
	}
	if err := site.WriteTemplateFile(file, c.Kind, cluster, c.Hosts...); err != nil {
		return err
	}
	if err := renameio.WriteFile(own, keys, 0o600); err != nil {
		return lifecycle.Unavailable.Errorf("%w", errors.Join(err, os.Remove(file)))
	}
	a.stderr.printf("wrote %s with the %d lines of %s; doctor names each node whose key is missing",
		own, bytes.Count(keys, []byte("\n")), source)
	return nil
}

// readHostKeys returns the file's content with a final newline, so that more keys can be appended.
// A missing file is an error only if --known-hosts named it.
func (c *initCmd) readHostKeys(source string) ([]byte, error) {
	keys, err := os.ReadFile(source)
	if errors.Is(err, fs.ErrNotExist) && c.KnownHosts == "" {
		return nil, nil
	}
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("%w; set --known-hosts to a readable file with the nodes' host keys", err)
	}
	if len(keys) > 0 && !bytes.HasSuffix(keys, []byte("\n")) {
		keys = append(keys, '\n')
	}
	return keys, nil
}

// isSameFile reports whether two paths are equal, or lead to the same existing file.
func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	if errA == nil && errB == nil {
		return os.SameFile(infoA, infoB)
	}
	absA, errA := filepath.Abs(a)
	absB, errB := filepath.Abs(b)
	return errA == nil && errB == nil && absA == absB
}
