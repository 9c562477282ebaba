package fakes

import (
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// The state files of cloud-init (its systemd/cloud-init-generator.tmpl and
// cloudinit/cmd/status.py).
const (
	cloudInitDisabled = "/etc/cloud/cloud-init.disabled"
	cloudInitEnabled  = "/run/cloud-init/enabled"
	cloudInitStatus   = "/run/cloud-init/status.json"
	cloudInitResult   = "/run/cloud-init/result.json"
)

// startCloudInit simulates the first stage. CSM runs that stage on later boots too, and no other
// (cloud-init-oneshot.service; metal-provision, net-init.sh).
func (m *Machine) startCloudInit() {
	m.putFile(cloudInitStatus, "{}\n", 0o644)
	if m.files[cloudInitDisabled] == nil {
		m.putFile(cloudInitEnabled, "", 0o644)
	}
}

func (m *Machine) isCloudInitRunning() bool {
	return m.files[cloudInitEnabled] != nil && m.files[cloudInitResult] == nil
}

// finishCloudInit simulates the last stage, in which CSM turns cloud-init off for all later boots
// (docs-csm, operations/node_management/Rebuild_NCNs/Power_Cycle_and_Rebuild_Nodes.md).
func (m *Machine) finishCloudInit() {
	if !m.isCloudInitRunning() {
		return
	}

	m.putFile(cloudInitDisabled, "", 0o644)
	// Backdate the file, so that later changes are newer even if a fake clock has not advanced.
	m.files[cloudInitDisabled].ModTime = m.cluster.clock.EventTime().Add(-time.Nanosecond)
	m.putFile("/var/log/cloud-init-output.log", "The system is finally up, after 183.52 seconds\n", 0o640)
	m.putFile(cloudInitResult, "{}\n", 0o644)

	if m.cluster.layout.PhoneHome {
		m.phoneHome()
	}
}

// phoneHome simulates a post to /phone-home of BSS, which fails for a node without an entry.
func (m *Machine) phoneHome() {
	message := membss.PhoneHome{
		ED25519: m.cachedPublicHostKey(), InstanceID: m.node.XName, Hostname: m.node.Name, FQDN: m.node.Name + ".nmn",
	}
	store, err := m.cluster.bss.PrepareHostPatch(m.node.XName, m.cluster.bss.PhoneHomeParams(message, m.node.XName))
	if err != nil {
		return
	}

	if m.boots == 0 { // the initial boot of a new cluster
		store()
		return
	}
	m.cluster.clock.ScheduleAfter(bssWriteDelay, store)
}
