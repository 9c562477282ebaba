package lab

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// This file implements [Config.Standalone].

func (c *Config) hasCSM() bool { return !c.Kubeadm && c.Standalone == 0 }

func (c *Config) hasKubernetes() bool { return c.Standalone == 0 }

func (c *Config) validateStandalone() error {
	if c.Kubeadm || c.Masters != 0 || c.Workers != 0 {
		return lifecycle.Invalid.Errorf("a lab of standalone hosts has no Kubernetes: " +
			"remove kubeadm, masters and workers")
	}
	return c.checkHasNoCSMOptions("standalone")
}

func (l *Lab) createStandaloneHosts(layout fakes.Layout) (err error) {
	layout.Standalone = l.cfg.Standalone
	l.cluster = fakes.New(layout)
	l.offerSampleUpdate()
	for _, m := range l.cluster.Machines() {
		if err := putSiteName(m); err != nil {
			return err
		}
	}
	l.nodes, err = l.cluster.Nodes(l.base)
	return err
}

// writeStandaloneFilesAndRenderSite writes the site file that uses only SSH, and returns the one
// that also has BMCs, backups and the plug-ins of a Fenix session.
func (l *Lab) writeStandaloneFilesAndRenderSite() ([]byte, error) {
	plain := []byte(siteFileHeading + plainStandaloneSite)
	for _, n := range l.nodes {
		plain = fmt.Appendf(plain, "  %s: {role: %s, addr: %q}\n", n.Name, n.Role, l.access.ssh[n.Name])
	}
	err := errors.Join(
		writeFileIfChanged(filepath.Join(l.dir, plainSiteFile), append(plain, l.renderPace()...)),
		writeFileIfChanged(filepath.Join(l.dir, envFile), l.access.issuer.renderShellVariables()),
	)

	text := fmt.Sprintf(standaloneSite, l.access.storeID) + sampleActions
	if l.cfg.Redfish {
		text += "bmcs:\n" + l.renderRedfishKeys()
	}
	return []byte(text + l.renderInventory() + l.renderPace()), err
}

const plainStandaloneSite = `cluster: lab
ssh: {key: ../id_ed25519, knownHosts: ../known_hosts}
journal: ../journal
inventory: file
nodes:
`

const standaloneSite = `cluster: lab
ssh: {key: id_ed25519, knownHosts: known_hosts}
credentials: credentials.json
journal: journal
backups: backups
backupStoreID: %q
archive: {paths: {standalone: [/etc/site]}}
`
