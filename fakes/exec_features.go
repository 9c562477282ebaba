package fakes

import (
	"fmt"
	"io"
	"path"
	"strings"

	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

const (
	dvsModule     = "/sys/module/dvs"
	cleanupScript = "/srv/cray/scripts/metal/cleanup-live-images.sh"
	upgradeState  = "/etc/cray/upgrade/csm/csm-"
)

// EnableDVSProjection makes workers serve compute nodes by DVS, as the product COS arranges: each
// has the module dvs and a pod of CPS (docs-csm 1.4, check-dvs-services.yaml). After an
// installation, CFS loads the module again.
func (c clusterInternals) EnableDVSProjection(workers ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range workers {
		c.machines[name].servesDVS = true
		c.machines[name].mkdirAll(dvsModule, 0o755)
		c.cps.addPod(name, projectorRunning)
	}
}

// configureDVSAndISCSI simulates the layers of CFS for DVS and iSCSI.
func (m *Machine) configureDVSAndISCSI() {
	if m.servesDVS {
		m.mkdirAll(dvsModule, 0o755)
	}
	if m.iscsiPortal != "" {
		m.createISCSITarget()
		m.scheduleLUNs(scanInterval)
	}
}

// printCSMFeatures simulates features.sh.
func (m *Machine) printCSMFeatures(stdout io.Writer) {
	report := func(feature string, has bool) {
		if has {
			fmt.Fprintln(stdout, feature)
		}
	}

	report("dvs", m.files[dvsModule] != nil)
	report("prechecks", m.findPrechecksScript() != "")
	report("image-cleanup", m.files[cleanupScript] != nil)
	report("spire-script", m.files[spireScript] != nil)
	report("docs", m.files[promoteScript] != nil)
	report("docs-rpm", m.files[simenv.DocsRPM] != nil)
	report("iscsi-target", len(m.listLUNs()) > 0 && !m.disabled[marshalUnit] && m.isISCSITargetEnabled())

	for _, name := range m.filesUnder(path.Dir(upgradeState)) {
		release, file, _ := strings.Cut(strings.TrimPrefix(name, upgradeState), "/")
		report("prepared-"+release, file == "prereqs.done")
		report("services-"+release, strings.HasPrefix(path.Base(name), "state") &&
			m.fileContains(name, "CSM_SERVICE_UPGRADE"))
	}
}

func (m *Machine) findPrechecksScript() string {
	for _, product := range []string{"uss", "cne", "cos"} {
		if script := "/opt/cray/shasta/" + product + "/bin/prechecks_for_worker_reboots"; m.files[script] != nil {
			return script
		}
	}
	return ""
}

// runFeatureScript simulates the scripts for the optional parts of CSM. Prechecks that contain
// "exit 1" fail.
func (m *Machine) runFeatureScript(name string, args []string, stdout, stderr io.Writer) error {
	switch name {
	case "csm.features":
		m.printCSMFeatures(stdout)
	case "csm.worker-prechecks":
		if m.fileContains(m.findPrechecksScript(), "exit 1") {
			return &exitError{1}
		}
	case "csm.image-cleanup":
		m.putFile("/var/log/csm/"+path.Base(cleanupScript), "ran\n", 0o644)
	case "csm.docs-fetch":
		data, err := m.readFile(simenv.DocsRPM)
		if err != nil {
			fmt.Fprintf(stderr, "cat: %s: No such file or directory\n", simenv.DocsRPM)
			return &exitError{1}
		}
		_, _ = stdout.Write(data)
	case "ncn.ceph-pull":
		for _, image := range args[1:] {
			if _, err := m.pullImage(image); err != nil {
				fmt.Fprintln(stderr, "Error:", err)
				return &exitError{125}
			}
		}
	}
	return nil
}
