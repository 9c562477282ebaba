package advice

import (
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// MayEndWithTurn reports whether a node's refusal may come from the outages before its turn.
func MayEndWithTurn(n ncn.NodeForecast) bool {
	kind := lifecycle.KindOf(n.Err)
	return n.WaitsFor != "" && (kind == lifecycle.Precondition || kind.Temporary())
}

// Refusal returns why a request should not be submitted, or nil. A refusal that may end with the
// node's turn counts only if the request erases, because a person has to see the disks first.
func Refusal(f *ncn.Forecast) error {
	for _, n := range f.Nodes {
		switch {
		case n.Err == nil:
		case !MayEndWithTurn(n):
			return n.Err
		case f.Op.Erases():
			return fmt.Errorf("%w; ask again after the outage has ended, or was released (%s)", n.Err, n.WaitsFor)
		}
	}
	return nil
}

// Blocker returns the outages that a person has to end first, or nil. f may be nil.
func Blocker(f *ncn.Forecast) error {
	if f == nil {
		return nil
	}
	for _, n := range f.Nodes {
		if n.Blocked != nil {
			return lifecycle.Wrap(n.Blocked, n.Node)
		}
	}
	return nil
}

// DryRunError returns the error of a dry run, without the nodes that cannot be judged before their
// turn. The gates of a master or a storage node are closed while a peer is out. f may be nil.
func DryRunError(dryRun job.Status, f *ncn.Forecast) error {
	if f == nil {
		return dryRun.Err()
	}
	isEarly := map[string]bool{}
	for _, n := range f.Nodes {
		isEarly[n.Node] = MayEndWithTurn(n) || n.WaitsFor != "" && n.Err == nil && n.Role != lifecycle.Worker
	}
	dryRun.Hosts = slices.DeleteFunc(slices.Clone(dryRun.Hosts), func(h job.HostStatus) bool { return isEarly[h.Name] })
	return dryRun.Err()
}
