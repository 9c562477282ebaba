package csm

import (
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// parseBMCCredentialName extracts the xname from a credential name such as "bmc/x3000c0s7b0". It
// returns NotFound for any other name, so that a [Chain] tries its next source.
func parseBMCCredentialName(name, service string) (string, error) {
	xname, ok := strings.CutPrefix(name, "bmc/")
	switch {
	case !ok:
		return "", lifecycle.NotFound.Errorf("%s has credentials only for BMCs (bmc/x3000c0s7b0), not for %.64q",
			service, name)
	case !bmcXNamePattern.MatchString(xname):
		return "", lifecycle.NotFound.Errorf("%.64q is not the xname of a BMC, which %s requires: set power.BMC.Name "+
			"to one such as x3000c0s7b0", xname, service)
	}
	return xname, nil
}

// newBMCCredential returns the user name and password that a service has for a BMC, or NotFound if
// either is empty.
func newBMCCredential(service, xname, user, password string) (lifecycle.Credential, error) {
	const empty = "<empty>" // SCSD's placeholder for "" (hms-scsd, cmd/scsd/creds.go)
	if user == "" || password == "" || user == empty || password == empty {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf(
			"%s has no user name or no password for %s: store them there", service, xname)
	}
	return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, nil
}

// redactResponseDetail returns err without the service's response body. The body may contain a
// secret that this program does not know, and therefore cannot redact.
func redactResponseDetail(err error, service string) error {
	var status *httpx.StatusError
	if !errors.As(err, &status) || status.Detail == "" {
		return err
	}
	bare := *status
	bare.Detail = ""
	return lifecycle.KindOf(err).Errorf(
		"%w; the response text is omitted because it may contain a secret: see the log of %s", &bare, service)
}
