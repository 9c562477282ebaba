package fakes

import "context"

// This file checks that a retry does not erase the system which an earlier attempt at the same
// request has installed (I23).

// installAttempt is a run that holds a machine's permit.
type installAttempt struct {
	run, job string
	specs    int  // number of versions of the job's spec; each update is an operator's decision
	hasBegun bool // the run has recorded that it erased or armed the machine
}

// currentInstallAttempt returns the zero value if no run may erase the machine.
func (m *Machine) currentInstallAttempt() installAttempt {
	permits := m.cluster.readPermits(m.node.Name)
	if len(permits) == 0 || permits[0].Stage == "spent" {
		return installAttempt{}
	}

	attempt := installAttempt{run: permits[0].Run, job: permits[0].Job, hasBegun: permits[0].Stage != "granted"}
	records, _ := m.cluster.watchedJournal.Records(context.Background(), attempt.job)
	for _, r := range records {
		if r.Plan != nil {
			attempt.specs++
		}
	}
	return attempt
}

// creditInstallation records which run has caused a CSM installation. Images before CSM 1.5 install
// onto blank disks at any boot, so a run that only holds the permit may have had no part in it.
func (m *Machine) creditInstallation(wasArmed bool) {
	if attempt := m.currentInstallAttempt(); wasArmed || attempt.hasBegun {
		m.installedBy = attempt
	}
}

// checkNotErasedByRetry checks the first write that destroys the machine's system.
func (m *Machine) checkNotErasedByRetry() {
	first, current := m.installedBy, m.currentInstallAttempt()
	isSameRequest := first.job != "" && first.job == current.job && first.specs == current.specs
	if isSameRequest && first.run != current.run {
		m.cluster.addViolation("I23", "run %s erases the system that run %s of the same request has installed on %s",
			current.run, first.run, m.node.Name)
	}
	m.installedBy = installAttempt{}
}
