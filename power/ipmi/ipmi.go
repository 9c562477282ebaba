package ipmi

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"time"

	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

const (
	defaultPort    = 623
	defaultTimeout = 10 * time.Second
	maxTimeout     = 25 * time.Second // go-ipmi sends requests of its own in sessions older than 30 seconds
	closeTimeout   = 500 * time.Millisecond
	maxUsername    = 16 // bytes (IPMI v2.0 §22.28)
	maxPassword    = 20 // bytes (IPMI v2.0 §22.30)
)

// Privilege is the privilege level that a session requests (IPMI v2.0, table 6-1).
type Privilege string

// The privilege levels. Chassis commands require at least Operator.
const (
	User          Privilege = "user"
	Operator      Privilege = "operator"
	Administrator Privilege = "administrator"
)

// Config configures [New]. Credentials is required, the rest is optional.
type Config struct {
	// Credentials looks up "bmc/<name>", where name is power.BMC.Name, or Host if Name is empty. A
	// credential is cached while the BMC accepts it. When the BMC refuses it, the credential is
	// looked up again, after invalidating it if Credentials is a [lifecycle.Invalidator].
	Credentials lifecycle.Credentials

	CipherSuites []int         // 17 or 3, in order of preference (IPMI v2.0, table 22-20); default: 17, 3
	Privilege    Privilege     // default: Administrator
	Port         int           // UDP port for hosts without one; default: 623
	Timeout      time.Duration // per operation, from session setup to response; at most 25 s; default: 10 s
}

// controller is the Controller of [New].
type controller struct {
	cfg       Config
	configErr error // returned by every operation
	dial      dialFunc

	peers bmcpeer.PeerTable[peerState]
}

// dialFunc opens a socket. Tests use an in-memory connection instead.
type dialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

var _ power.Controller = (*controller)(nil)

type peer = bmcpeer.Peer[peerState]

// peerState is the remembered state of one BMC.
type peerState struct {
	suite         int // the cipher suite that worked last, or 0
	rakp4Failures int // number of operations in a row whose session was refused in RAKP message 4
}

// New returns a Controller for IPMI, and does no I/O. Operations on the same BMC are serialized.
// With an invalid Config, every operation returns Invalid.
//
// Errors: Unauthenticated for a wrong user or password; Denied for too low a privilege level;
// Invalid for a command or cipher suite that the BMC does not support; Precondition when the
// machine's state forbids a command; Unavailable when the BMC is unreachable or busy; Unknown for a
// command that was sent and got no response; Canceled and Timeout.
func New(cfg Config) power.Controller {
	if len(cfg.CipherSuites) == 0 {
		cfg.CipherSuites = []int{17, 3}
	}
	cfg.Privilege = cmp.Or(cfg.Privilege, Administrator)
	cfg.Port = cmp.Or(cfg.Port, defaultPort)
	cfg.Timeout = cmp.Or(cfg.Timeout, defaultTimeout)

	return &controller{cfg: cfg, configErr: cfg.validate(), dial: new(net.Dialer).DialContext}
}

func (cfg Config) validate() error {
	if cfg.Credentials == nil {
		return lifecycle.Invalid.Errorf("Config.Credentials is nil: specify the source of the BMCs' passwords")
	}

	for _, id := range cfg.CipherSuites {
		if id != 17 && id != 3 {
			return lifecycle.Invalid.Errorf(
				"cipher suite %d is not supported: without good authentication, "+
					"integrity and encryption anyone can control the BMC; use 17 or 3",
				id,
			)
		}
	}

	if _, ok := privileges[cfg.Privilege]; !ok {
		return lifecycle.Invalid.Errorf("unknown privilege level %q: must be user, operator or administrator",
			string(cfg.Privilege))
	}
	if cfg.Timeout < 0 || cfg.Timeout > maxTimeout {
		return lifecycle.Invalid.Errorf("the timeout of an operation must be positive and at most %v, not %v",
			maxTimeout, cfg.Timeout)
	}
	if cfg.Port < 1 || cfg.Port > 65535 {
		return lifecycle.Invalid.Errorf("%d is not a UDP port", cfg.Port)
	}
	return nil
}

var privileges = map[Privilege]types.PrivilegeLevel{
	User:          types.PrivilegeLevelUser,
	Operator:      types.PrivilegeLevelOperator,
	Administrator: types.PrivilegeLevelAdministrator,
}

func checkCredentialLength(name string, c lifecycle.Credential) error {
	switch {
	case len(c.Username) > maxUsername:
		return fmt.Errorf("the user name of %s has more than %d bytes", name, maxUsername)
	case len(c.Password.Reveal()) > maxPassword:
		return fmt.Errorf("the password of %s has more than %d bytes, the limit of IPMI", name, maxPassword)
	}
	return nil
}
