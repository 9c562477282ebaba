package fakebmc

import (
	"bytes"
	"context"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// The resources (DMTF DSP0266 §6, DSP0268).
const (
	pathRoot     = "/redfish/v1/"
	pathSystems  = "/redfish/v1/Systems"
	pathSystem   = "/redfish/v1/Systems/1"
	pathSettings = "/redfish/v1/Systems/1/SD"
	pathBoard    = "/redfish/v1/Systems/HGX_Baseboard_0"
	pathInfo     = "/redfish/v1/Systems/1/ResetActionInfo"
	pathReset    = "/redfish/v1/Systems/1/Actions/ComputerSystem.Reset"
	pathSessions = "/redfish/v1/SessionService/Sessions"
	pathTasks    = "/redfish/v1/TaskService/TaskMonitors"

	maxRequest = 1 << 20
)

// object is a JSON object.
type object = map[string]any

// reply is the answer to a request. The zero reply is 200 with an empty body.
type reply struct {
	status int
	header http.Header
	body   any
	lost   bool
}

func refuse(status int, id, format string, args ...any) reply {
	message := fmt.Sprintf(format, args...)
	return reply{status: status, body: object{"error": object{
		"code": "Base.1.8." + id, "message": "A general error has occurred. See ExtendedInfo for more information.",
		"@Message.ExtendedInfo": []any{object{"MessageId": "Base.1.8." + id, "Message": message, "Severity": "Critical"}},
	}}}
}

// ServeHTTP answers one request.
func (s *RedfishServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !s.enter() {
		return
	}
	defer s.calls.Done()
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.CallTimeout)
	defer cancel()
	if !pause(ctx, s.cfg.Personality.Slow) {
		return
	}
	e := RedfishEvent{BMC: s.cfg.BMC, Method: r.Method, Path: r.URL.Path, IfMatch: r.Header.Get("If-Match")}
	a := s.answer(ctx, &e, r)
	e.Status, e.Lost = max(a.status, http.StatusOK), a.lost
	if a.lost {
		e.Status = 0
		s.cfg.OnWire(e)
		cut(w)
		return
	}
	s.cfg.OnWire(e) // before the answer, so that a client with the answer can rely on the event
	for k, v := range a.header {
		w.Header()[k] = v
	}
	w.Header().Set("OData-Version", "4.0")
	if a.body == nil {
		w.WriteHeader(e.Status)
		return
	}
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	w.WriteHeader(e.Status)
	_ = json.NewEncoder(w).Encode(a.body)
}

