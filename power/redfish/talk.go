package redfish

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/bmcpeer"
	"github.com/ncnkit/lifecycle/power"
)

const (
	rootPath     = "/redfish/v1/"
	sessionsPath = "/redfish/v1/SessionService/Sessions" // default, if the root names none
	maxName      = 256                                   // bytes of a user name
)

// talk is one operation on one BMC, used by one goroutine, which holds the peer's turn.
type talk struct {
	*peer
	cred *bmcpeer.Login
	cfg  Config
	op   string
	bmc  power.BMC

	renewed bool   // after a 401
	token   string // of the session, "" for none
	session string // its path
}

// within runs f after earlier operations on the BMC.
func (c *Controller) within(ctx context.Context, op string, bmc power.BMC, f func(context.Context, *talk) error) error {
	if c.bad != nil {
		return c.bad
	}
	p, err := c.peers.Acquire(ctx, op, bmc, c.cfg.Port)
	if err != nil {
		return err
	}
	defer p.Release()
	p.State.as(bmc.String(), p.Addr, c.cfg)
	caller := ctx
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()

	t := &talk{peer: &p.State, cred: &p.Login, cfg: c.cfg, op: op, bmc: bmc}
	if err := t.cred.Load(ctx, c.cfg.Credentials, op, bmc, checkCredential); err != nil {
		return err
	}
	defer t.logout(ctx)
	err = f(ctx, t)
	if end := caller.Err(); end != nil && lifecycle.KindOf(err) == lifecycle.Unavailable {
		return lifecycle.Errorf(lifecycle.KindOf(end), op, bmc.String(), "stopped before the BMC answered: %w", end)
	}
	return err
}

func (t *talk) errorf(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.Errorf(kind, t.op, t.bmc.String(), format, args...)
}

func checkCredential(name string, c lifecycle.Credential) error {
	if c.Username == "" || len(c.Username) > maxName || strings.ContainsAny(c.Username, ":\x00\r\n") {
		return fmt.Errorf("the user name of %s is empty, too long, or has a character that HTTP does not take", name)
	}
	return nil
}

// authorized sends a request with authentication. After a 401 it retries once, with a new session or a newer password. More
// attempts could lock the user out.
func (t *talk) authorized(ctx context.Context, r request) (answer, error) {
	if t.token == "" && t.way() == Session {
		if err := t.login(ctx); err != nil {
			if err = t.relogin(ctx, err); err != nil {
				return answer{}, err
			}
		}
	}
	a, err := t.send(ctx, r)
	if err == nil && a.status == http.StatusUnauthorized && !t.renewed {
		t.renewed = true
		if err := t.renew(ctx, a); err != nil {
			return answer{}, err
		}
		a, err = t.send(ctx, r)
	}
	switch {
	case err != nil:
		return answer{}, err
	case a.status == http.StatusUnauthorized:
		return answer{}, t.stranger(a)
	}
	t.auth = t.way()
	if t.token != "" {
		t.auth = Session
	}
	return a, nil
}

// way returns the authentication method of the next request.
func (t *talk) way() Auth {
	switch {
	case t.cfg.Auth != "":
		return t.cfg.Auth
	case t.auth != "":
		return t.auth
	}
	return Basic
}

// renew looks for another session or password after a 401.
func (t *talk) renew(ctx context.Context, a answer) error {
	switch {
	case t.token != "": // the session has ended: the BMC restarted, or the session expired
		t.token, t.session = "", ""
		if err := t.login(ctx); err != nil {
			return t.relogin(ctx, err)
		}
		return nil
	case t.cfg.Auth == "" && t.auth == "" && !offersBasic(a.header):
		if err := t.login(ctx); err != nil {
			return t.relogin(ctx, err)
		}
		return nil
	}
	return t.newer(ctx, t.stranger(a))
}

// relogin opens a session with a newer password after the current one was refused.
func (t *talk) relogin(ctx context.Context, refused error) error {
	if lifecycle.KindOf(refused) != lifecycle.Unauthenticated {
		return refused
	}
	t.renewed = true
	if err := t.newer(ctx, refused); err != nil {
		return err
	}
	return t.login(ctx)
}

// newer looks up a newer password, and returns refused if there is none.
func (t *talk) newer(ctx context.Context, refused error) error {
	if t.cred.Renew(ctx) {
		return nil
	}
	return refused
}

// stranger returns the error for a refused user or password.
func (t *talk) stranger(a answer) error {
	t.cred.Drop()
	return t.errorf(lifecycle.Unauthenticated, "the BMC at %s does not know user %q, or not with this password%s: check the credential bmc/%s",
		t.addr, t.cred.Username, t.says(a), t.bmc)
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
func (t *talk) login(ctx context.Context) error {
	path := t.sessions
	if path == "" {
		if err := t.root(ctx); err != nil {
			return err
		}
		path = t.sessions
	}
	r := request{method: http.MethodPost, path: path, open: true,
		body: map[string]string{"UserName": t.cred.Username, "Password": t.cred.Password.Reveal()}}
	a, err := t.send(ctx, r)
	if l := lostOf(err); l != nil && l.old {
		a, err = t.send(ctx, r) // the BMC had closed the idle connection; a superfluous session expires
	}
	switch {
	case err != nil:
		return t.unanswered(ctx, "open a session", err)
	case a.status == http.StatusUnauthorized || a.status == http.StatusForbidden ||
		a.status == http.StatusBadRequest && !a.full() && a.notNow() == "":
		return t.stranger(a)
	case a.status < 200 || a.status > 299 || a.full():
		return t.errorf(lifecycle.Unavailable, "the BMC at %s opens no session (%d)%s: close a session that nobody uses, or wait for one to expire",
			t.addr, a.status, t.says(a))
	}
	link := a.header.Get("Location")
	if o, err := parse(a.body); link == "" && err == nil {
		link = o.text("@odata.id")
	}
	session, err := local(link, t.addr)
	token := a.header.Get("X-Auth-Token")
	if err != nil || token == "" {
		return t.errorf(lifecycle.Invalid, "the BMC at %s opened a session, and did not say its token or where it can be closed: use Config.Auth basic, or upgrade its firmware", t.addr)
	}
	t.token, t.session = token, session
	return nil
}

// logout ends the session, if there is one, even if ctx has ended. A failure is ignored, because the session expires anyway.
func (t *talk) logout(ctx context.Context) {
	if t.token == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_, _ = t.send(ctx, request{method: http.MethodDelete, path: t.session})
	t.token, t.session = "", ""
}
