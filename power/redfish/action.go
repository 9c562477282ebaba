package redfish

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// taskTimeout limits how long the task of an accepted reset is followed, to notice a failure early.
// Callers verify the machine's state themselves.
const taskTimeout = 3 * time.Second

// resetTypes are the values of ResetType (DSP0268, Resource.ResetType) for an action, the best
// first.
var resetTypes = map[power.Action][]string{
	power.ActionOn:      {"On", "ForceOn"},
	power.ActionOff:     {"ForceOff"},
	power.ActionSoftOff: {"GracefulShutdown", "Off"}, // Cray EX blades, as in OpenCHAMI/power-control
	power.ActionCycle:   {"PowerCycle"},
	power.ActionReset:   {"ForceRestart"},
}

// Do sends ComputerSystem.Reset, and repeats it only after a 401. Before that, Do reads the
// machine's state. A cycle or reset of a machine that is off is not sent (Precondition). When a BMC
// refuses to turn on a machine that is on, or to turn off one that is off, Do succeeds.
//
// Errors are those of [Controller.State], plus: Precondition when the machine's present state does
// not allow the action; Invalid for an action that the BMC does not list or implement; Conflict
// when the BMC is locked; Unavailable when the command was not sent, or the BMC is busy; Unknown
// when the command was sent and no response came, or its task has failed.
//
// A reset type that the BMC does not list is Invalid, and is not sent. An absent property or an
// empty list means unknown. On a BMC without GracefulShutdown (Cray EX blades), "Off" is the clean
// shutdown. Temporary refusals, such as an iLO's during the power-on self-test, are Precondition or
// Unavailable regardless of their HTTP status, so the functions of package power retry them.
func (c *Controller) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	candidates, ok := resetTypes[a]
	if !ok {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("unknown action %q", string(a)), bmc.String())
	}

	return c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		system, err := s.readComputerSystem(ctx)
		if err != nil {
			return err
		}
		before := powerStateOf(system.jsonObject)
		isRestart := a == power.ActionCycle || a == power.ActionReset
		if isRestart && before == power.Off {
			return s.errorf(lifecycle.Precondition, "the machine is off, %s was not sent: turn it on instead", a)
		}

		target, resetType, err := s.findResetAction(ctx, system, a, candidates)
		if err != nil {
			return err
		}
		if err := lifecycle.CheckLease(ctx); err != nil { // the login and the reads may have taken long
			return err
		}

		reply, err := s.sendCommand(ctx, "the command "+string(a)+" (ResetType "+resetType+")",
			request{method: http.MethodPost, path: target, body: map[string]string{"ResetType": resetType}})
		isRefused := reply.status == http.StatusConflict || reply.status == http.StatusBadRequest
		switch {
		case err == nil && reply.status == http.StatusAccepted:
			return s.checkTaskFailsEarly(ctx, reply)
		case isRefused && isAlreadyInState(a, before):
			return nil
		}
		return err
	})
}

// isAlreadyInState reports whether the machine is in the state that the action leads to.
func isAlreadyInState(a power.Action, before power.State) bool {
	switch a {
	case power.ActionOn:
		return before == power.On
	case power.ActionOff, power.ActionSoftOff:
		return before == power.Off
	}
	return false
}

// findResetAction returns the path for a reset, and the first of the candidate reset types that the
// BMC supports. If the BMC lists no types, the first candidate is used.
func (s *session) findResetAction(
	ctx context.Context, system resource, a power.Action, candidates []string,
) (target, resetType string, err error) {
	action := system.getObject("Actions").getObject("#ComputerSystem.Reset")
	link := action.getString("target")
	if link == "" {
		return "", "", s.errorf(lifecycle.Invalid,
			"the BMC at %s offers no reset of the machine: use another transport", s.addr)
	}
	if target, err = resolveLocalLink(link, s.addr); err != nil {
		return "", "", s.errorf(lifecycle.Invalid, "%w", err)
	}

	listed, known := action.getStrings("ResetType@Redfish.AllowableValues")
	if info := action.getString("@Redfish.ActionInfo"); !known && info != "" {
		if listed, known, err = s.readAllowedResetTypes(ctx, info); err != nil {
			return "", "", err
		}
	}
	if !known {
		return target, candidates[0], nil
	}

	if slices.Contains(listed, "GracefulShutdownGracefulRestart") { // Supermicro 1.14.0, as recorded by bmclib
		listed = append(listed, "GracefulShutdown")
	}
	for _, candidate := range candidates {
		if slices.Contains(listed, candidate) {
			return target, candidate, nil
		}
	}
	return "", "", s.errorf(lifecycle.Invalid,
		"the BMC at %s cannot do %s, which is ResetType %s; it offers %s: use another transport",
		s.addr, a, strings.Join(candidates, " or "), sanitizeLine(strings.Join(listed, ", ")))
}

// readAllowedResetTypes reads the supported ResetTypes from the ActionInfo resource, which some
// BMCs use.
func (s *session) readAllowedResetTypes(ctx context.Context, link string) (listed []string, known bool, err error) {
	info, err := s.readLinkedResource(ctx, link)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}

	for _, p := range info.getObjects("Parameters") {
		if p.getString("Name") == "ResetType" {
			listed, known = p.getStrings("AllowableValues")
		}
	}
	return listed, known, nil
}

// checkTaskFailsEarly polls the monitor of a task for a short time, and returns an error if the
// task failed.
func (s *session) checkTaskFailsEarly(ctx context.Context, accepted response) error {
	path, err := resolveLocalLink(accepted.header.Get("Location"), s.addr)
	if err != nil {
		return nil // the command was accepted; the monitor is optional
	}

	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	for pause := initialBackoff / 4; sleepIfTimeRemains(ctx, pause); pause *= 2 {
		isPending, err := s.pollTask(ctx, path)
		if err != nil {
			return err
		}
		if !isPending {
			return nil
		}
	}
	return nil
}

// pollTask reads a task monitor once. It returns an error only if the task has failed: the monitor
// is optional, so one that cannot be read is treated like a completed task.
func (s *session) pollTask(ctx context.Context, path string) (isPending bool, err error) {
	reply, err := s.sendAuthenticated(ctx, request{method: http.MethodGet, path: path})
	isBusy := reply.status == http.StatusServiceUnavailable
	switch {
	case err != nil:
		return false, nil //nolint:nilerr // the monitor is optional
	case reply.status == http.StatusNotFound, reply.status == http.StatusGone, reply.status == http.StatusForbidden:
		return false, nil
	case reply.status > 299 && !isBusy:
		return false, s.errorf(lifecycle.Unknown,
			"the BMC at %s accepted the command and failed with %d%s: check the machine before retrying",
			s.addr, reply.status, s.redactedErrorText(reply))
	}

	task, _ := parseStrictJSONObject(reply.body) // a body that is not JSON has no TaskState
	switch state := task.getString("TaskState"); state {
	case "Exception", "Killed", "Cancelled":
		return false, s.errorf(lifecycle.Unknown,
			"the BMC at %s accepted the command, and its task ended as %s: check the machine before retrying",
			s.addr, state)
	case "Completed":
		return false, nil
	case "":
		return reply.status == http.StatusAccepted || isBusy, nil
	}
	return true, nil
}