func pause(ctx context.Context, d time.Duration) bool {
	if d <= 0 {
		return true
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// cut closes the connection instead of answering.
func cut(w http.ResponseWriter) {
	if h, ok := w.(http.Hijacker); ok {
		if conn, _, err := h.Hijack(); err == nil {
			_ = conn.Close()
		}
	}
}

// answer applies due writes, checks the login, and calls the resource's handler.
func (s *RedfishServer) answer(ctx context.Context, e *RedfishEvent, r *http.Request) reply {
	if s.isBooting() {
		a := refuse(http.StatusServiceUnavailable, "ServiceTemporarilyUnavailable", "The service is temporarily unavailable. Retry in 1 seconds.")
		a.header = http.Header{"Retry-After": {"1"}}
		return a
	}
	if a, busy := s.refuseForNow(r); busy {
		return a
	}
	s.settle(ctx)
	path := strings.TrimSuffix(r.URL.Path, "/")
	switch {
	case path == strings.TrimSuffix(pathRoot, "/"):
		return reply{body: s.root()}
	case path == pathSessions && r.Method == http.MethodPost:
		return s.login(e, r)
	case !s.letIn(e, r):
		a := refuse(http.StatusUnauthorized, "NoValidSession", "There is no valid session established with the implementation.")
		if !s.cfg.Personality.SessionOnly {
			a.header = http.Header{"Www-Authenticate": {`Basic realm="redfish"`}}
		}
		return a
	}
	switch {
	case strings.HasPrefix(path, pathSessions+"/") && r.Method == http.MethodDelete:
		return s.logout(path)
	case path == pathSystems && r.Method == http.MethodGet:
		return reply{body: s.systems()}
	case strings.HasPrefix(path, pathTasks+"/") && r.Method == http.MethodGet:
		return s.task(path)
	case path == pathInfo && r.Method == http.MethodGet && s.cfg.Personality.HasActionInfo:
		return reply{body: object{"@odata.id": pathInfo, "Parameters": []any{
			object{"Name": "ResetType", "Required": true, "AllowableValues": s.resetTypes()}}}}
	case path == pathReset && r.Method == http.MethodPost:
		return s.reset(ctx, e, r)
	case path == pathSettings && s.cfg.Personality.WantsSettings:
		return s.settings(ctx, e, r)
	case path == pathSettings && s.cfg.Personality.ReadOnlySettings && r.Method == http.MethodGet:
		return reply{body: object{"@odata.id": pathSettings, "Id": "SD", "Boot": object{"BootOrder": []string{"Boot0001"}}}}
	case path == pathSettings && s.cfg.Personality.ReadOnlySettings:
		return refuse(http.StatusBadRequest, "PropertyNotWritable", "The property is a read only property.")
	case path == pathBoard && s.cfg.Personality.GPUBoard:
		if state, _ := s.cfg.Backend.State(ctx, s.cfg.BMC); state != power.On {
			return reply{status: http.StatusServiceUnavailable}
		}
		return reply{body: object{"@odata.id": pathBoard, "Id": "HGX_Baseboard_0", "PowerState": "On"}}
	case strings.HasPrefix(path, pathSystems+"/"):
		return s.system(ctx, e, r, path)
	}
	return refuse(http.StatusNotFound, "ResourceMissingAtURI", "The resource at the URI %s was not found.", path)
}

// refuseForNow plays Personality.Busy.
func (s *RedfishServer) refuseForNow(r *http.Request) (a reply, busy bool) {
	refusal := s.cfg.Personality.Busy
	if refusal.For <= 0 {
		return a, false
	}
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(io.LimitReader(r.Body, maxRequest))
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	if !strings.Contains(r.Method+" "+string(body), refusal.Of) {
		return a, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busyEnd.IsZero() {
		s.busyEnd = time.Now().Add(refusal.For)
	}
	property := "MessageId"
	if refusal.ILO4 {
		property = "MessageID"
	}
	info := []any{object{property: refusal.MessageID}}
	return reply{status: refusal.Status, body: object{"error": object{"@Message.ExtendedInfo": info}}}, time.Now().Before(s.busyEnd)
}

func (s *RedfishServer) isBooting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.booting <= 0 {
		return false
	}
	s.booting--
	return true
}

// settle applies the delayed writes that are due.
func (s *RedfishServer) settle(ctx context.Context) {
	s.mu.Lock()
	var now []dueWrite
	s.due = slices.DeleteFunc(s.due, func(d dueWrite) bool {
		past := !d.at.After(time.Now())
		if past {
			now = append(now, d)
		}
		return past
	})
	s.mu.Unlock()
	for _, d := range now {
		_ = d.do(ctx)
	}
}

// write calls do now, later or never, depending on the Personality.
func (s *RedfishServer) write(ctx context.Context, do func(context.Context) error) error {
	s.mu.Lock()
	s.version++
	late := s.cfg.Personality.Late
	if late > 0 && !s.cfg.Personality.IgnoresWrites {
		s.due = append(s.due, dueWrite{time.Now().Add(late), do})
	}
	s.mu.Unlock()
	if late > 0 || s.cfg.Personality.IgnoresWrites {
		return nil
	}
	return do(ctx)
}

// fail returns the answer for a backend's error.
func fail(err error) reply {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unknown, lifecycle.Timeout, lifecycle.Canceled:
		return reply{lost: true}
	case lifecycle.Invalid:
		return refuse(http.StatusBadRequest, "ActionParameterValueNotInList", "The value is not supported.")
	case lifecycle.Precondition:
		return refuse(http.StatusConflict, "InvalidOperationForSystemState", "The operation is not possible in the present state.")
	case lifecycle.Conflict:
		return refuse(http.StatusLocked, "ResourceInUse", "The resource is in use.")
	case lifecycle.Denied, lifecycle.Unauthenticated:
		return refuse(http.StatusForbidden, "InsufficientPrivilege", "There are insufficient privileges for the account.")
	case lifecycle.NotFound:
		return refuse(http.StatusNotFound, "ResourceNotFound", "The resource was not found.")
	case lifecycle.Unavailable:
		a := refuse(http.StatusServiceUnavailable, "ServiceTemporarilyUnavailable", "The service is temporarily unavailable.")
		a.header = http.Header{"Retry-After": {"1"}}
		return a
	}
	return refuse(http.StatusInternalServerError, "InternalError", "The request failed due to an internal service error.")
}

func (s *RedfishServer) root() object {
	return object{
		"@odata.id": pathRoot, "@odata.type": "#ServiceRoot.v1_5_0.ServiceRoot", "Id": "RootService", "Name": "Root Service",
		"RedfishVersion": "1.8.0", "Systems": object{"@odata.id": pathSystems},
		"SessionService": object{"@odata.id": "/redfish/v1/SessionService"},
		"Links":          object{"Sessions": object{"@odata.id": pathSessions}},
	}
}

func (s *RedfishServer) systems() object {
	var members []any
	if s.cfg.Personality.GPUBoard {
		members = append(members, object{"@odata.id": pathBoard})
	}
	for i := range s.cfg.Personality.Systems {
		members = append(members, object{"@odata.id": fmt.Sprintf("%s/%d", pathSystems, i+1)})
	}
	return object{"@odata.id": pathSystems, "Name": "Systems", "Members": members, "Members@odata.count": len(members)}
}

// letIn checks the session token, or the name and password.
func (s *RedfishServer) letIn(e *RedfishEvent, r *http.Request) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if token := r.Header.Get("X-Auth-Token"); token != "" {
		_, e.Session = s.sessions[token]
	} else if name, password, ok := r.BasicAuth(); !ok || s.cfg.Personality.SessionOnly || !s.knows(name, password) {
		return false
	} else {
		e.User = name
		return true
	}
	if e.Session {
		e.User = s.cfg.Username
	}
	return e.Session
}

