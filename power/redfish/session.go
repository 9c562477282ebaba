package redfish

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

const (
	rootPath       = "/redfish/v1/"
	sessionsPath   = "/redfish/v1/SessionService/Sessions" // default, if the root names none
	maxUsernameLen = 256                                   // bytes of a user name
)

// session is the state of one operation on one BMC. It belongs to the goroutine that has acquired
// the peer.
type session struct {
	*peer
	cred *bmcpeer.CachedCredential
	cfg  Config
	bmc  power.BMC

	refusal     error  // the BMC's final refusal of the credential, or nil
	token       string // token of the Redfish session, or ""
	sessionPath string // path of the Redfish session
}

// withSession runs f after earlier operations on the BMC.
func (c *Controller) withSession(
	ctx context.Context, bmc power.BMC, f func(context.Context, *session) error,
) error {
	if c.configErr != nil {
		return c.configErr
	}

	p, err := c.peers.Acquire(ctx, bmc, c.cfg.Port)
	if err != nil {
		return err
	}
	defer p.Release()
	p.State.resetIfRenamed(bmc.String(), p.Addr, c.cfg)

	caller := ctx
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()

	s := &session{peer: &p.State, cred: &p.Login, cfg: c.cfg, bmc: bmc}
	if err := s.cred.Load(ctx, c.cfg.Credentials, bmc, validateUsername); err != nil {
		return err
	}
	defer s.logout(ctx)

	err = f(ctx, s)
	if end := caller.Err(); end != nil && lifecycle.KindOf(err) == lifecycle.Unavailable {
		return lifecycle.Wrap(lifecycle.KindOf(end).Errorf("stopped before the BMC responded: %w", end), bmc.String())
	}
	return err
}

func (s *session) errorf(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.Wrap(kind.Errorf(format, args...), s.bmc.String())
}

func validateUsername(name string, c lifecycle.Credential) error {
	if c.Username == "" || len(c.Username) > maxUsernameLen || strings.ContainsAny(c.Username, ":\x00\r\n") {
		return fmt.Errorf("the user name of %s is empty, too long, or has a character that HTTP does not allow", name)
	}
	return nil
}

// sendAuthenticated sends a request with authentication. Once the credential has been refused for
// good, the operation sends nothing more, because further attempts could lock the user out.
func (s *session) sendAuthenticated(ctx context.Context, r request) (response, error) {
	if s.refusal != nil {
		return response{}, s.refusal
	}

	reply, err := s.sendWithLogin(ctx, r)
	if err == nil && reply.status == http.StatusUnauthorized {
		reply, err = s.retryAfter401(ctx, r, reply)
	}
	if lifecycle.KindOf(err) == lifecycle.Unauthenticated {
		s.refusal = err
	}
	if err != nil {
		return response{}, err
	}

	if reply.isSuccess() { // a busy BMC sends other statuses before it authenticates
		s.cred.MarkAccepted()
		s.auth = Basic
		if s.token != "" {
			s.auth = Session
		}
	}
	return reply, nil
}

// sendWithLogin sends a request, and opens a session for it if the BMC needs one.
func (s *session) sendWithLogin(ctx context.Context, r request) (response, error) {
	if s.token != "" {
		return s.sendOnce(ctx, r)
	}

	if s.authMethod() == Basic {
		reply, err := s.sendOnce(ctx, r)
		isMethodKnown := s.cfg.Auth != "" || s.auth != ""
		wantsSession := reply.status == http.StatusUnauthorized && !offersBasic(reply.header)
		if isMethodKnown || !wantsSession {
			return reply, err
		}
	}

	if err := s.loginWithRetry(ctx); err != nil {
		return response{}, err
	}
	return s.sendOnce(ctx, r)
}

// retryAfter401 repeats a rejected request once, if that may help. This is safe for commands too: a
// 401 means that the request was not applied (RFC 9110, section 15.5.2).
func (s *session) retryAfter401(ctx context.Context, r request, rejection response) (response, error) {
	if err := s.renewAuthentication(ctx, rejection); err != nil {
		return response{}, err
	}
	if r.method == http.MethodPost { // a reset, for which Do checked the lease before this delay
		if err := lifecycle.CheckLease(ctx); err != nil {
			return response{}, err
		}
	}

	reply, err := s.sendOnce(ctx, r)
	if err != nil {
		return reply, err
	}
	if reply.status == http.StatusUnauthorized {
		return response{}, s.unauthenticatedError(reply)
	}
	return reply, nil
}

// authMethod returns the authentication method of the next request.
func (s *session) authMethod() Auth {
	switch {
	case s.cfg.Auth != "":
		return s.cfg.Auth
	case s.auth != "":
		return s.auth
	}
	return Basic
}

