package sim_test

import (
	"errors"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// recoverNodes rebuilds the sequence's node, and its peer if that is not in service. The node that
// is out of service goes first.
func (m *recoveryModel) recoverNodes(r request) {
	time.Sleep(time.Hour) // let a boot that has begun finish
	m.logf("-- the last rebuild --")
	m.otherStore = nil

	main, peer := m.nodes[0], m.nodes[1]
	if m.layout.Kubeadm {
		main.machine.BreakInstaller("")
	}
	if peer.refusesLogin() {
		peer.repairAccess()
	}
	isPeerBack := peer.isServing() && peer.observeNode().isReachable
	if !isPeerBack && main.refusesLogin() {
		main.repairAccess()
	}

	if isPeerBack || peer.recoverNode(r) {
		main.recoverNode(r)
	}

	m.counts["sequences"]++
	m.checkClusterInvariants("")
}

// recoverNode sends the last rebuild, and reports whether the node is back.
func (m *nodeModel) recoverNode(r request) bool {
	m.adaptToBlankDisks(&r)
	answered, err := m.sendUntilAnswered(r)
	if err != nil && m.peer().continueCordoningJob() {
		answered, err = m.sendUntilAnswered(r)
	}

	// A job has failed at the peer meanwhile, or has ended before its last steps there.
	isPeerInTheWay := func() bool { return !m.peer().isServing() || m.peer().isBlockingDisruption(err) }
	if err != nil && m.index == 0 && isPeerInTheWay() {
		if !m.peer().recoverNode(r) {
			return false
		}
		answered, err = m.sendUntilAnswered(r)
	}

	if err != nil && m.hasLostSiteNetwork() {
		m.recreateSiteNetwork()
		answered, err = m.sendUntilAnswered(r)
	}

	m.checkLastRebuild(answered.decisions[m.index], err)
	return err == nil
}

// checkLastRebuild counts the result. A failure without one of the known causes is a violation.
func (m *nodeModel) checkLastRebuild(d decision, err error) {
	refusal, needsConsent := errors.AsType[*ncn.ConsentError](err)
	hasNoChoice := needsConsent && refusal.Backup != nil && len(refusal.Backup.Candidates) == 0
	hasNoBackup := m.role == lifecycle.Storage && len(m.usableBackups()) == 0

	switch {
	case err == nil && !m.isServing():
		m.recordViolation("stuck", "the last rebuild left %s out of service", m.node)
	case err == nil && d.accepts(ncn.LossOSDs):
		m.counts["last rebuilds: a storage node came back only without its OSDs"]++
	case err == nil:
		m.counts["last rebuilds: the node came back"]++
	case hasNoBackup && m.hasLostBackups && hasNoChoice:
		m.counts["stuck: the backups of a storage node have vanished"]++
	case hasNoBackup && m.hasNewDisks:
		m.counts["stuck: a storage node with new disks has no backup"]++
	case hasNoBackup && d.accepts(ncn.LossOSDs) && hasNoChoice:
		m.counts["stuck: an unreachable storage node with an image before CSM 1.5 has no backup"]++
	default:
		m.recordViolation("stuck", "the last rebuild failed")
	}
}

// continueCordoningJob continues the job that has left the node cordoned, at its controller, and
// reports whether the node is back. Two cordoned masters refuse each other's rebuild.
func (m *nodeModel) continueCordoningJob() bool {
	n, _ := m.cluster.Kubernetes().Node(m.node)
	id, _, _ := strings.Cut(kube.CordonedBy(n), "-"+m.node)
	r, isKnown := m.sent[id]
	if !isKnown || m.role != lifecycle.Master {
		return false
	}

	if r.at != m.at {
		m.switchJournal()
		defer m.switchJournal()
	}
	if m.readJob(id).ID == "" {
		return false
	}

	m.failed[m.at] = id
	m.continueLast()
	return m.isServing()
}

const siteNetworkFile = "/etc/sysconfig/network/ifcfg-lan0"

// hasLostSiteNetwork reports whether ncn-m001 is missing a file that its backup requires, after the
// loss of backups or disks. There may then be no evidence that the operator chose to do without it.
func (m *nodeModel) hasLostSiteNetwork() bool {
	isMissing := m.node == "ncn-m001" && m.machine.IsUp() && m.readNodeFile(siteNetworkFile) == ""
	return isMissing && (m.hasLostBackups || m.hasNewDisks)
}

// siteNetworkRecreated is a key of the counts.
const siteNetworkRecreated = "last rebuilds: the site network of ncn-m001 was configured by hand"

// recreateSiteNetwork does what docs/troubleshooting.md asks of the operator.
func (m *nodeModel) recreateSiteNetwork() {
	m.counts[siteNetworkRecreated]++
	m.actManually("recreate "+siteNetworkFile, keepsDisks, func() {
		file := fakes.File{Mode: 0o600, Data: []byte("BOOTPROTO='static'\n"), ModTime: time.Now()}
		require.NoError(m.t, m.machine.PutFile(siteNetworkFile, file))
	})
}

// adaptToBlankDisks does what docs/troubleshooting.md asks of the operator for a storage node. An
// image in boot-images partitions disks only if it may destroy the OSDs too.
func (m *nodeModel) adaptToBlankDisks(r *request) {
	hasTables := false
	m.machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		hasTables = disks[0].Signature != ""
		return disks
	})

	switch {
	case m.role != lifecycle.Storage || hasTables || r.image.Path != "boot-images":
	case m.machine.IsUp():
		r.image = &ncn.ImageRef{Path: "ncn-images/ceph", Version: "0.1.110"}
	default:
		m.accept(&r.decisions[m.index], ncn.LossOSDs)
	}
}
