package lab

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"

	"github.com/google/rpmpack"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
	"github.com/ncnkit/lifecycle/sitefile"
)

const (
	envFile         = "env.sh"
	downloadsCAFile = "downloads-ca.pem"
)

// sampleSiteKeys defines the plug-ins of the Fenix session in docs/specification.md, and allows
// downloads from the lab.
const sampleSiteKeys = `
maintenance: {directory: downloads, from: [127.0.0.1], private: [127.0.0.1/32]}
` + sampleActions

const sampleActions = `actions:
  - {name: prepare, phase: before-job, applies: on-request, host: controller, run: echo prepared}
  - {name: flash_bios, phase: drained, applies: on-request, run: cat >/etc/flash_bios}
  - {name: patch_os, phase: drained, applies: on-request, run: cat >/etc/patch_os}
  - {name: finalize, phase: after-job, applies: on-request, host: controller, run: echo finalized}
`

const sampleServerKeys = `boot:
  listen: 127.0.0.1:8081
  root: clusterware/root
  nodes: clusterware/nodes
  password: clusterware/password-hash
`

// sampleBootNodes gives the node n1 the address of every client on this machine.
const sampleBootNodes = `nodes:
  - name: n1
    uid: n1
    addresses: [127.0.0.1]
    attributes: {_boot_config: "ztp:switch.sh", _ignition: node.butane}
`

const sampleButane = `variant: fcos
version: 1.4.0
storage:
  files:
    - path: /etc/hostname
      contents:
        inline: {{yaml .name}}
`

// addSamples implements [Config.Samples]. The site file and the server's configuration must exist.
func (l *Lab) addSamples(ctx context.Context) error {
	if !l.cfg.Samples {
		return nil
	}
	downloads, err := l.serveSampleDownloads(ctx)
	if err != nil {
		return err
	}

	issuer := l.access.issuer
	env := fmt.Appendf(issuer.renderShellVariables(), "DOWNLOADS=%s\n", downloads)
	return errors.Join(
		writeSampleBootFiles(filepath.Join(l.dir, "clusterware")),
		writeFileIfChanged(filepath.Join(l.dir, envFile), env),
		writeFileIfChanged(l.ServerConfigPath(), append(issuer.renderServerConfig(), sampleServerKeys...)),
		l.addSampleSiteKeys(),
	)
}

func (l *Lab) addSampleSiteKeys() error {
	text, err := os.ReadFile(l.SiteFile())
	if err != nil {
		return err
	}

	f := sitefile.File{CA: downloadsCAFile} // a secured lab's file names the same authority
	if err := errors.Join(yaml.Unmarshal(text, &f), yaml.Unmarshal([]byte(sampleSiteKeys), &f)); err != nil {
		return err
	}
	if text, err = yaml.Marshal(f); err != nil {
		return err
	}
	return writeFileIfChanged(l.SiteFile(), append([]byte(siteFileHeading), text...))
}

// serveSampleDownloads serves the archives of the Fenix session, which are empty here. Sessions
// download only over TLS.
func (l *Lab) serveSampleDownloads(ctx context.Context) (url string, err error) {
	var ca *certificateAuthority
	if l.cfg.Secured {
		ca = l.access.secured.platformCA
	} else if ca, err = newCertificateAuthority("downloads"); err != nil {
		return "", err
	}
	if err := writeFileIfChanged(filepath.Join(l.dir, downloadsCAFile), []byte(ca.rootPEM)); err != nil {
		return "", err
	}

	mux := http.NewServeMux()
	for _, name := range []string{"kernel.tar.gz", "bios.tar.gz", "tools.tar.gz"} {
		mux.HandleFunc("GET /"+name, func(w http.ResponseWriter, _ *http.Request) {
			zipped := gzip.NewWriter(w)
			_ = tar.NewWriter(zipped).Close() // the client may be gone
			_ = zipped.Close()
		})
	}
	return l.startHTTPServer(ctx, mux, ca.serverTLSConfig())
}

// writeSampleBootFiles writes a file for each of ClusterWare's boot-time endpoints.
func writeSampleBootFiles(dir string) error {
	rpm, err := buildSampleRPM()
	if err != nil {
		return err
	}
	hash, err := passhash.Hash(lifecycle.NewSecret("lab-password"))
	if err != nil {
		return err
	}

	files := map[string]string{
		"password-hash":                    hash.Reveal(),
		"nodes/nodes.yaml":                 sampleBootNodes,
		"root/kickstarts/node.ks.tmpl":     "network --hostname={{.name}}\n",
		"root/kickstarts/node.butane.tmpl": sampleButane,
		"root/kickstarts/switch.sh":        "#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\necho configuring the switch\n",
		"root/ignition/x86_64/ignition":    "a stand-in for the binary\n",
		"root/install/scyld-install":       "#!/bin/sh\necho joining the head node\n",
		"root/install/repo.json":           `{"name":"lab"}`,

		"root/clientpkgs/rpm/mypackage-1.0-1.x86_64.rpm": string(rpm),
	}
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return wrapWriteError(err)
		}
		if err := writeFileIfChanged(path, []byte(text)); err != nil {
			return err
		}
	}
	return nil
}

func buildSampleRPM() ([]byte, error) {
	rpm, err := rpmpack.NewRPM(rpmpack.RPMMetaData{Name: "mypackage", Version: "1.0", Release: "1", Arch: "x86_64"})
	if err != nil {
		return nil, err
	}
	rpm.AddFile(rpmpack.RPMFile{Name: "/etc/mypackage.conf", Body: []byte("hello\n"), Mode: 0o644})
	var packed bytes.Buffer
	if err := rpm.Write(&packed); err != nil {
		return nil, err
	}
	return packed.Bytes(), nil
}
