package csm

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"reflect"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

type scsdClient struct{ http *httpx.Client }

// NewSCSD returns a [lifecycle.Credentials] backed by the System Configuration Service
// (Cray-HPE/hms-scsd). It reads the credential "bmc/<xname>" with GET
// {gateway}/apis/scsd/v1/bmc/creds?targets=<xname>&type=NodeBMC.
//
// The client accepts both response formats: the object with "Targets" that the service sends, and
// the bare array in its API documentation. Nothing is cached, so a rotated secret takes effect
// immediately. To send fewer requests, use a [Cache].
//
// Lookup errors: NotFound (the name has another form, the BMC is not On or Ready in HSM, or it has
// no password), Unavailable (SCSD's own lookup failed), Internal (the response is for another BMC).
func NewSCSD(cfg Config) lifecycle.Credentials {
	return &scsdClient{cfg.newServiceClient("SCSD", "/apis/scsd/v1", 1<<20)}
}

// Credential returns a BMC's user name and password. Besides the errors listed at [NewSCSD], it
// returns Invalid, Unauthenticated, Denied, Canceled and Timeout.
func (s *scsdClient) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	cred, err := s.lookupCredential(ctx, name)
	return cred, lifecycle.Wrap(err, "")
}

func (s *scsdClient) lookupCredential(ctx context.Context, name string) (none lifecycle.Credential, err error) {
	xname, err := parseBMCCredentialName(name, "SCSD") // without a target, SCSD would return all BMCs
	if err != nil {
		return none, err
	}

	var response scsdTargets
	r := httpx.Request{
		Method: http.MethodGet, Path: "/bmc/creds", Query: url.Values{"targets": {xname}, "type": {"NodeBMC"}},
	}
	if _, err := s.http.Do(ctx, r, &response); err != nil {
		return none, redactResponseDetail(err, "SCSD")
	}
	return response.credentialFor(xname)
}

// scsdTargets is the service's response, in either form.
type scsdTargets []scsdTarget

type scsdTarget struct {
	Xname, Username, Password string
	StatusCode                int // the HTTP status for this target
}

// UnmarshalJSON accepts both {"Targets":[…]} and […].
func (t *scsdTargets) UnmarshalJSON(text []byte) error {
	if text = bytes.TrimSpace(text); len(text) > 0 && text[0] == '[' {
		return json.Unmarshal(text, (*[]scsdTarget)(t))
	}
	var object struct{ Targets json.RawMessage }
	if err := json.Unmarshal(text, &object); err != nil {
		return err
	}
	if object.Targets == nil {
		return &json.UnmarshalTypeError{
			Value: "object without Targets", Type: reflect.TypeFor[scsdTargets](), Field: "Targets",
		}
	}
	return json.Unmarshal(object.Targets, (*[]scsdTarget)(t)) // null means no targets
}

// credentialFor returns the credential of the BMC at xname. Its errors never quote the response,
// because a secret may be in the wrong field.
func (t scsdTargets) credentialFor(xname string) (none lifecycle.Credential, err error) {
	switch {
	case len(t) == 0:
		return none, lifecycle.NotFound.Errorf("SCSD omits %s, which happens when its HSM state is not On or Ready: "+
			"see `cray hsm state components describe %s`", xname, xname)
	case len(t) > 1 || t[0].Xname != xname:
		return none, lifecycle.Internal.Errorf("SCSD was asked for %s, but responded for another BMC or for several: "+
			"check the proxies between this program and SCSD", xname)
	}

	switch code := t[0].StatusCode; code {
	case http.StatusOK:
		return newBMCCredential("SCSD", xname, t[0].Username, t[0].Password)
	case http.StatusNotFound:
		return none, lifecycle.NotFound.Errorf("SCSD has no credentials for %s (StatusCode 404): store them in Vault",
			xname)
	default:
		return none, lifecycle.Unavailable.Errorf(
			"SCSD could not look up the credentials of %s (StatusCode %d): check its log and Vault", xname, code)
	}
}
