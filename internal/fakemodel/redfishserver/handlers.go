package redfishserver

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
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

// jsonObject is a JSON object.
type jsonObject = map[string]any

// reply is the response to a request. The zero reply is 200 with an empty body.
type reply struct {
	status int
	header http.Header
	body   any
	lost   bool
}

func errorReply(status int, id, format string, args ...any) reply {
	message := fmt.Sprintf(format, args...)
	return reply{status: status, body: jsonObject{"error": jsonObject{
		"code": "Base.1.8." + id, "message": "A general error has occurred. See ExtendedInfo for more information.",
		"@Message.ExtendedInfo": []any{
			jsonObject{"MessageId": "Base.1.8." + id, "Message": message, "Severity": "Critical"},
		},
	}}}
}

// ServeHTTP responds to one request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !s.registerRequestUnlessClosed() {
		return
	}
	defer s.calls.Done()

	ctx, cancel := context.WithTimeout(s.ctx, callTimeout)
	defer cancel()
	if delay := s.cfg.Personality.ResponseDelay; delay > 0 && clock.Sleep(ctx, delay) != nil {
		return
	}

	e := Event{BMC: s.cfg.BMC, Method: r.Method, Path: r.URL.Path, IfMatch: r.Header.Get("If-Match")}
	resp := s.routeRequest(ctx, &e, r)
	e.Status = max(resp.status, http.StatusOK)
	e.Lost = resp.lost
	if resp.lost {
		e.Status = 0
		s.cfg.OnEvent(e)
		dropConnection(w)
		return
	}
	s.cfg.OnEvent(e) // before the response, so that a client with the response can rely on the event

	maps.Copy(w.Header(), resp.header)
	w.Header().Set("OData-Version", "4.0")
	if resp.body == nil {
		w.WriteHeader(e.Status)
		return
	}
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	w.WriteHeader(e.Status)
	_ = json.NewEncoder(w).Encode(resp.body)
}

// dropConnection closes the connection instead of responding.
func dropConnection(w http.ResponseWriter) {
	if h, ok := w.(http.Hijacker); ok {
		if conn, _, err := h.Hijack(); err == nil {
			_ = conn.Close()
		}
	}
}

// routeRequest applies due writes, checks the login, and calls the resource's handler.
func (s *Server) routeRequest(ctx context.Context, e *Event, r *http.Request) reply {
	if s.consumeBootingRefusal() {
		resp := errorReply(http.StatusServiceUnavailable, "ServiceTemporarilyUnavailable",
			"The service is temporarily unavailable. Retry in 1 seconds.")
		resp.header = http.Header{"Retry-After": {"1"}}
		return resp
	}
	if resp, busy := s.busyReplyIfConfigured(r); busy {
		return resp
	}

	s.applyDueWrites(ctx)
	path := strings.TrimSuffix(r.URL.Path, "/")
	switch {
	case path == strings.TrimSuffix(pathRoot, "/"):
		return reply{body: s.serviceRoot()}
	case path == pathSessions && r.Method == http.MethodPost:
		return s.handleLogin(e, r)
	case !s.authenticateRequest(e, r):
		resp := errorReply(http.StatusUnauthorized, "NoValidSession",
			"There is no valid session established with the implementation.")
		if !s.cfg.Personality.SessionOnly {
			resp.header = http.Header{"Www-Authenticate": {`Basic realm="redfish"`}}
		}
		return resp
	}
	return s.routeAuthenticated(ctx, e, r, path)
}

// routeAuthenticated calls the handler of a resource that requires a login.
func (s *Server) routeAuthenticated(ctx context.Context, e *Event, r *http.Request, path string) reply {
	switch {
	case strings.HasPrefix(path, pathSessions+"/") && r.Method == http.MethodDelete:
		return s.handleLogout(path)
	case path == pathSystems && r.Method == http.MethodGet:
		return reply{body: s.systemCollection()}
	case strings.HasPrefix(path, pathTasks+"/") && r.Method == http.MethodGet:
		return s.handleTaskMonitor(path)
	case path == pathInfo && r.Method == http.MethodGet && s.cfg.Personality.HasActionInfo:
		return reply{body: jsonObject{"@odata.id": pathInfo, "Parameters": []any{
			jsonObject{"Name": "ResetType", "Required": true, "AllowableValues": s.allowedResetTypes()}}}}
	case path == pathReset && r.Method == http.MethodPost:
		return s.handleSystemReset(ctx, e, r)
	case path == pathSettings && s.cfg.Personality.WantsSettings:
		return s.handlePendingSettings(ctx, e, r)
	case path == pathSettings && s.cfg.Personality.ReadOnlySettings && r.Method == http.MethodGet:
		return reply{
			body: jsonObject{
				"@odata.id": pathSettings, "Id": "SD", "Boot": jsonObject{"BootOrder": []string{"Boot0001"}},
			},
		}
	case path == pathSettings && s.cfg.Personality.ReadOnlySettings:
		return errorReply(http.StatusBadRequest, "PropertyNotWritable", "The property is a read only property.")
	case path == pathBoard && s.cfg.Personality.GPUBoard:
		if state, _ := s.cfg.Backend.State(ctx, s.cfg.BMC); state != power.On {
			return reply{status: http.StatusServiceUnavailable}
		}
		return reply{body: jsonObject{"@odata.id": pathBoard, "Id": "HGX_Baseboard_0", "PowerState": "On"}}
	case strings.HasPrefix(path, pathSystems+"/"):
		return s.handleSystem(ctx, e, r, path)
	}
	return errorReply(http.StatusNotFound, "ResourceMissingAtURI", "The resource at the URI %s was not found.", path)
}

