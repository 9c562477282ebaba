package ipmi

import (
	"errors"
	"io"
	"net"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

// NewWithDial is New with another dialer.
func NewWithDial(cfg Config, dial dialFunc) power.Controller {
	c := New(cfg)
	c.(*controller).dial = dial
	return c
}

// DecodeBootFlags reads boot flags.
func DecodeBootFlags(flags []byte, invalid bool) power.Boot { return decodeBootFlags(flags, invalid) }

// EncodeBootFlags makes boot flags.
func EncodeBootFlags(b power.Boot) ([]byte, error) { return encodeBootFlags(b) }

// JoinAddress joins host and port.
func JoinAddress(host string, port int) (string, error) { return bmcpeer.JoinHostPort(host, port) }

// AcceptsLastPacket feeds packets to a session before, during and after its setup, and reports
// whether the last was accepted.
func AcceptsLastPacket(sent, received [][]byte) (accepted bool, err error) {
	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()
	go func() { _, _ = io.Copy(io.Discard, far) }()

	const cipherSuite = 17
	credential := lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret("initial0")}
	s, err := newSession(near, credential, cipherSuite, privileges[Administrator])
	if err != nil {
		return false, err
	}

	for i, p := range received {
		if i < len(sent) {
			if _, err := s.conn.Write(sent[i]); err != nil && !errors.Is(err, errOtherAlgorithms) {
				return false, err
			}
		}
		accepted = s.conn.validateIncomingPacket(p)
	}
	return accepted, nil
}
