package ipmi

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/bougou/go-ipmi/pkg/crypto"
	"github.com/bougou/go-ipmi/pkg/types"
)

// Offsets in an RMCP+ packet (IPMI v2.0 §13.6): 4 bytes RMCP, 12 bytes session header, payload.
const (
	offAuthType = 4
	offType     = 5
	offSession  = 6
	offSeq      = 10
	offData     = 16

	authRMCPPlus     = 0x06
	maskType         = 0x3f
	flagEncrypted    = 0x80
	flagAuthentic    = 0x40
	typeCommand      = 0x00
	typeOpen         = 0x10
	typeOpenResponse = 0x11
	typeRAKP1        = 0x12
	typeRAKP2        = 0x13
	typeRAKP3        = 0x14
	typeRAKP4        = 0x15
	integrityBytes   = 4 // offset of the first byte that the integrity code covers
)

// Offsets of the three algorithms, of 8 bytes each, in the data of Open Session (§13.17, §13.18).
const (
	algorithmsInRequest  = 8
	algorithmsInResponse = 12
)

var (
	errRevoked         = errors.New("the command was revoked before it was sent")
	errOtherAlgorithms = errors.New("the session was granted with other algorithms")
)

// sessionConn is the socket of one session. It works around three gaps in go-ipmi, which does not
// check the integrity of received packets, does not report whether a packet was sent, and panics on
// some malformed packets in a goroutine that recover cannot reach. sessionConn passes on only
// packets that belong to the session and can be parsed, and records what was sent.
type sessionConn struct {
	net.Conn
	auth      types.AuthAlg
	integrity types.IntegrityAlg
	password  string
	parse     func(p []byte) // go-ipmi's own parser; may panic

	mu               sync.Mutex
	dialed           bool
	expectedType     byte // payload type of the response that session setup waits for
	setup            bool // session setup has begun, so IPMI v1.5 packets are no longer accepted
	consoleSessionID uint32
	algorithms       [3]byte // requested in Open Session
	isOpenRefused    bool    // Open Session was refused, or granted with other algorithms
	rand             []byte  // our random number; after RAKP message 2, the session integrity key
	role             byte
	username         string
	k1               []byte // integrity key, nil until the session is up
	status           byte   // status with which session setup failed, or 0
	passwordProved   bool   // in RAKP message 2, the BMC has proved that it knows the password
	seq              uint32 // sequence number of the last packet sent within the session
	revoked          uint32 // seq of a packet that must not be sent any more
	idle             bool   // no response is expected
}

// Dial returns the socket to go-ipmi, once. After Close, a client would otherwise open a new socket
// for each packet.
func (c *sessionConn) Dial(string, string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dialed {
		return nil, net.ErrClosed
	}
	c.dialed = true
	return c, nil
}

// Write sends one packet and remembers it.
func (c *sessionConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(p) < offData || p[offAuthType] != authRMCPPlus {
		return c.Conn.Write(p)
	}

	data := p[offData:]
	switch payloadType := p[offType] & maskType; {
	case binary.LittleEndian.Uint32(p[offSession:]) != 0:
		seq := binary.LittleEndian.Uint32(p[offSeq:])
		if seq == c.revoked {
			return 0, errRevoked
		}
		c.seq = seq
		c.idle = false
	case payloadType == typeOpen && len(data) >= 8:
		c.setup = true
		c.expectedType = typeOpenResponse
		c.consoleSessionID = binary.LittleEndian.Uint32(data[4:])
		c.algorithms = parseAlgorithms(data, algorithmsInRequest)
	case c.isOpenRefused: // go-ipmi would continue with any algorithms, even with none
		return 0, errOtherAlgorithms
	case payloadType == typeRAKP1 && len(data) >= 28:
		c.expectedType = typeRAKP2
		c.rand = bytes.Clone(data[8:24])
		c.role = data[24]
		c.username = string(data[28:])
	case payloadType == typeRAKP3: // go-ipmi sends message 3 only after it has verified message 2
		c.expectedType = typeRAKP4
		c.passwordProved = true
	}
	return c.Conn.Write(p)
}

// Read returns the next valid packet.
func (c *sessionConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil {
			return n, err
		}
		if c.validateIncomingPacket(p[:n]) {
			return n, nil
		}
	}
}