// busyReplyIfConfigured applies Personality.Busy.
func (s *Server) busyReplyIfConfigured(r *http.Request) (resp reply, busy bool) {
	refusal := s.cfg.Personality.Busy
	if refusal.For <= 0 {
		return resp, false
	}

	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(io.LimitReader(r.Body, maxRequest))
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	if !strings.Contains(r.Method+" "+string(body), refusal.Match) {
		return resp, false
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
	info := []any{jsonObject{property: refusal.MessageID}}
	resp = reply{status: refusal.Status, body: jsonObject{"error": jsonObject{"@Message.ExtendedInfo": info}}}
	return resp, time.Now().Before(s.busyEnd)
}

// consumeBootingRefusal counts a request, and reports whether Personality.Booting refuses it.
func (s *Server) consumeBootingRefusal() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.booting <= 0 {
		return false
	}
	s.booting--
	return true
}

// applyDueWrites applies the delayed writes that are due.
func (s *Server) applyDueWrites(ctx context.Context) {
	s.mu.Lock()
	var ready []delayedWrite
	s.due = slices.DeleteFunc(s.due, func(d delayedWrite) bool {
		past := !d.at.After(time.Now())
		if past {
			ready = append(ready, d)
		}
		return past
	})
	s.mu.Unlock()

	for _, d := range ready {
		_ = d.do(ctx)
	}
}

// applyDelayOrDropWrite calls do now, later or never, depending on the Personality.
func (s *Server) applyDelayOrDropWrite(ctx context.Context, do func(context.Context) error) error {
	s.mu.Lock()
	s.version++
	late := s.cfg.Personality.WriteDelay
	if late > 0 && !s.cfg.Personality.IgnoresWrites {
		s.due = append(s.due, delayedWrite{time.Now().Add(late), do})
	}
	s.mu.Unlock()

	if late > 0 || s.cfg.Personality.IgnoresWrites {
		return nil
	}
	return do(ctx)
}

// backendErrorReply returns the response for a backend's error.
func backendErrorReply(err error) reply {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unknown, lifecycle.Timeout, lifecycle.Canceled:
		return reply{lost: true}
	case lifecycle.Invalid:
		return errorReply(http.StatusBadRequest, "ActionParameterValueNotInList", "The value is not supported.")
	case lifecycle.Precondition:
		return errorReply(http.StatusConflict, "InvalidOperationForSystemState",
			"The operation is not possible in the present state.")
	case lifecycle.Conflict:
		return errorReply(http.StatusLocked, "ResourceInUse", "The resource is in use.")
	case lifecycle.Denied, lifecycle.Unauthenticated:
		return errorReply(http.StatusForbidden, "InsufficientPrivilege",
			"There are insufficient privileges for the account.")
	case lifecycle.NotFound:
		return errorReply(http.StatusNotFound, "ResourceNotFound", "The resource was not found.")
	case lifecycle.Unavailable:
		resp := errorReply(http.StatusServiceUnavailable, "ServiceTemporarilyUnavailable",
			"The service is temporarily unavailable.")
		resp.header = http.Header{"Retry-After": {"1"}}
		return resp
	}
	return errorReply(http.StatusInternalServerError, "InternalError",
		"The request failed due to an internal service error.")
}

func (s *Server) serviceRoot() jsonObject {
	return jsonObject{
		"@odata.id":      pathRoot,
		"@odata.type":    "#ServiceRoot.v1_5_0.ServiceRoot",
		"Id":             "RootService",
		"Name":           "Root Service",
		"RedfishVersion": "1.8.0",
		"Systems":        jsonObject{"@odata.id": pathSystems},
		"SessionService": jsonObject{"@odata.id": "/redfish/v1/SessionService"},
		"Links":          jsonObject{"Sessions": jsonObject{"@odata.id": pathSessions}},
	}
}

func (s *Server) systemCollection() jsonObject {
	var members []any
	if s.cfg.Personality.GPUBoard {
		members = append(members, jsonObject{"@odata.id": pathBoard})
	}
	for i := range s.cfg.Personality.Systems {
		members = append(members, jsonObject{"@odata.id": fmt.Sprintf("%s/%d", pathSystems, i+1)})
	}
	return jsonObject{
		"@odata.id": pathSystems, "Name": "Systems", "Members": members, "Members@odata.count": len(members),
	}
}
