package rest

import (
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// The scopes of callers.
const (
	Admin = "admin" // may call every route
	Read  = "read"  // may read and validate, but cannot see plug-in metadata
)

var (
	adminScopes = []string{Admin}
	readScopes  = []string{Admin, Read}
)

// Caller is the sender of a request.
type Caller struct {
	Name   string   // for logs, and the actor in the journal
	Scopes []string // [Admin] or [Read]; others are ignored
}

// Authorizer identifies the sender of a request. Package bearer provides one for JWTs.
//
// The server responds with 401 to an error of kind [lifecycle.Unauthenticated], and with 403 to
// [lifecycle.Denied]. If the error has a kind, the client sees its text. Any other error results in
// 500, and its text is only logged.
//
// The server has no defense against cross-site requests. If an Authorizer trusts cookies, wrap the
// handler in [http.CrossOriginProtection].
type Authorizer func(*http.Request) (Caller, error)

// authorizeCall returns the caller, and an error unless the caller has one of the scopes.
func (s *Server) authorizeCall(call *apiCall, scopes []string) (Caller, error) {
	if s.Authorize == nil {
		return Caller{}, lifecycle.Unauthenticated.Errorf("the server has no authorizer; set rest.Config.Authorize")
	}

	caller, err := s.Authorize(call.Request)
	if lifecycle.KindOf(err) == lifecycle.Internal {
		s.Log.Error("the authorizer failed", "id", call.ID, "error", err)
		err = call.opaqueInternalError()
	}
	if err != nil {
		return Caller{}, err
	}

	if !slices.ContainsFunc(scopes, caller.hasScope) {
		return caller, lifecycle.Denied.Errorf("the caller needs the scope %s", strings.Join(scopes, " or "))
	}
	return caller, nil
}

func (c Caller) hasScope(scope string) bool { return slices.Contains(c.Scopes, scope) }
