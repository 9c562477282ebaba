package api

import (
	"encoding/json"
	"io"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
)

// maintenanceContract is Fenix's maintenance API. Where its document is unreachable:
//   - PUT continues a failed session, and repeats no action that has succeeded. Fields in the body
//     replace those of the session before that. The body may be missing.
//   - A session with deferred hosts ends as MAINTENANCE_FAILED, and PUT tries those hosts again.
//   - A session that runs, or waits for its time, cannot be changed: 409. Errors in the body are
//     422.
//   - While a session has a host, another one for that host at the same time is 409. An equal one
//     joins it.
//   - GET /v1/maintenance/{session_id}/detail has the steps of each host. Only the scope admin
//     sees the metadata of the session and of its actions.
func (s *Server) maintenanceContract() contract {
	return contract{
		Title: "Maintenance", Description: "Sessions that run plug-ins on hosts.",
		Kind: maintenance.Session{}, Setup: "add maintenance.Kind to the job service",
		Codes: map[lifecycle.Kind]int{
			lifecycle.Invalid: 422, lifecycle.Precondition: 422, lifecycle.Conflict: 409,
			lifecycle.Unauthenticated: 401, lifecycle.Denied: 403, lifecycle.NotFound: 404,
		},
		Routes: []route{
			{"createMaintenance", "POST", "/v1/maintenance", adminScopes, 200,
				"Schedule the maintenance of hosts", handle(s.createMaintenanceSession).withIdempotencyKey()},
			{"listMaintenances", "GET", "/v1/maintenance", readScopes, 200,
				"List the IDs of maintenance sessions", handle(s.listMaintenanceSessionIDs)},
			{"getMaintenance", "GET", "/v1/maintenance/{session_id}", readScopes, 200,
				"Get the state of a maintenance session", handle(s.getMaintenanceState)},
			{"getMaintenanceDetail", "GET", "/v1/maintenance/{session_id}/detail", readScopes, 200,
				"Get the steps of a maintenance session", handle(s.getMaintenanceDetail)},
			{"updateMaintenance", "PUT", "/v1/maintenance/{session_id}", adminScopes, 200,
				"Update and continue a failed maintenance session", newOptionalBodyHandler(s.updateMaintenanceSession)},
			{"deleteMaintenance", "DELETE", "/v1/maintenance/{session_id}", adminScopes, 200,
				"Cancel and delete a maintenance session", handle(s.deleteMaintenanceSession)},
		},
	}
}

// SessionID names a session.
type SessionID struct {
	ID string `json:"session_id"`
}

// SessionIDs names all sessions that were not deleted.
type SessionIDs struct {
	IDs []string `json:"session_id"`
}

// SessionState is where a session stands: a result of [maintenance.StateOf].
type SessionState struct {
	State string `json:"state"`
}

// SessionDetail is a session, and the state of its job with the steps of each host.
type SessionDetail struct {
	ID      string              `json:"session_id"`
	State   string              `json:"state"`
	Session maintenance.Session `json:"session"`
	Job     job.Status          `json:"job"`
}

func (s *Server) createMaintenanceSession(c *apiCall, in maintenance.Session) (SessionID, error) {
	id, err := s.submitJob(c, in, job.JoinLate())
	return SessionID{id}, err
}

func (s *Server) listMaintenanceSessionIDs(c *apiCall, _ none) (SessionIDs, error) {
	all, err := s.listJobsOfKind(c, maintenance.Session{})
	ids := []string{}
	for _, status := range slices.Backward(all) {
		ids = append(ids, status.ID)
	}
	return SessionIDs{ids}, err
}

// maintenanceSessionFromPath returns the session that the path names.
func (s *Server) maintenanceSessionFromPath(c *apiCall) (job.Status, maintenance.Session, error) {
	status, err := s.Jobs.Get(c.Context(), c.PathValue("session_id"))
	if err != nil {
		return status, maintenance.Session{}, err
	}
	session, err := job.SpecOf[maintenance.Session](status)
	return status, session, err
}

func (s *Server) getMaintenanceState(c *apiCall, _ none) (SessionState, error) {
	status, _, err := s.maintenanceSessionFromPath(c)
	return SessionState{maintenance.StateOf(status)}, err
}

func (s *Server) getMaintenanceDetail(c *apiCall, _ none) (SessionDetail, error) {
	status, session, err := s.maintenanceSessionFromPath(c)
	if err == nil {
		status, err = s.Jobs.Get(c.Context(), status.ID, job.WithSteps)
	}
	redactJob(c, &status)
	status.Spec = nil // the reply has the session
	return SessionDetail{status.ID, maintenance.StateOf(status), redactSession(c, session), status}, err
}

// newOptionalBodyHandler returns a handler for requests whose body may be missing, which means {}.
func newOptionalBodyHandler[In, Out any](f func(*apiCall, In) (Out, error)) handler {
	h := handle(f)
	h.optional = true
	call := h.call
	h.call = func(c *apiCall) (any, error) {
		if c.ContentLength == 0 {
			c.Body = io.NopCloser(strings.NewReader("{}"))
		}
		return call(c)
	}
	return h
}

func (s *Server) updateMaintenanceSession(c *apiCall, change map[string]any) (SessionState, error) {
	status, stored, err := s.maintenanceSessionFromPath(c)
	if err != nil {
		return SessionState{}, err
	}
	session := stored
	body, _ := json.Marshal(change) // it was JSON before
	if err := session.Merge(body); err != nil {
		return SessionState{}, err
	}
	session = restoreHiddenQueries(session, stored)
	if err := s.jobServiceAsCaller(c).Update(c.Context(), status.ID, session); err != nil {
		return SessionState{}, err
	}
	return s.getMaintenanceState(c, none{})
}

func (s *Server) deleteMaintenanceSession(c *apiCall, _ none) (none, error) {
	status, _, err := s.maintenanceSessionFromPath(c)
	if err != nil {
		return none{}, err
	}
	return none{}, s.jobServiceAsCaller(c).Delete(c.Context(), status.ID, "deleted over HTTP")
}
