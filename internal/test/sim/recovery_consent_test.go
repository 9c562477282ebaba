package sim_test

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// decision has the operator's answers for one node, and the state of the node at that time.
type decision struct {
	unreachable bool
	disk        string // to erase
	backup      string
	chosen      [2]string             // checksums of the files in backup
	accepted    map[string]acceptance // by the ID of the loss; copies of a request share the map

	generation int  // of the machine
	returns    int  // see oracle.returns
	rebuilds   int  // see oracle.rebuiltBy
	wasErased  bool // the node was wiped or armed
}

type acceptance struct {
	reason string
	serial int // of the model; shows whether a volume was filled before or after the acceptance
}

func (d decision) accepts(loss string) bool { return d.accepted[loss].reason != "" }

func (d decision) consent() ncn.Consent {
	c := ncn.Consent{Unreachable: d.unreachable, Backup: d.backup, Accept: map[string]string{}}
	if d.disk != "" {
		c.Disks = []string{d.disk}
	}
	for loss, a := range d.accepted {
		c.Accept[loss] = a.reason
	}
	return c
}

// accept uses a new reason each time, because repeating a reason does not renew the consent.
func (m *recoveryModel) accept(d *decision, loss string) {
	all := map[string]acceptance{}
	maps.Copy(all, d.accepted)
	reason := m.newName("reason")
	all[loss] = acceptance{reason, m.serial}
	d.accepted = all
}

// noteState records the state of the node for which the operator decides.
func (m *nodeModel) noteState(d *decision) {
	d.generation = m.machine.Generation()
	d.returns = m.returns
	d.rebuilds = len(m.rebuiltBy)
	d.wasErased = m.isBeingErased()
}

// sendDecision replaces the job's consent for one node. The caller of a single-node operation calls
// the operation again.
func (m *nodeModel) sendDecision(r request) (request, error) {
	old := m.readJob(r.id)
	other := &r.decisions[m.peer().index]
	other.unreachable = false // as Spec.WithConsent does
	if other.backup == ncn.CurrentFiles || other.backup == ncn.NoFiles {
		other.backup = ""
	}
	if !r.asJob || old.ID == "" {
		return m.submitJob(r)
	}

	spec, err := job.SpecOf[ncn.Spec](old)
	require.NoError(m.t, err)
	delete(spec.Consent, m.node)
	spec = spec.WithConsent(map[string]ncn.Consent{m.node: r.decisions[m.index].consent()})

	m.noteState(&r.decisions[m.index])
	m.counts["jobs that were updated with a decision"]++
	return r, m.runOperatorCommand("update "+m.describe(r), r, func(p *operatorProcess) error {
		if err := p.jobs.Update(p.ctx, r.id, spec); err != nil {
			return err
		}
		m.sent[r.id] = r
		return p.jobs.Execute(p.ctx, r.id)
	})
}

// decide answers all questions of a refusal at once, and reports whether any answer is new.
func (m *nodeModel) decide(r *request, refusal *ncn.ConsentError, isFirst func(answer, subject string) bool) bool {
	if !r.isWillingToAnswer(refusal) {
		return false
	}

	d := &r.decisions[m.index]
	isNew := false
	if refusal.Unreachable != nil && isFirst(answerUnreachable, m.node) {
		d.unreachable = true
		isNew = true
	}
	if refusal.Disks != nil && isFirst("name the disk", m.node) {
		d.disk = m.findSystemDisk()
		isNew = true
	}
	if c := refusal.Backup; c != nil && isFirst("choose the files", m.node+strings.Join(c.Candidates, "")) {
		d.backup, d.chosen = m.chooseBackup(c.Candidates, r.guess)
		isNew = true
	}
	for _, loss := range refusal.Losses {
		kind, _, _ := strings.Cut(loss.ID, ":")
		if loss.Accepted == "" && isFirst("accept the loss: "+kind, m.node+loss.ID) {
			m.accept(d, loss.ID)
			if strings.Contains(loss.Description, "reverts to") { // no consent to lose the saved data too
				d.accepted[loss.ID] = acceptance{reason: d.accepted[loss.ID].reason}
			}
			isNew = true
		}
	}

	if d.accepts(ncn.LossOSDs) && d.backup == ncn.NoFiles {
		d.backup = ""
	}
	return isNew
}

const answerUnreachable = "consent for an unreachable node"

func (r request) isWillingToAnswer(refusal *ncn.ConsentError) bool {
	losesData := slices.ContainsFunc(refusal.Losses, func(l ncn.Loss) bool {
		return l.Accepted == "" && l.ID != "restart"
	})
	cannotChoose := func() bool { return len(refusal.Backup.Candidates) == 0 || r.op == ncn.OpReboot }

	switch {
	case refusal.Backup != nil && cannotChoose():
		return false
	case refusal.Unreachable != nil:
		return r.consents && r.isReinstall()
	}
	return !losesData || r.consents || r.op == ncn.OpWipe
}

// findNodeWithOSDsAtRisk returns the storage node that the refusal advises to turn on, or nil.
func (m *recoveryModel) findNodeWithOSDsAtRisk(r request, err error) *nodeModel {
	isAvoidable := func(l ncn.Loss) bool { return l.ID == ncn.LossOSDs && l.Remedy != "" }
	if refusal, ok := errors.AsType[*ncn.ConsentError](err); ok && slices.ContainsFunc(refusal.Losses, isAvoidable) {
		return m.findNode(refusal.Node)
	}
	if errors.Is(err, ncn.ErrBootRisksOSDs) {
		return m.findNode(r.hosts[0])
	}
	return nil
}
