package redfish

import (
	"github.com/ncnkit/lifecycle/internal/bmcpeer"
	"github.com/ncnkit/lifecycle/power"
)

// Decode reads the boot override of a ComputerSystem; ok is false where the document is refused, or has none.
func Decode(body []byte) (b power.Boot, state power.State, ok bool) {
	o, err := parse(body)
	if err != nil {
		return b, "", false
	}
	b, ok = decode(o.object("Boot"))
	return b, stateOf(o), ok
}

// Local checks a link.
func Local(link, addr string) (string, error) { return local(link, addr) }

// Words gives what is said of the body of an error, with that password.
func Words(body []byte) string {
	t := &talk{peer: &peer{}, cred: &bmcpeer.Login{}}
	return t.says(answer{body: body})
}
