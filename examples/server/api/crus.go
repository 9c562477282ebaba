package api

import (
	"errors"
	"net/http"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
)

// crusContract is the API of the Compute Rolling Upgrade Service. Where its document is silent:
//   - A wrong field, an unknown group or template, and a group that another session uses are 422.
//   - So is a Slurm whose settings or rights forbid the upgrade: see [crus.Check].
//   - So is a starting group that has only dead nodes.
//   - A dead node is named in the messages and joins the failed group, but does not halt a session.
//   - A body that is missing or no JSON is 400.
//   - GET needs the scope read or admin, everything else admin.
func (s *Server) crusContract() Contract {
	return Contract{
		Title: "CRUS", Description: "Rolling upgrades of compute nodes.", Prefix: "/apis/crus",
		Codes: map[lifecycle.Kind]int{
			lifecycle.Invalid: 400, lifecycle.Precondition: 422, lifecycle.Conflict: 422,
			lifecycle.Unauthenticated: 401, lifecycle.Denied: 403, lifecycle.NotFound: 404,
		},
		Problem: crusErrorResponse, ProblemType: "application/problem+json",
		Routes: []Route{
			{"createCrusSession", "POST", "/session", adminScopes, http.StatusCreated,
				"Create a session", Handle(s.createCRUSSession)},
			{"listCrusSessions", "GET", "/session", readScopes, http.StatusOK,
				"List sessions", Handle(s.listCRUSSessions)},
			{"getCrusSession", "GET", "/session/{upgrade_id}", readScopes, http.StatusOK,
				"Retrieve session details by id", Handle(s.getCRUSSession)},
			{"deleteCrusSession", "DELETE", "/session/{upgrade_id}", adminScopes, http.StatusOK,
				"Delete session by id", Handle(s.deleteCRUSSession)},
		},
	}
}

// Problem is the body of an error (RFC 9457), with what is wrong by field.
type Problem struct {
	Type   string              `json:"type"`
	Title  string              `json:"title"`
	Status int                 `json:"status"`
	Detail string              `json:"detail"`
	Errors map[string][]string `json:"errors,omitempty"`
}

func crusErrorResponse(code int, err error) (int, any) {
	var fields crus.FieldErrors
	if errors.As(err, &fields) {
		code = http.StatusUnprocessableEntity
	}
	return code, Problem{
		Type: "about:blank", Title: http.StatusText(code), Status: code, Detail: err.Error(), Errors: fields,
	}
}

// Session is the request for an upgrade.
type Session struct{ crus.Spec }

// UnmarshalJSON names the fields that are wrong.
func (s *Session) UnmarshalJSON(text []byte) (err error) {
	s.Spec, err = crus.ParseSpec(text)
	return err
}

func (s *Server) createCRUSSession(c *Call, in Session) (crus.Status, error) {
	id, err := s.jobServiceAsCaller(c).Submit(c.Context(), in.Spec)
	if err != nil {
		return crus.Status{}, err
	}
	return s.crusSessionStatus(c, id)
}

func (s *Server) listCRUSSessions(c *Call, _ None) ([]crus.Status, error) {
	jobs, damage := s.Jobs.List(c.Context(), job.Filter{Kind: crus.Spec{}.JobKind()})
	all := []crus.Status{}
	for _, j := range slices.Backward(jobs) {
		switch status, err := s.crusSessionStatus(c, j.ID); {
		case err == nil:
			all = append(all, status)
		case !errors.Is(err, lifecycle.NotFound): // else it was deleted meanwhile
			damage = errors.Join(damage, err)
		}
	}
	return all, damage
}

func (s *Server) getCRUSSession(c *Call, _ None) (crus.Status, error) {
	return s.crusSessionStatus(c, c.PathValue("upgrade_id"))
}

func (s *Server) crusSessionStatus(c *Call, id string) (crus.Status, error) {
	status, err := s.Jobs.Get(c.Context(), id, job.WithSteps)
	if err == nil {
		_, err = job.SpecOf[crus.Spec](status)
	}
	if err != nil {
		return crus.Status{}, err
	}
	return crus.Summarize(status), nil
}

// deleteCRUSSession answers with the status of a moment before.
func (s *Server) deleteCRUSSession(c *Call, _ None) (crus.Status, error) {
	status, err := s.getCRUSSession(c, None{})
	if err != nil {
		return status, err
	}
	status.State = crus.Deleting
	return status, s.jobServiceAsCaller(c).Delete(c.Context(), status.UpgradeID, "the session was deleted")
}
