package redfishserver

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/power"
)

// resetActions are the ResetTypes that have an action of package power.
var resetActions = map[string]power.Action{
	"On":               power.ActionOn,
	"ForceOn":          power.ActionOn,
	"ForceOff":         power.ActionOff,
	"GracefulShutdown": power.ActionSoftOff,
	"ForceRestart":     power.ActionReset,
	"PowerCycle":       power.ActionCycle,
	"Off":              power.ActionSoftOff, // of Cray EX blades (OpenCHAMI/power-control, transitions.go)
}

func (s *Server) allowedResetTypes() []string {
	if s.cfg.Personality.ResetTypes != nil {
		return s.cfg.Personality.ResetTypes
	}
	return []string{"On", "ForceOn", "ForceOff", "GracefulShutdown", "ForceRestart"}
}

// handleSystemReset responds to ComputerSystem.Reset.
func (s *Server) handleSystemReset(ctx context.Context, e *Event, r *http.Request) reply {
	var body struct{ ResetType string }
	if err := json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&body); err != nil {
		return errorReply(http.StatusBadRequest, "MalformedJSON", "The request body submitted was malformed JSON.")
	}
	e.Reset = body.ResetType

	// bmclib's recording of Supermicro 1.14.0 lists GracefulShutdownGracefulRestart as one value.
	isListedIn := func(value string) bool {
		return value == body.ResetType || value == body.ResetType+"GracefulRestart"
	}
	action, known := resetActions[body.ResetType]
	if slices.Contains(s.cfg.Personality.NotImplemented, body.ResetType) {
		return errorReply(http.StatusNotImplemented, "ActionNotSupported", "The action %s is not implemented.",
			body.ResetType)
	}
	if !known || !slices.ContainsFunc(s.allowedResetTypes(), isListedIn) {
		return errorReply(http.StatusBadRequest, "ActionParameterNotSupported", "The value %q is not supported.",
			body.ResetType)
	}
	if s.cfg.Personality.AlreadyIs409 {
		state, err := s.cfg.Backend.State(ctx, s.cfg.BMC)
		isAlreadyOn := err == nil && action == power.ActionOn && state == power.On
		isAlreadyOff := err == nil && action == power.ActionOff && state == power.Off
		if isAlreadyOn || isAlreadyOff {
			return errorReply(http.StatusConflict, "PSU501", "The server is already powered %s.",
				strings.ToUpper(string(state)))
		}
	}

	err := s.applyDelayOrDropWrite(ctx, func(ctx context.Context) error {
		if action != power.ActionOff && action != power.ActionSoftOff {
			if err := s.applyPendingBootOverride(ctx); err != nil {
				return err
			}
		}
		return s.cfg.Backend.Do(ctx, s.cfg.BMC, action)
	})
	if err != nil {
		return backendErrorReply(err)
	}

	s.mu.Lock()
	s.stopping = action == power.ActionSoftOff
	s.mu.Unlock()

	if s.cfg.Personality.HasTasks {
		return s.newTaskReply()
	}
	return reply{status: http.StatusNoContent}
}

// newTaskReply responds with a task (DSP0266 §12.2).
func (s *Server) newTaskReply() reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastID++
	path := fmt.Sprintf("%s/%d", pathTasks, s.lastID)
	s.tasks[path] = true
	return reply{status: http.StatusAccepted, header: http.Header{"Location": {path}},
		body: jsonObject{"@odata.id": strings.Replace(path, "TaskMonitors", "Tasks", 1), "TaskState": "Running"}}
}

// handleTaskMonitor responds to a request for a task monitor. The first response is Running, and
// the second one is the end of the task.
func (s *Server) handleTaskMonitor(path string) reply {
	s.mu.Lock()
	defer s.mu.Unlock()

	running, ok := s.tasks[path]
	if !ok {
		return errorReply(http.StatusNotFound, "ResourceMissingAtURI", "There is no such task.")
	}
	if running {
		s.tasks[path] = false
		return reply{
			status: http.StatusAccepted, header: http.Header{"Location": {path}},
			body: jsonObject{"TaskState": "Running"},
		}
	}
	delete(s.tasks, path)
	return reply{status: http.StatusNoContent}
}