// validateIncomingPacket reports whether a packet is valid, and stores the values that the session
// needs.
func (c *sessionConn) validateIncomingPacket(p []byte) bool {
	if !parsesWithoutPanic(c.parse, p) {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case len(p) <= offAuthType:
		return false
	case p[offAuthType] != authRMCPPlus:
		return !c.setup // only the capabilities are asked for in IPMI v1.5 format
	case len(p) < offData+2:
		return false
	}

	payloadType := p[offType] & maskType
	switch {
	case payloadType == typeCommand:
		return c.isAuthenticPacket(p)
	case payloadType != c.expectedType:
		return false // a late response to an earlier request
	case p[offType]&flagEncrypted != 0:
		return false // the response to a repeated RAKP message 3, whose status cannot be read
	}

	c.trackRAKPHandshake(payloadType, p[offData:])
	return true
}

// trackRAKPHandshake follows session setup. It reads the BMC's random number from RAKP message 2,
// and derives the integrity key when message 4 confirms the session.
func (c *sessionConn) trackRAKPHandshake(payloadType byte, data []byte) {
	if status := data[1]; status != 0 {
		c.status = status
		c.isOpenRefused = payloadType == typeOpenResponse
		return
	}

	c.expectedType = 0
	switch {
	case payloadType == typeOpenResponse:
		c.isOpenRefused = parseAlgorithms(data, algorithmsInResponse) != c.algorithms
	case payloadType == typeRAKP2 && len(data) >= 24:
		sik, err := crypto.DeriveSIK(c.auth, c.rand, data[8:24], c.role, c.username,
			crypto.PadPassword20([]byte(c.password)))
		if err == nil {
			c.rand = sik
		}
	case payloadType == typeRAKP4:
		if k1, err := crypto.DeriveK1(c.auth, c.rand); err == nil {
			c.k1 = k1
		}
	}
}

// parseAlgorithms returns the algorithms for authentication, integrity and confidentiality of an
// Open Session message. Missing ones are 0, "none".
func parseAlgorithms(data []byte, offset int) (algorithms [3]byte) {
	for i := range algorithms {
		if at := offset + 8*i + 4; at < len(data) {
			algorithms[i] = data[at] & 0x3f
		}
	}
	return algorithms
}

// isAuthenticPacket checks a packet within the session: session ID, encryption, and integrity code
// (IPMI v2.0 §13.28.4).
func (c *sessionConn) isAuthenticPacket(p []byte) bool {
	if c.k1 == nil || binary.LittleEndian.Uint32(p[offSession:]) != c.consoleSessionID {
		return false
	}
	if p[offType]&(flagEncrypted|flagAuthentic) != flagEncrypted|flagAuthentic {
		return false
	}

	size, ok := crypto.IntegrityAuthCodeLen(c.integrity)
	if !ok || len(p) < offData+size {
		return false
	}
	end := len(p) - size
	want, err := crypto.SessionIntegrityAuthCode(c.integrity, p[integrityBytes:end], c.k1, c.password)
	return err == nil && crypto.Equal(want, p[end:])
}

// parsesWithoutPanic runs go-ipmi's parser, and reports whether it returned without a panic.
func parsesWithoutPanic(parse func([]byte), p []byte) (ok bool) {
	defer func() { ok = recover() == nil }()
	parse(append([]byte(nil), p...))
	return true
}

// isSessionOpen reports whether the session is open.
func (c *sessionConn) isSessionOpen() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.k1 != nil
}

// wasSuiteRefused reports whether session setup has ended at Open Session. That message has the
// cipher suite, and neither user nor password.
func (c *sessionConn) wasSuiteRefused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.isOpenRefused
}

// handshakeRefusalStatus returns the status with which the BMC refused the session (IPMI v2.0,
// table 13-15), 0 for none, and whether it had proved before that it knows the password.
func (c *sessionConn) handshakeRefusalStatus() (status types.RmcpStatusCode, proved bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return types.RmcpStatusCode(c.status), c.passwordProved
}

// nextSequenceNumber returns the number of the packet that is sent next within the session.
func (c *sessionConn) nextSequenceNumber() uint32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seq + 1
}

// blockPacketIfUnsent reports whether the packet with that number has been sent, and blocks it from
// now on. After a canceled exchange, a goroutine of go-ipmi may still be about to send the packet.
func (c *sessionConn) blockPacketIfUnsent(seq uint32) (sent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.seq >= seq {
		return true
	}
	c.revoked = seq
	return false
}

// abortExchange ends the goroutines of an exchange whose context has ended. They may still be about
// to send the packet with that number, or be reading while they hold the lock that Close needs.
func (c *sessionConn) abortExchange(seq uint32) {
	c.blockPacketIfUnsent(seq)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = true
	_ = c.Conn.SetReadDeadline(time.Unix(1, 0))
}

// SetReadDeadline is ignored after an exchange was abandoned, until the next exchange sends its
// packet.
func (c *sessionConn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle {
		return nil
	}
	return c.Conn.SetReadDeadline(t)
}
