package ncn

import (
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/power"
)

// This file derives a node's problems and their repairs from an observation, without I/O.

// listProblems returns the node's problems, in the order in which to repair them.
func (o nodeObservation) listProblems() []Problem {
	if problems := o.listProblemsOfErasedNode(); problems != nil {
		return problems
	}
	return o.listProblemsOfInstalledNode()
}

// listProblemsOfErasedNode returns nil unless the node's disks are, or may be, erased.
func (o nodeObservation) listProblemsOfErasedNode() []Problem {
	isReachable := o.state.Reachability == NodeReachable
	rebuild := Problem{Repair: OpRebuild, Unreachable: !isReachable}
	if !o.files.OnNode {
		rebuild.Backup = o.files.Source
	}

	wasContacted := o.state.Reachability != "" || o.state.Power == power.Off
	isUnderCordonOfRebuild := o.isMissing || slices.Contains(o.files.Last.Runs, o.state.CordonedBy)
	isNotReturned := o.permit.Stage != permit.Spent || isUnderCordonOfRebuild
	isPartiallyRebuilt := o.permit.MayHaveErased(o.id) && isNotReturned
	bootInstalls := o.state.Role == lifecycle.Storage || o.state.Armed

	isWiped := o.state.System == SystemWiped
	switch {
	case isWiped && bootInstalls:
		const description = "its disks are erased, and its next boot installs it"
		return []Problem{{Description: description, Repair: OpReboot, Backup: o.files.Source}}
	case isWiped:
		rebuild.Description = "its disks are erased, and it is not armed for an installation"
		return []Problem{rebuild}
	case !isReachable && isPartiallyRebuilt && wasContacted:
		rebuild.Description = "its disks may be erased, and it is unreachable"
		if o.permit.Stage == permit.Erased && !o.permit.HasBooted {
			rebuild.Description = "its disks are erased, and it is unreachable"
		}
		if o.state.Armed {
			return []Problem{{Description: "it is armed: its next boot erases its disks", Repair: OpDisarm}, rebuild}
		}
		return []Problem{rebuild}
	}
	return nil
}

func (o nodeObservation) listProblemsOfInstalledNode() []Problem {
	isReachable := o.state.Reachability == NodeReachable
	isStorage := o.state.Role == lifecycle.Storage

	var all []Problem
	add := func(holds bool, what string, repair Op) {
		if holds {
			all = append(all, Problem{Description: what, Repair: repair})
		}
	}
	add(o.state.Armed, "it is armed: its next boot erases its disks", OpDisarm)
	if isReachable && !o.files.OnNode {
		all = append(all, Problem{
			Description: "it was installed, and its files are not restored", Repair: OpRestore, Backup: o.files.Source,
		})
	}

	isUnfinished := isReachable && o.files.IsRebuildUnfinished()
	add(o.resetsSystem, "its next boot empties its file systems", OpDisarm)
	isMissingCeph := isStorage && isReachable && o.id.Ceph == "" && len(o.files.Backups) > 0
	add(isMissingCeph, "Ceph is not running on it", OpPostRebuild)
	add(isStorage && isUnfinished && o.id.Ceph != "", "its rebuild is not finished", OpPostRebuild)
	add(!isStorage && isUnfinished, "its return to Kubernetes is not finished", OpPostRebuildKube)
	add(o.state.Power == power.Off, "it is off", OpPowerOn)
	if !isUnfinished || o.isUnrecorded {
		all = append(all, o.listDisruptionProblems()...)
	}

	for i, p := range all {
		if p.Job == "" && p.Repair != OpDisarm {
			all[i].Job = o.lateForJob
		}
	}
	return all
}

func (n NodeState) needsRepair(op Op) bool {
	return slices.ContainsFunc(n.Problems, func(p Problem) bool { return p.Repair == op })
}

// needsOnlyVerification reports whether the repair changes nothing on the node itself.
func (p Problem) needsOnlyVerification() bool { return p.Repair.isOneOf(OpUncordon, OpUnlock) }

// listDisruptionProblems returns what keeps an otherwise intact node out of service.
func (o nodeObservation) listDisruptionProblems() []Problem {
	lock := o.state.Lock
	p := Problem{Description: "cordoned by an earlier job", Repair: OpUncordon}
	if id := o.state.jobOfCordon(); id != "" {
		p.Description = "cordoned by job " + id
	}

	switch {
	case o.isUnrecorded:
		const what = "a run has left it out of service, and the lock table is missing its pending work"
		return []Problem{{Description: what, Repair: OpUnlock, Force: true}}
	case !o.isAbandoned && !o.isDrained:
		return nil
	case o.hasLeftPeers:
		p = Problem{Description: "it has left etcd or Ceph for a rebuild that is not finished", Repair: OpRebuild}
	case o.isAbandoned && !lock.isIdle() && !o.isDrained:
		p = Problem{Description: "the process of job " + lock.Job + " is not sending heartbeats", Repair: OpUnlock}
	case !o.isDrained && lock.State == LockInterrupted:
		p = Problem{Description: "job " + lock.Job + " has not finished its work on it", Repair: OpUnlock}
	case !o.isDrained && !o.hasCordonOfRun:
		p = Problem{Description: "it has not passed its checks since its disruption", Repair: OpUnlock}
	}

	if o.isAbandoned {
		needsItsJob := func(action string) bool { return indexByName(o.returnedActions, action) < 0 }
		if i := slices.IndexFunc(lock.Actions, needsItsJob); i >= 0 {
			p.Job = lock.Job
			p.Action = lock.Actions[i]
		}
	}
	return []Problem{p}
}
