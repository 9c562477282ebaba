package redfish

import (
	"context"
	"errors"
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
	words, ok := resetTypes[a]
	if !ok {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("unknown action %q", string(a)), bmc.String())
	}
	return c.withSession(ctx, bmc, func(ctx context.Context, t *session) error {
		m, err := t.readComputerSystem(ctx)
		if err != nil {
			return err
		}
		before := powerStateOf(m.jsonObject)
		if before == power.Off && (a == power.ActionCycle || a == power.ActionReset) {
			return t.errorf(lifecycle.Precondition, "the machine is off, %s was not sent: turn it on instead", a)
		}
		target, word, err := t.findResetAction(ctx, m, a, words)
		if err != nil {
			return err
		}
		if err := lifecycle.CheckLease(ctx); err != nil { // the login and the reads may have taken long
			return err
		}
		reply, err := t.sendCommand(ctx, "the command "+string(a)+" (ResetType "+word+")",
			request{method: http.MethodPost, path: target, body: map[string]string{"ResetType": word}})
		switch {
		case err == nil && reply.status == http.StatusAccepted:
			return t.checkTaskFailsEarly(ctx, reply)
		case (reply.status == http.StatusConflict || reply.status == http.StatusBadRequest) &&
			isAlreadyInState(a, before):
			return nil
		}
		return err
	})
}

// isAlreadyInState reports whether the machine is in the state that the action leads to.
func isAlreadyInState(a power.Action, before power.State) bool {
	return a == power.ActionOn && before == power.On ||
		(a == power.ActionOff || a == power.ActionSoftOff) && before == power.Off
}

// findResetAction returns the path for a reset, and the first of words that the BMC supports. If
// the BMC lists no words, the first is used.
func (s *session) findResetAction(
	ctx context.Context, m resource, a power.Action, words []string,
) (target, word string, err error) {
	action := m.jsonObject.getObject("Actions").getObject("#ComputerSystem.Reset")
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
		return target, words[0], nil
	}
	for _, w := range words {
		if slices.Contains(listed, w) {
			return target, w, nil
		}
	}
	return "", "", s.errorf(lifecycle.Invalid,
		"the BMC at %s cannot do %s, which is ResetType %s; it offers %s: use another transport",
		s.addr, a, strings.Join(words, " or "), sanitizeLine(strings.Join(listed, ", ")))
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
		a, err := s.sendAuthenticated(ctx, request{method: http.MethodGet, path: path})
		switch {
		case err != nil || a.status == http.StatusNotFound || a.status == http.StatusGone ||
			a.status == http.StatusForbidden:
			return nil // as above
		case a.status > 299 && a.status != http.StatusServiceUnavailable:
			return s.errorf(lifecycle.Unknown,
				"the BMC at %s accepted the command and failed with %d%s: check the machine before retrying", s.addr,
				a.status, s.redactedErrorText(a))
		}
		o, err := parseStrictJSONObject(a.body)
		if err != nil && a.status == http.StatusAccepted {
			continue
		}
		switch state := o.getString("TaskState"); state {
		case "Exception", "Killed", "Cancelled":
			return s.errorf(lifecycle.Unknown,
				"the BMC at %s accepted the command, and its task ended as %s: check the machine before retrying",
				s.addr, state)
		case "Completed":
			return nil
		}
		if a.status != http.StatusAccepted && a.status != http.StatusServiceUnavailable &&
			o.getString("TaskState") == "" {
			return nil
		}
	}
	return nil
}

// canTryNextBootPatch reports whether err is a refusal after which another form can be tried.
func canTryNextBootPatch(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Conflict, lifecycle.NotFound:
		return !errors.Is(err, errTooLarge)
	}
	return false
}
