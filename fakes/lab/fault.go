package lab

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// fault describes which future calls fail in the lab, and how. Package fakes defines the
// operations.
type fault struct {
	Op   fakes.Op `json:"op"`             // "power.set", "bss.patch", "exec", …; only network operations
	Host string   `json:"host,omitempty"` // the node's name; empty matches all
	// Name narrows "exec" to a command ("ncn.restore"), "kube.evict" and "kube.delete-pod" to a pod
	// ("services/web-0"), "kube.read" and "kube.watch" to a resource ("pods"), "cfs.read" to an
	// xname. Empty matches all.
	Name  string `json:"name,omitempty"`
	Count int    `json:"count,omitempty"` // how many calls are affected; 0 means 1
	After int    `json:"after,omitempty"` // how many matching calls succeed before the fault starts

	Kind  faultKind      `json:"kind"`
	Error lifecycle.Kind `json:"error,omitempty"` // for faultFail; empty means "unavailable"
	// Duration is for faultSlow and faultLate. It is real time, not scaled by the lab's speed.
	Duration lifecycle.Duration `json:"duration,omitzero"`
}

// faultKind is the way in which a call fails.
type faultKind string

// The kinds of faults.
const (
	faultFail   faultKind = "fail"   // the call fails, without effect
	faultSlow   faultKind = "slow"   // the call takes Duration
	faultHang   faultKind = "hang"   // the call gets no response
	faultLose   faultKind = "lose"   // the call takes effect, and the response is lost
	faultIgnore faultKind = "ignore" // the call succeeds without effect; not for reads
	faultLate   faultKind = "late"   // the call succeeds but takes effect after Duration; not for "exec" or reads
	// faultStale makes a read return the state before the last write. It applies only to "bss.get",
	// "kube.read" and "cfs.read".
	faultStale faultKind = "stale"
	faultCrash faultKind = "crash" // the node loses power after the call takes effect
)

var faultKinds = []faultKind{faultFail, faultSlow, faultHang, faultLose, faultIgnore, faultLate, faultStale, faultCrash}

// networkOps lists the operations that programs call over the network. Backups and known_hosts are
// not among them, because they are files in the lab.
var networkOps = []fakes.Op{
	fakes.InventoryRead, fakes.PowerState, fakes.PowerBoot, fakes.PowerUUID, fakes.PowerSet,
	fakes.PowerSetBoot, fakes.Exec,
	fakes.BSSGet, fakes.BSSHistory, fakes.BSSNode, fakes.BSSPatch, fakes.BSSPut,
	fakes.KubeRead, fakes.KubeWatch, fakes.KubeEvict, fakes.KubeDeletePod, fakes.KubePatchNode, fakes.KubeDeleteNode,
	fakes.KubeCreateNode,
	fakes.KubeCreateObject, fakes.KubeUpdateObject, fakes.KubeDeleteObject,
	fakes.CFSRead, fakes.CPSRead, fakes.CPSDeploy,
}

// csmOps are the networkOps that only a lab with CSM has.
var csmOps = []fakes.Op{
	fakes.InventoryRead, fakes.BSSGet, fakes.BSSHistory, fakes.BSSNode, fakes.BSSPatch, fakes.BSSPut,
	fakes.CFSRead, fakes.CPSRead, fakes.CPSDeploy,
}

// These lists restrict which fault kinds and [fault] fields are valid for an operation.
var (
	// namedOps can be narrowed with fault.Name.
	namedOps = []fakes.Op{
		fakes.Exec, fakes.KubeEvict, fakes.KubeDeletePod, fakes.KubeRead, fakes.KubeWatch, fakes.CFSRead,
	}
	// staleReadOps can return an earlier state.
	staleReadOps = []fakes.Op{fakes.BSSGet, fakes.KubeRead, fakes.CFSRead}
	readOps      = []fakes.Op{
		fakes.InventoryRead, fakes.PowerState, fakes.PowerBoot, fakes.BSSGet, fakes.BSSHistory, fakes.KubeRead,
		fakes.KubeWatch,
		fakes.PowerUUID, fakes.CFSRead, fakes.CPSRead,
	}
)

// injectFault injects a fault into future calls. It returns an error of kind Invalid if the fault
// cannot occur in a lab.
func (l *Lab) injectFault(f fault) error {
	if err := l.validateFault(f); err != nil {
		return lifecycle.Wrap(err, "")
	}

	match := fakes.Match{Op: f.Op, Host: f.Host, Name: f.Name, Count: f.Count, Skip: f.After}
	switch f.Kind {
	case faultFail:
		l.cluster.Fail(match, cmp.Or(f.Error, lifecycle.Unavailable))
	case faultSlow:
		l.cluster.Slow(match, time.Duration(f.Duration))
	case faultHang:
		l.cluster.Hang(match)
	case faultLose:
		l.cluster.LoseReply(match)
	case faultIgnore:
		l.cluster.Ignore(match)
	case faultLate:
		l.cluster.DelayEffect(match, time.Duration(f.Duration))
	case faultStale:
		l.cluster.ServeStale(match)
	case faultCrash:
		l.cluster.Crash(match)
	}
	return nil
}

func (l *Lab) validateFault(f fault) error {
	invalid := lifecycle.Invalid.Errorf
	isKnownHost := slices.ContainsFunc(l.nodes, func(n lifecycle.Node) bool { return n.Name == f.Host })
	needsDuration := f.Kind == faultSlow || f.Kind == faultLate
	isValidError := f.Kind == faultFail && slices.Contains(errorKinds, f.Error)
	needsEffect := f.Kind == faultLate || f.Kind == faultIgnore

	switch {
	case !slices.Contains(networkOps, f.Op):
		return invalid("unknown operation %q: must be one of %q", f.Op, networkOps)
	case !l.cfg.hasKubernetes() && strings.HasPrefix(string(f.Op), "kube."):
		return invalid("the operation %s is only for a lab with Kubernetes", f.Op)
	case !l.cfg.hasCSM() && slices.Contains(csmOps, f.Op):
		return invalid("the operation %s is only for a lab with CSM", f.Op)
	case f.Host != "" && !isKnownHost:
		return invalid("there is no node %q in the lab", f.Host)
	case f.Name != "" && !slices.Contains(namedOps, f.Op):
		return invalid("name is only valid for the operations %q", namedOps)
	case f.Count < 0 || f.After < 0:
		return invalid("count and after cannot be negative")
	case !slices.Contains(faultKinds, f.Kind):
		return invalid("unknown fault kind %q: must be fail, slow, hang, lose, ignore, late, stale or crash", f.Kind)
	case needsDuration != (f.Duration > 0):
		return invalid("slow and late need a duration such as \"30s\", and other kinds take none")
	case f.Error != "" && !isValidError:
		return invalid("error is only valid for the kind fail, and must be one of %q", errorKinds)
	case f.Kind == faultLate && f.Op == fakes.Exec:
		return invalid("a command's effect cannot be late: its input does not outlive the connection")
	case needsEffect && slices.Contains(readOps, f.Op):
		return invalid("%s is a read, which has no effect", f.Op)
	case f.Kind == faultStale && !slices.Contains(staleReadOps, f.Op):
		return invalid("only %q can be stale", staleReadOps)
	}
	return nil
}

// errorKinds lists the kinds of errors that a fault of kind [faultFail] can return.
var errorKinds = []lifecycle.Kind{
	lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound, lifecycle.Precondition,
	lifecycle.Conflict,
	lifecycle.Unknown, lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Canceled, lifecycle.Internal,
}
