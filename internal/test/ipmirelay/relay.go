// Package ipmirelay sits between IPMI clients and a BMC in tests, and loses, delays or repeats
// datagrams.
package ipmirelay

import (
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Packet is one datagram on its way through a [Relay].
type Packet struct {
	ToBMC   bool   // from the client; otherwise a response
	Type    byte   // payload type of RMCP+ (IPMI v2.0, table 13-16): 0 for a command, 0x10 to 0x15 for session setup
	Session uint32 // session ID; 0 outside a session
	// Seq is the sequence number within the session and direction, from 1. A client's first packet
	// is Set Session Privilege Level.
	Seq    uint32
	Client int    // identifies the client's socket, from 1
	Data   []byte // the datagram; do not modify it
}

// Verdict is the decision about a packet. The zero Verdict lets the packet pass.
type Verdict struct {
	Drop       bool
	Delay      time.Duration
	Duplicates int // number of additional deliveries
}

// Relay forwards UDP datagrams between clients and one BMC. The rule can drop, delay or repeat
// datagrams. A Relay is safe for concurrent use.
type Relay struct {
	front *net.UDPConn
	back  *net.UDPAddr
	rule  func(Packet) Verdict

	mu      sync.Mutex
	closed  bool
	clients map[string]*relayClient
	done    chan struct{}
	work    sync.WaitGroup
}

type relayClient struct {
	number int
	addr   *net.UDPAddr
	conn   *net.UDPConn // to the BMC
}

// New starts a relay in front of the BMC at target, "host:port". The rule is called for every
// datagram, from several goroutines; nil lets everything pass. Errors are of kind Unavailable.
func New(target string, rule func(Packet) Verdict) (*Relay, error) {
	back, err := net.ResolveUDPAddr("udp", target)
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("give the BMC's address as host:port: %w", err), target)
	}
	front, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("listen on loopback: %w", err), target)
	}

	if rule == nil {
		rule = func(Packet) Verdict { return Verdict{} }
	}
	r := &Relay{front: front, back: back, rule: rule, clients: make(map[string]*relayClient), done: make(chan struct{})}
	r.work.Go(r.forwardToBMC)
	return r, nil
}

// Addr returns the address for clients, "host:port".
func (r *Relay) Addr() string { return r.front.LocalAddr().String() }

// Close stops the relay; delayed packets are lost. A second Close does nothing.
func (r *Relay) Close() error {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return nil
	}

	r.closed = true
	close(r.done)
	errs := []error{r.front.Close()}
	for _, c := range r.clients {
		errs = append(errs, c.conn.Close())
	}
	r.mu.Unlock()

	r.work.Wait()
	return lifecycle.Wrap(errors.Join(errs...), r.back.String())
}

func (r *Relay) forwardToBMC() {
	buf := make([]byte, 4096)
	for {
		n, addr, err := r.front.ReadFromUDP(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}

		if c := r.getOrCreateClient(addr); c != nil {
			packet := parsePacket(buf[:n], c.number)
			packet.ToBMC = true
			r.applyRuleAndDeliver(packet, func(data []byte) { _, _ = c.conn.Write(data) })
		}
	}
}

// getOrCreateClient returns the client at addr, which has a separate socket to the BMC, or nil if
// the relay is closed.
func (r *Relay) getOrCreateClient(addr *net.UDPAddr) *relayClient {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c, ok := r.clients[addr.String()]; ok || r.closed {
		return c
	}

	conn, err := net.DialUDP("udp", nil, r.back)
	if err != nil {
		return nil
	}

	c := &relayClient{number: len(r.clients) + 1, addr: addr, conn: conn}
	r.clients[addr.String()] = c
	r.work.Go(func() { r.forwardToClient(c) })
	return c
}

func (r *Relay) forwardToClient(c *relayClient) {
	buf := make([]byte, 4096)
	for {
		n, err := c.conn.Read(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // for example because the BMC's port is closed
		}

		packet := parsePacket(buf[:n], c.number)
		r.applyRuleAndDeliver(packet, func(data []byte) { _, _ = r.front.WriteToUDP(data, c.addr) })
	}
}

func (r *Relay) applyRuleAndDeliver(p Packet, send func([]byte)) {
	verdict := r.rule(p)
	if verdict.Drop {
		return
	}

	deliver := func() {
		for range 1 + verdict.Duplicates {
			send(p.Data)
		}
	}
	if verdict.Delay <= 0 {
		deliver()
		return
	}

	r.work.Go(func() {
		timer := time.NewTimer(verdict.Delay)
		defer timer.Stop()
		select {
		case <-timer.C:
			deliver()
		case <-r.done:
		}
	})
}

// Offsets in an RMCP+ packet (IPMI v2.0 §13.6): 4 bytes RMCP, 12 bytes session header, payload.
const (
	offAuthType = 4
	offPayload  = 5
	offSession  = 6
	offSequence = 10
	offData     = 16
	rmcpPlus    = 0x06
	payloadType = 0x3f // mask; the two bits above it say encrypted and authenticated
)

func parsePacket(data []byte, client int) Packet {
	p := Packet{Client: client, Data: append([]byte(nil), data...)}
	if len(data) >= offData && data[offAuthType] == rmcpPlus {
		p.Type = data[offPayload] & payloadType
		p.Session = binary.LittleEndian.Uint32(data[offSession:])
		p.Seq = binary.LittleEndian.Uint32(data[offSequence:])
	}
	return p
}
