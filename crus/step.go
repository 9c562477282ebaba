package crus

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

const stepKind = "crus.step"

// The IDs of a step's parts.
const (
	partDrain  = "drain"
	partBoot   = "boot"
	partReturn = "return"
)

// serviceTimeout limits the retries of a call whose service does not answer.
const serviceTimeout = time.Hour

// saveTime is how long a workload manager may take to save what it was told: when it is killed before, a node that was resumed is
// drained again. slurmctld saves within 5 s.
const saveTime = 7 * time.Second

// The reasons that the workload manager shows; the ID of the session follows. The original used the same words.
const (
	reasonDrain  = "rolling-upgrade "
	reasonFailed = "upgrading-boot-session-failed "
	reasonLate   = "upgrading-time-out-wlm-waiting "
)

// stepArgs is what the journal keeps of a step.
type stepArgs struct {
	Session string   `json:"session"`
	Number  int      `json:"number"`
	Nodes   []string `json:"nodes"`
}

// step takes some nodes through the upgrade together. After a crash the services tell how far it came: the boot service has the
// reboot under its name, the workload manager the reason of each drain, and the failed group the nodes that failed.
type step struct {
	Session
	args stepArgs
	why  map[string]string // by xname: why nodes failed, as far as this process knows

	free map[string]time.Time // by xname: since when a node is in service, as far as this process knows
}

func (s Session) plan(host string, a stepArgs) *lifecycle.Plan {
	st := &step{Session: s, args: a, why: map[string]string{}, free: map[string]time.Time{}}
	args, _ := json.Marshal(a) // strings and numbers
	back := s.BootTimeout + s.ReadyTimeout + 3*serviceTimeout
	return &lifecycle.Plan{
		ID: rollout.RunID(a.Session, host), Kind: stepKind, Target: host, Args: args,
		Steps: []lifecycle.Step{
			{ID: partDrain, Summary: fmt.Sprintf("drain %d nodes and wait for their jobs to end", len(a.Nodes)),
				Effect: lifecycle.Idempotent, Do: st.drain, Timeout: s.DrainTimeout + 3*serviceTimeout},
			{ID: partBoot, Summary: "reboot the nodes with the template " + s.UpgradeTemplateID + " and return them to service",
				Effect: lifecycle.Idempotent, Do: st.boot, Timeout: s.DrainTimeout + 3*serviceTimeout + back},
		},
		Finally: []lifecycle.Step{
			{ID: partReturn, Summary: "return nodes that are still drained, and empty the group " + s.UpgradingLabel,
				Effect: lifecycle.Idempotent, Do: st.finish, Timeout: back},
		},
	}
}

func (st *step) drain(ctx context.Context) error {
	_, err := st.quiesce(ctx)
	return err
}

func (st *step) boot(ctx context.Context) error {
	begun, err := st.begun(ctx)
	if err == nil && !begun {
		begun, err = st.reboot(ctx)
	}
	if err == nil && begun {
		err = st.comeBack(ctx)
	}
	if err != nil {
		return err
	}
	return st.failures(ctx)
}

// finish ends the step, however far it came.
func (st *step) finish(ctx context.Context) error {
	begun, err := st.begun(ctx)
	switch {
	case err != nil:
	case begun:
		err = st.comeBack(ctx)
	default:
		var left []string
		if left, err = st.notFailed(ctx); err == nil {
			err = st.release(ctx, left, !canceled(ctx))
		}
	}
	if err != nil {
		return err
	}
	return st.try(ctx, "the group "+st.UpgradingLabel, func(ctx context.Context) error {
		return st.Groups.Remove(ctx, st.UpgradingLabel, st.args.Nodes)
	})
}

// canceled reports whether somebody ended the step, and not an error.
func canceled(ctx context.Context) bool {
	for _, part := range []string{partDrain, partBoot} {
		if r := lifecycle.LastRecord(ctx, part); r.Outcome == lifecycle.OutcomeFailed && r.Kind != lifecycle.Canceled {
			return false
		}
	}
	return true
}

// wait is [lifecycle.Wait], and also looks again when an answer was lost: every call here can be repeated. At the end of the step, wait
// looks again after any error: giving up would leave the nodes out of service.
func (st *step) wait(ctx context.Context, what string, timeout time.Duration, cond func(context.Context) (bool, string, error)) error {
	return lifecycle.Wait(ctx, what, st.Poll, timeout, func(ctx context.Context) (bool, string, error) {
		ok, why, err := cond(ctx)
		if e, _ := lifecycle.ExecutionFrom(ctx); lifecycle.KindOf(err) == lifecycle.Unknown || err != nil && e.Step == partReturn {
			return false, err.Error(), nil
		}
		return ok, why, err
	})
}

// try repeats a call until its service answers.
func (st *step) try(ctx context.Context, service string, call func(context.Context) error) error {
	return st.wait(ctx, service, serviceTimeout, func(ctx context.Context) (bool, string, error) {
		err := call(ctx)
		return err == nil, "", err
	})
}

// notFailed returns the nodes of the step that are not in the failed group.
func (st *step) notFailed(ctx context.Context) (left []string, err error) {
	err = st.try(ctx, "the group "+st.FailedLabel, func(ctx context.Context) error {
		failed, err := st.Groups.Members(ctx, st.FailedLabel)
		left = slices.DeleteFunc(slices.Clone(st.args.Nodes), func(x string) bool { return slices.Contains(failed, x) })
		return err
	})
	return left, err
}

// failures returns an error that names the nodes of the step that failed; nil when none did.
func (st *step) failures(ctx context.Context) error {
	left, err := st.notFailed(ctx)
	if err != nil || len(left) == len(st.args.Nodes) {
		return err
	}
	var failed []string
	for _, x := range st.args.Nodes {
		if slices.Contains(left, x) {
			continue
		}
		if why := st.why[x]; why != "" {
			x += " (" + why + ")"
		}
		failed = append(failed, x)
	}
	return lifecycle.Errorf(lifecycle.Precondition, "crus", "", "%d of %d nodes failed, and are in the group %s: %s",
		len(failed), len(st.args.Nodes), st.FailedLabel, some(failed))
}

// some names a few of a list.
func some(list []string) string {
	if len(list) <= 4 {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:3], ", "), len(list)-3)
}