func (s *RedfishServer) knows(name, password string) bool {
	return subtle.ConstantTimeCompare([]byte(name), []byte(s.cfg.Username))&
		subtle.ConstantTimeCompare([]byte(password), []byte(s.cfg.Password.Reveal())) == 1
}

// login opens a session (DSP0266 §13.3.4).
func (s *RedfishServer) login(e *RedfishEvent, r *http.Request) reply {
	var body struct{ UserName, Password string }
	malformed := json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&body) != nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if malformed || !s.knows(body.UserName, body.Password) {
		return refuse(http.StatusUnauthorized, "ResourceAtUriUnauthorized", "While accessing the resource, the service received an authorization error.")
	}
	e.User = body.UserName
	if len(s.sessions) >= s.cfg.Personality.Sessions {
		return refuse(http.StatusServiceUnavailable, "SessionLimitExceeded", "The session establishment failed due to the number of simultaneous sessions exceeding the limit.")
	}
	s.number++
	name, token := fmt.Sprintf("%s/%d", pathSessions, s.number), fmt.Sprintf("token-%d", s.number)
	s.sessions[token] = name
	return reply{
		status: http.StatusCreated, header: http.Header{"X-Auth-Token": {token}, "Location": {name}},
		body: object{"@odata.id": name, "UserName": body.UserName},
	}
}

func (s *RedfishServer) logout(name string) reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	for token, n := range s.sessions {
		if n == name {
			delete(s.sessions, token)
			return reply{status: http.StatusNoContent}
		}
	}
	return refuse(http.StatusNotFound, "ResourceMissingAtURI", "There is no such session.")
}

// resetActions are the ResetTypes that have an action of package power.
var resetActions = map[string]power.Action{
	"On": power.ActionOn, "ForceOn": power.ActionOn, "ForceOff": power.ActionOff, "GracefulShutdown": power.ActionSoftOff,
	"ForceRestart": power.ActionReset, "PowerCycle": power.ActionCycle,
	"Off": power.ActionSoftOff, // of Cray EX blades (OpenCHAMI/power-control, transitions.go)
}

func (s *RedfishServer) resetTypes() []string {
	if s.cfg.Personality.ResetTypes != nil {
		return s.cfg.Personality.ResetTypes
	}
	return []string{"On", "ForceOn", "ForceOff", "GracefulShutdown", "ForceRestart"}
}

// reset answers ComputerSystem.Reset.
func (s *RedfishServer) reset(ctx context.Context, e *RedfishEvent, r *http.Request) reply {
	var body struct{ ResetType string }
	if err := json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&body); err != nil {
		return refuse(http.StatusBadRequest, "MalformedJSON", "The request body submitted was malformed JSON.")
	}
	e.Reset = body.ResetType
	action, known := resetActions[body.ResetType]
	if slices.Contains(s.cfg.Personality.NotImplemented, body.ResetType) {
		return refuse(http.StatusNotImplemented, "ActionNotSupported", "The action %s is not implemented.", body.ResetType)
	}
	if !known || !slices.Contains(s.resetTypes(), body.ResetType) {
		return refuse(http.StatusBadRequest, "ActionParameterNotSupported", "The value %q is not supported.", body.ResetType)
	}
	if s.cfg.Personality.AlreadyIs409 {
		state, err := s.cfg.Backend.State(ctx, s.cfg.BMC)
		if err == nil && (action == power.ActionOn && state == power.On || action == power.ActionOff && state == power.Off) {
			return refuse(http.StatusConflict, "PSU501", "The server is already powered %s.", strings.ToUpper(string(state)))
		}
	}
	err := s.write(ctx, func(ctx context.Context) error {
		if action != power.ActionOff && action != power.ActionSoftOff {
			if err := s.applySettings(ctx); err != nil {
				return err
			}
		}
		return s.cfg.Backend.Do(ctx, s.cfg.BMC, action)
	})
	if err != nil {
		return fail(err)
	}
	if s.cfg.Personality.HasTasks {
		return s.accepted()
	}
	return reply{status: http.StatusNoContent}
}

// accepted answers with a task (DSP0266 §12.2).
func (s *RedfishServer) accepted() reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.number++
	path := fmt.Sprintf("%s/%d", pathTasks, s.number)
	s.tasks[path] = true
	return reply{status: http.StatusAccepted, header: http.Header{"Location": {path}},
		body: object{"@odata.id": strings.Replace(path, "TaskMonitors", "Tasks", 1), "TaskState": "Running"}}
}

// task answers a request for a task monitor. The first answer is Running, and the second one is the end of the task.
func (s *RedfishServer) task(path string) reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	running, ok := s.tasks[path]
	if !ok {
		return refuse(http.StatusNotFound, "ResourceMissingAtURI", "There is no such task.")
	}
	if running {
		s.tasks[path] = false
		return reply{status: http.StatusAccepted, header: http.Header{"Location": {path}}, body: object{"TaskState": "Running"}}
	}
	delete(s.tasks, path)
	return reply{status: http.StatusNoContent}
}
