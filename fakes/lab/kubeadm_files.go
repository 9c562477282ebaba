package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/ncn/netboot"
)

// writeKubeadmFilesAndRenderSite writes the files that only this lab needs and returns the
// site file that has an installer.
func (l *Lab) writeKubeadmFilesAndRenderSite() ([]byte, error) {
	err := errors.Join(
		l.fillBootDir(),
		writeFileIfChanged(filepath.Join(l.dir, plainSiteFile), []byte(siteFileHeading+plainSite+l.renderPace())),
		writeFileIfChanged(filepath.Join(l.dir, envFile), l.access.issuer.renderShellVariables()),
	)
	if err != nil {
		return nil, err
	}

	etcd := strings.Join(l.access.etcd, `", "`)
	text := fmt.Sprintf(netbootSite, l.access.storeID, etcd, l.access.bootServerAddr(), kubeadmImages[0])
	if l.cfg.Redfish {
		text += l.renderRedfishKeys()
	}
	return []byte(text + l.renderInventory() + l.renderPace()), nil
}

// renderRedfishKeys returns keys for the section bmcs.
func (l *Lab) renderRedfishKeys() string {
	text := []byte("  protocols: [redfish, ipmi]\n  pins:\n")
	for _, n := range l.nodes {
		bmc := l.access.bmcs[n.Name]
		text = fmt.Appendf(text, "    %q: [%q]\n", bmc, l.access.pins[bmc][0])
	}
	return string(text)
}

func (l *Lab) renderInventory() string {
	text := []byte("inventory: file\nnodes:\n")
	for _, n := range l.nodes {
		addr, bmc := l.access.ssh[n.Name], l.access.bmcs[n.Name]
		text = fmt.Appendf(text, "  %s: {role: %s, addr: %q, bmc: %q}\n", n.Name, n.Role, addr, bmc)
	}
	return string(text)
}

func (l *Lab) renderPace() string {
	return fmt.Sprintf("\n# Only for the lab's fast machines.\nsettle: %v\npoll: %v\n",
		l.cfg.scaleAndClampInterval(10*time.Second), l.cfg.scaleAndClampInterval(20*time.Second))
}

// plainSite is the site file of docs/guides/rollouts.md.
const plainSite = `cluster: lab
inventory: kubernetes
kubeconfig: ../kubeconfig
ssh: {key: ../id_ed25519, knownHosts: ../known_hosts}
journal: ../journal
`

// netbootSite begins the site file of docs/guides/reinstall.md.
const netbootSite = `cluster: lab
kubeconfig: kubeconfig
ssh: {key: id_ed25519, knownHosts: known_hosts}
credentials: credentials.json
journal: journal
backups: backups
backupStoreID: %q
archive: {paths: {master: [/etc/site], worker: [/etc/site]}}
etcd: ["%s"]
installer:
  netboot: {url: "http://%s", root: boot, image: %s}
  join: kubeadm
bmcs:
  networkFirst: true
`

// fillBootDir writes the shipped templates for FAI, and placeholders for the files of the
// images. Existing files stay, because the user may have edited them.
func (l *Lab) fillBootDir() error {
	templates, err := netboot.Templates("fai")
	if err != nil {
		return err
	}
	names, err := fs.Glob(templates, "kickstarts/*")
	if err != nil {
		return err
	}

	files := map[string][]byte{}
	for _, name := range names {
		files[name], err = fs.ReadFile(templates, name)
		if err != nil {
			return err
		}
	}
	for _, image := range kubeadmImages {
		for _, suffix := range []string{".linux", ".initrd", ".squashfs", ".base.tar.zst"} {
			files["kickstarts/"+strings.ReplaceAll(image, "/", "-")+suffix] = []byte("\x00 placeholder\n")
		}
	}

	for name, data := range files {
		path := filepath.Join(l.dir, bootDir, name)
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := writeFileIfChanged(path, data); err != nil {
			return err
		}
	}
	return nil
}
