package redfishserver

import (
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
)

// authenticateRequest checks the session token, or the name and password.
func (s *Server) authenticateRequest(e *Event, r *http.Request) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	token := r.Header.Get("X-Auth-Token")
	_, isValid := s.sessions[token]
	if name, password, ok := r.BasicAuth(); ok && token == "" {
		isValid = !s.cfg.Personality.SessionOnly && s.isValidLogin(name, password)
	}
	if !isValid || s.consumeStray401() {
		return false
	}
	e.User = s.cfg.Username
	e.Session = token != ""
	return true
}

// consumeStray401 counts a request with valid credentials, and reports whether to reject it anyway.
func (s *Server) consumeStray401() bool {
	s.valid++
	return slices.Contains(s.cfg.Personality.Stray401s, s.valid)
}

func (s *Server) isValidLogin(name, password string) bool {
	return subtle.ConstantTimeCompare([]byte(name), []byte(s.cfg.Username))&
		subtle.ConstantTimeCompare([]byte(password), []byte(s.cfg.Password.Reveal())) == 1
}

// handleLogin opens a session (DSP0266 §13.3.4).
func (s *Server) handleLogin(e *Event, r *http.Request) reply {
	var body struct{ UserName, Password string }
	malformed := json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&body) != nil

	s.mu.Lock()
	defer s.mu.Unlock()
	if malformed || !s.isValidLogin(body.UserName, body.Password) || s.consumeStray401() {
		return errorReply(http.StatusUnauthorized, "ResourceAtUriUnauthorized",
			"While accessing the resource, the service received an authorization error.")
	}
	e.User = body.UserName

	if len(s.sessions) >= s.cfg.Personality.Sessions {
		return errorReply(http.StatusServiceUnavailable, "SessionLimitExceeded",
			"The session establishment failed due to the number of simultaneous sessions exceeding the limit.")
	}

	s.lastID++
	name, token := fmt.Sprintf("%s/%d", pathSessions, s.lastID), fmt.Sprintf("token-%d", s.lastID)
	s.sessions[token] = name
	return reply{
		status: http.StatusCreated, header: http.Header{"X-Auth-Token": {token}, "Location": {name}},
		body: jsonObject{"@odata.id": name, "UserName": body.UserName},
	}
}

func (s *Server) handleLogout(name string) reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	for token, n := range s.sessions {
		if n == name {
			delete(s.sessions, token)
			return reply{status: http.StatusNoContent}
		}
	}
	return errorReply(http.StatusNotFound, "ResourceMissingAtURI", "There is no such session.")
}