// renewAuthentication prepares the retry of a request that got a 401.
func (s *session) renewAuthentication(ctx context.Context, reply response) error {
	if s.token == "" {
		return s.preparePasswordRetry(ctx, s.unauthenticatedError(reply))
	}

	// The session has probably expired. If the 401 was spurious, the session still uses one of the
	// BMC's few slots.
	s.logout(ctx)
	return s.loginWithRetry(ctx)
}

// loginWithRetry opens a session, and repeats a refused login once if that may help.
func (s *session) loginWithRetry(ctx context.Context) error {
	refused := s.login(ctx)
	if lifecycle.KindOf(refused) != lifecycle.Unauthenticated {
		return refused
	}
	if err := s.preparePasswordRetry(ctx, refused); err != nil {
		return err
	}
	return s.login(ctx)
}

// preparePasswordRetry returns nil if another attempt may succeed, and refused otherwise. It may
// succeed if there is a newer password, or if the BMC has accepted this one until now: some BMCs
// occasionally reject a correct password (dell/iDRAC-Redfish-Scripting, issue 383).
func (s *session) preparePasswordRetry(ctx context.Context, refused error) error {
	hasWorked := s.cred.WasAccepted()
	if s.cred.RefetchAfterRejection(ctx) {
		return nil
	}
	if !hasWorked {
		return refused
	}

	pause := maxRetryAfter
	if end, ok := ctx.Deadline(); ok {
		pause = min(pause, time.Until(end)/2) // leaves time for the retry
	}
	if err := clock.Sleep(ctx, pause); err != nil {
		return s.errorf(lifecycle.Unavailable,
			"the BMC at %s rejected a password that it had accepted, and no time was left to retry: try again: %w",
			s.addr, err)
	}
	return nil
}

// unauthenticatedError returns the error for a refused user or password.
func (s *session) unauthenticatedError(reply response) error {
	s.cred.Invalidate()
	return s.errorf(lifecycle.Unauthenticated,
		"the BMC at %s does not know user %q, or not with this password%s: check the credential bmc/%s",
		s.addr, s.cred.Username, s.redactedErrorText(reply), s.bmc)
}

// offersBasic reports whether a 401 offers basic authentication.
func offersBasic(h http.Header) bool {
	for _, challenge := range h.Values("WWW-Authenticate") {
		if scheme, _, _ := strings.Cut(strings.TrimSpace(challenge), " "); strings.EqualFold(scheme, "Basic") {
			return true
		}
	}
	return false
}

// login opens a session (DSP0266, Session login).
func (s *session) login(ctx context.Context) error {
	if s.sessionsPath == "" {
		if err := s.discoverServicePaths(ctx); err != nil {
			return err
		}
	}

	r := request{
		method: http.MethodPost, path: s.sessionsPath, anonymous: true,
		body: map[string]string{"UserName": s.cred.Username, "Password": s.cred.Password.Reveal()},
	}
	reply, err := s.sendOnce(ctx, r)
	if transportErr := asTransportError(err); transportErr != nil && transportErr.reusedConn {
		reply, err = s.sendOnce(ctx, r) // the BMC had closed the idle connection; a superfluous session expires
	}

	switch {
	case err != nil:
		return s.noResponseError(ctx, "open a session", err)
	case reply.rejectsLogin():
		return s.unauthenticatedError(reply)
	case !reply.isSuccess() || reply.isSessionLimitReached():
		return s.errorf(lifecycle.Unavailable,
			"the BMC at %s refuses a new session (%d)%s: close an unused session, or wait for one to expire",
			s.addr, reply.status, s.redactedErrorText(reply))
	}
	return s.adoptSession(reply)
}

// rejectsLogin reports whether the response to a login refuses the user or the password.
func (r response) rejectsLogin() bool {
	if r.status == http.StatusBadRequest {
		return !r.isSessionLimitReached() && r.temporaryRefusalKind() == ""
	}
	return r.status == http.StatusUnauthorized || r.status == http.StatusForbidden
}

// adoptSession stores the token and the location from the response to a successful login.
func (s *session) adoptSession(reply response) error {
	link := reply.header.Get("Location")
	if o, err := parseStrictJSONObject(reply.body); link == "" && err == nil {
		link = o.getString("@odata.id")
	}
	path, err := resolveLocalLink(link, s.addr)
	token := reply.header.Get("X-Auth-Token")
	isUsable := err == nil && token != ""
	if !isUsable {
		return s.errorf(lifecycle.Invalid,
			"the BMC at %s opened a session without returning its token or location: use Config.Auth basic, or "+
				"upgrade its firmware", s.addr)
	}

	s.token, s.sessionPath = token, path
	s.cred.MarkAccepted()
	return nil
}

// logout ends the session, if there is one, even if ctx has ended. A failure is ignored, because
// the session expires anyway.
func (s *session) logout(ctx context.Context) {
	if s.token == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_, _ = s.sendOnce(ctx, request{method: http.MethodDelete, path: s.sessionPath})
	s.token, s.sessionPath = "", ""
}
