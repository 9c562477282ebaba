package etcd

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// FaultTolerance returns how many more voters may fail before the cluster loses its quorum. Below 0
// the quorum is lost. Members that have not started, and those whose health is unknown, count as
// failed.
func FaultTolerance(members []Member) int {
	voters, up := 0, 0
	for _, m := range members {
		if !m.Learner {
			voters++
		}
		if m.isHealthyVoter() {
			up++
		}
	}
	return up - (voters/2 + 1)
}

// PredictTolerance returns the current fault tolerance, and the lowest tolerance while each member
// of out is rebuilt or rebooted. The prediction assumes that the members go down one at a time, and
// that each is healthy again before the next. A member of out that has already left counts as a
// joining member.
func PredictTolerance(members, out []Member) (now int, while []int) {
	now = FaultTolerance(members)
	for _, m := range out {
		rest := withoutMember(members, m)
		while = append(while, FaultTolerance(slices.Concat(rest, []Member{{Peer: m.Peer}})))
		members = slices.Concat(rest, []Member{{ID: m.ID, Name: "rebuilt", Peer: m.Peer, Healthy: true}})
	}
	return now, while
}

// CheckCanLeave returns nil if m can safely leave the cluster for a while. The cluster must keep
// its quorum until m has rejoined, and every other member must be healthy, started, a voter, and
// unique.
//
// Errors: Precondition, which names the members that must be repaired first; Conflict when the
// member with m's ID has a different peer URL.
func CheckCanLeave(members []Member, m Member) error {
	if err := checkMembershipAllowsLeave(members, m); err != nil {
		return lifecycle.Wrap(err, m.Name)
	}
	return lifecycle.Wrap(checkAllHealthy(withoutMember(members, m)), m.Name)
}

// checkMembershipAllowsLeave returns an error for problems that waiting cannot fix: a changed peer
// URL, duplicate members, or too few voters.
func checkMembershipAllowsLeave(members []Member, m Member) error {
	for i, a := range members {
		if a.ID == m.ID && !haveCommonPeerURL(a.Peer, m.Peer) {
			return lifecycle.Conflict.Errorf("the etcd member %x has the peer URL %s, not %s: read the members again",
				a.ID, a.Peer, m.Peer)
		}
		for _, b := range members[:i] {
			haveSameName := a.Name != "" && a.Name == b.Name
			if a.ID == b.ID || haveCommonPeerURL(a.Peer, b.Peer) || haveSameName {
				return lifecycle.Precondition.Errorf(
					"etcd has duplicate members: %s at %s and %s at %s; remove the wrong one with etcdctl",
					b, b.Peer, a, a.Peer)
			}
		}
	}

	voters := 0
	for _, other := range withoutMember(members, m) {
		if !other.Learner {
			voters++
		}
	}
	switch voters {
	case 0:
		return lifecycle.Precondition.Errorf(
			"the node is the last member of the etcd cluster, and all data would be lost: add other members first")
	case 1:
		return lifecycle.Precondition.Errorf(
			"an etcd cluster of two stops as soon as one of them is out: add a third member first")
	}
	return nil
}

// checkAllHealthy returns an error that names the members that need repair, or nil.
func checkAllHealthy(members []Member) error {
	var problems []string
	for _, m := range members {
		switch {
		case m.Name == "":
			problems = append(problems,
				fmt.Sprintf("%s was added and has not started; start it, or run etcdctl member remove %x", m, m.ID))
		case !m.Healthy && m.Reason == "":
			problems = append(problems, fmt.Sprintf("the health of %s is unknown", m))
		case !m.Healthy:
			problems = append(problems, fmt.Sprintf("%s is not healthy: %s", m, m.Reason))
		case m.Learner:
			problems = append(problems, fmt.Sprintf("%s is a learner; promote it, or remove it", m))
		}
	}

	if len(problems) == 0 {
		return nil
	}
	return lifecycle.Precondition.Errorf("other etcd members must be repaired first: %s", strings.Join(problems, "; "))
}

// withoutMember returns a new slice with the members other than m.
func withoutMember(members []Member, m Member) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(other Member) bool {
		return other.ID == m.ID || haveCommonPeerURL(other.Peer, m.Peer)
	})
}
