package lab

import (
	"path/filepath"

	"github.com/ncnkit/lifecycle"
)

// This file implements [Config.NoSSH].

func (c *Config) validateNoSSH() error {
	switch {
	case c.NoSSH && !c.Kubeadm:
		return lifecycle.Invalid.Errorf("the option no-ssh is only for kubeadm: add kubeadm, or remove no-ssh")
	case c.NoSSH && c.Redfish:
		return lifecycle.Invalid.Errorf("a site without SSH cannot use BMCs: remove redfish or no-ssh")
	}
	return nil
}

// writePodFilesAndRenderSite writes the files that only this lab needs, and returns its site file.
func (l *Lab) writePodFilesAndRenderSite() ([]byte, error) {
	err := writeFileIfChanged(filepath.Join(l.dir, envFile), l.access.issuer.renderShellVariables())
	return []byte(podSite + l.renderPace()), err
}

// podSite is the site file of docs/guides/kubernetes-reboots.md.
const podSite = `cluster: lab
inventory: kubernetes
kubeconfig: kubeconfig
exec: pods
journal: journal
`
