package fakebmc

import (
	"encoding/binary"
	"net"
	"sync"

	"github.com/bougou/go-ipmi/pkg/transport"
	"github.com/bougou/go-ipmi/pkg/types"
)

// Offsets in an RMCP+ packet (IPMI v2.0 §13.6): 4 bytes RMCP, 12 bytes session header, payload.
const (
	offAuthType  = 4
	offPayload   = 5
	offSession   = 6
	offData      = 16
	rmcpPlus     = 0x06
	payloadType  = 0x3f // mask; the two bits above it say encrypted and authenticated
	openRequest  = 0x10
	openLen      = 32 // length of the data of an Open Session Request
	rakpStatus   = 1  // offset in the data of RAKP messages
	rakpMessage3 = 0x14
	rakpMessage4 = 0x15
)

// packetConn is the server's UDP socket. It reports new sessions, and drops the responses that
// dropNextResponse selects.
type packetConn struct {
	transport.PacketConn
	server *Server

	mu      sync.Mutex
	opening map[string]uint32 // client address -> BMC session whose RAKP message 3 came last
	lose    map[string]bool   // client addresses whose next response within a session is lost
}

func newPacketConn(s *Server, conn transport.PacketConn) *packetConn {
	return &packetConn{PacketConn: conn, server: s, opening: make(map[string]uint32), lose: make(map[string]bool)}
}

func hasPayloadType(p []byte, t byte) bool {
	return len(p) >= offData+8 && p[offAuthType] == rmcpPlus && p[offPayload]&payloadType == t
}

// ReadFrom reads a packet, and records the session that a client is opening.
func (c *packetConn) ReadFrom(buf []byte) (int, net.Addr, error) {
	n, addr, err := c.PacketConn.ReadFrom(buf)
	for err == nil && c.server.cfg.SuiteZero && requestsCipherSuiteZero(buf[:n]) {
		if _, err = c.PacketConn.WriteTo(cipherSuiteZeroResponse(buf[:n]), addr); err == nil {
			n, addr, err = c.PacketConn.ReadFrom(buf)
		}
	}

	if err == nil && hasPayloadType(buf[:n], rakpMessage3) {
		c.mu.Lock()
		c.opening[addr.String()] = binary.LittleEndian.Uint32(buf[offData+4:])
		c.mu.Unlock()
	}
	return n, addr, err
}

// WriteTo sends a response, unless the response is to be lost, and reports new sessions.
func (c *packetConn) WriteTo(p []byte, addr net.Addr) (int, error) {
	if hasPayloadType(p, rakpMessage4) && p[offData+rakpStatus] == 0 {
		c.reportSessionOpened(addr.String())
	}

	isInSession := len(p) >= offData && p[offAuthType] == rmcpPlus && binary.LittleEndian.Uint32(p[offSession:]) != 0
	if isInSession {
		c.mu.Lock()
		lost := c.lose[addr.String()]
		delete(c.lose, addr.String())
		c.mu.Unlock()
		if lost {
			return len(p), nil
		}
	}

	return c.PacketConn.WriteTo(p, addr)
}

// dropNextResponse drops the next response to addr within its session. The server handles a
// session's requests one by one, so this is the response to the current request.
func (c *packetConn) dropNextResponse(addr net.Addr) {
	if addr == nil {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.lose[addr.String()] = true
}

func (c *packetConn) reportSessionOpened(addr string) {
	c.mu.Lock()
	id, ok := c.opening[addr]
	delete(c.opening, addr)
	c.mu.Unlock()
	if !ok {
		return
	}

	sess, err := c.server.bmc.Sessions.Get(id)
	if err != nil {
		return
	}

	sess.ProcMu.Lock()
	e := Event{BMC: c.server.cfg.BMC, Type: SessionOpened, Suite: cipherSuiteOf(sess.AuthAlg)}
	if sess.User != nil {
		e.User = sess.User.Name
	}
	sess.ProcMu.Unlock()

	c.server.cfg.OnEvent(e)
}

// requestsCipherSuiteZero reports whether a packet asks for a session without any algorithm.
func requestsCipherSuiteZero(p []byte) bool {
	if !hasPayloadType(p, openRequest) || len(p) < offData+openLen {
		return false
	}
	authentication, integrity, confidentiality := p[offData+12], p[offData+20], p[offData+28]
	return authentication == 0 && integrity == 0 && confidentiality == 0
}

// cipherSuiteZeroResponse returns the response that accepts cipher suite 0 (IPMI v2.0 §13.18).
func cipherSuiteZeroResponse(p []byte) []byte {
	request := p[offData:]
	data := []byte{request[0], 0, 4, 0}        // message tag, no error, administrator privilege
	data = append(data, request[4:8]...)       // the client's session ID
	data = append(data, 1, 0, 0, 0)            // the BMC's session ID
	data = append(data, request[8:openLen]...) // the requested algorithms

	header := []byte{0x06, 0, 0xff, 0x07, rmcpPlus, openRequest + 1, 0, 0, 0, 0, 0, 0, 0, 0, byte(len(data)), 0}
	return append(header, data...)
}

// cipherSuiteOf returns the cipher suite for an authentication algorithm, which differs for each
// supported suite.
func cipherSuiteOf(alg types.AuthAlg) int {
	if alg == types.AuthAlg_HMAC_SHA256 {
		return 17
	}
	return 3
}
