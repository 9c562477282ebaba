package redfish

import (
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

// DecodeSystem reads the boot override of a ComputerSystem; ok is false where the document is
// refused, or has none.
func DecodeSystem(body []byte) (b power.Boot, state power.State, ok bool) {
	o, err := parseStrictJSONObject(body)
	if err != nil {
		return b, "", false
	}
	b, ok = decodeBootOverride(o.getObject("Boot"))
	return b, powerStateOf(o), ok
}

// ResolveLocalLink checks a link.
func ResolveLocalLink(link, addr string) (string, error) { return resolveLocalLink(link, addr) }

// RedactedErrorText returns the text that an error would quote from this response body.
func RedactedErrorText(body []byte) string {
	s := &session{peer: &peer{}, cred: &bmcpeer.CachedCredential{}}
	return s.redactedErrorText(response{body: body})
}
