package redfish

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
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

	renewed     bool   // authentication was renewed after a 401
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

	t := &session{peer: &p.State, cred: &p.Login, cfg: c.cfg, bmc: bmc}
	if err := t.cred.Load(ctx, c.cfg.Credentials, bmc, validateUsername); err != nil {
		return err
	}
	defer t.logout(ctx)
	err = f(ctx, t)
	if end := caller.Err(); end != nil && lifecycle.KindOf(err) == lifecycle.Unavailable {
		return lifecycle.Wrap(lifecycle.KindOf(end).Errorf("stopped before the BMC responded: %w", end), bmc.String())
	}
	return err
}

func (t *session) errorf(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.Wrap(kind.Errorf(format, args...), t.bmc.String())
}

func validateUsername(name string, c lifecycle.Credential) error {
	if c.Username == "" || len(c.Username) > maxUsernameLen || strings.ContainsAny(c.Username, ":\x00\r\n") {
		return fmt.Errorf("the user name of %s is empty, too long, or has a character that HTTP does not allow", name)
	}
	return nil
}

// sendAuthenticated sends a request with authentication. After a 401 it retries once, with a new
// session or a newer password. More attempts could lock the user out.
func (t *session) sendAuthenticated(ctx context.Context, r request) (response, error) {
	if t.token == "" && t.authMethod() == Session {
		if err := t.login(ctx); err != nil {
			if err = t.loginWithNewPassword(ctx, err); err != nil {
				return response{}, err
			}
		}
	}
	a, err := t.sendOnce(ctx, r)
	if err == nil && a.status == http.StatusUnauthorized && !t.renewed {
		t.renewed = true
		if err := t.renewAuthentication(ctx, a); err != nil {
			return response{}, err
		}
		a, err = t.sendOnce(ctx, r)
	}
	switch {
	case err != nil:
		return response{}, err
	case a.status == http.StatusUnauthorized:
		return response{}, t.unauthenticatedError(a)
	}
	t.auth = t.authMethod()
	if t.token != "" {
		t.auth = Session
	}
	return a, nil
}

// authMethod returns the authentication method of the next request.
func (t *session) authMethod() Auth {
	switch {
	case t.cfg.Auth != "":
		return t.cfg.Auth
	case t.auth != "":
		return t.auth
	}
	return Basic
}

// renewAuthentication looks for another session or password after a 401.
func (t *session) renewAuthentication(ctx context.Context, a response) error {
	switch {
	case t.token != "": // the session has ended: the BMC restarted, or the session expired
		t.token, t.sessionPath = "", ""
		if err := t.login(ctx); err != nil {
			return t.loginWithNewPassword(ctx, err)
		}
		return nil
	case t.cfg.Auth == "" && t.auth == "" && !offersBasic(a.header):
		if err := t.login(ctx); err != nil {
			return t.loginWithNewPassword(ctx, err)
		}
		return nil
	}
	return t.refreshCredential(ctx, t.unauthenticatedError(a))
}

// loginWithNewPassword opens a session with a newer password after the current one was refused.
func (t *session) loginWithNewPassword(ctx context.Context, refused error) error {
	if lifecycle.KindOf(refused) != lifecycle.Unauthenticated {
		return refused
	}
	t.renewed = true
	if err := t.refreshCredential(ctx, refused); err != nil {
		return err
	}
	return t.login(ctx)
}

// refreshCredential looks up a newer password, and returns refused if there is none.
func (t *session) refreshCredential(ctx context.Context, refused error) error {
	if t.cred.RefetchAfterRejection(ctx) {
		return nil
	}
	return refused
}

// unauthenticatedError returns the error for a refused user or password.
func (t *session) unauthenticatedError(a response) error {
	t.cred.Invalidate()
	return t.errorf(lifecycle.Unauthenticated,
		"the BMC at %s does not know user %q, or not with this password%s: check the credential bmc/%s",
		t.addr, t.cred.Username, t.redactedErrorText(a), t.bmc)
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
func (t *session) login(ctx context.Context) error {
	path := t.sessionsPath
	if path == "" {
		if err := t.discoverServicePaths(ctx); err != nil {
			return err
		}
		path = t.sessionsPath
	}
	r := request{method: http.MethodPost, path: path, anonymous: true,
		body: map[string]string{"UserName": t.cred.Username, "Password": t.cred.Password.Reveal()}}
	a, err := t.sendOnce(ctx, r)
	if l := asTransportError(err); l != nil && l.reusedConn {
		a, err = t.sendOnce(ctx, r) // the BMC had closed the idle connection; a superfluous session expires
	}
	switch {
	case err != nil:
		return t.noResponseError(ctx, "open a session", err)
	case a.status == http.StatusUnauthorized || a.status == http.StatusForbidden ||
		a.status == http.StatusBadRequest && !a.isSessionLimitReached() && a.temporaryRefusalKind() == "":
		return t.unauthenticatedError(a)
	case a.status < 200 || a.status > 299 || a.isSessionLimitReached():
		return t.errorf(lifecycle.Unavailable,
			"the BMC at %s refuses a new session (%d)%s: close an unused session, or wait for one to expire",
			t.addr, a.status, t.redactedErrorText(a))
	}
	link := a.header.Get("Location")
	if o, err := parseStrictJSONObject(a.body); link == "" && err == nil {
		link = o.getString("@odata.id")
	}
	session, err := resolveLocalLink(link, t.addr)
	token := a.header.Get("X-Auth-Token")
	if err != nil || token == "" {
		return t.errorf(lifecycle.Invalid,
			"the BMC at %s opened a session without returning its token or location: use Config.Auth basic, or "+
				"upgrade its firmware", t.addr)
	}
	t.token, t.sessionPath = token, session
	return nil
}

// logout ends the session, if there is one, even if ctx has ended. A failure is ignored, because
// the session expires anyway.
func (t *session) logout(ctx context.Context) {
	if t.token == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_, _ = t.sendOnce(ctx, request{method: http.MethodDelete, path: t.sessionPath})
	t.token, t.sessionPath = "", ""
}
