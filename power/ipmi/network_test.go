package ipmi_test

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
)

// network connects clients in testing/synctest to fake BMCs. Start the BMCs outside of synctest:
// the fake clock does not advance while one of its goroutines reads from a socket. For the same
// reason, a BMC responds in no time, however slow the test's machine is.
//
// A BMC must respond to every request. Use rule to lose or delay a datagram.
type network struct {
	t     *testing.T
	bmcs  map[string]*fakebmc.Server               // by "host:port"; other addresses are silent
	rule  func(ipmirelay.Packet) ipmirelay.Verdict // optional; may change Data; cannot delay a request
	forge func(ipmirelay.Packet) [][]byte          // optional; returns forged responses to a request

	clients atomic.Int32
}

// dial returns an in-memory connection to the BMC at addr.
func (n *network) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-ctx.Done() // a read with the same deadline can end before ctx does
		return nil, ctx.Err()
	}

	near, far := net.Pipe()
	srv, ok := n.bmcs[addr]
	if !ok {
		go func() { _, _ = io.Copy(io.Discard, far) }()
		return near, nil
	}

	socket, err := net.Dial("udp", srv.Addr())
	if err != nil {
		return nil, err
	}
	go n.forward(far, socket, int(n.clients.Add(1)))
	return near, nil
}

// forward passes the requests of one client to the BMC, and the responses back.
func (n *network) forward(client, bmc net.Conn, number int) {
	defer bmc.Close()

	responses := make(chan []byte, 1024) // like a socket's buffer
	done := make(chan struct{})
	defer close(done)
	go func() {
		for {
			select {
			case response := <-responses:
				_, _ = client.Write(response)
			case <-done:
				return
			}
		}
	}()

	buf := make([]byte, 4096)
	for {
		size, err := client.Read(buf)
		if err != nil {
			return
		}

		request := parsePacket(buf[:size], number)
		request.ToBMC = true
		if n.forge != nil {
			for _, forged := range n.forge(request) {
				responses <- forged
			}
		}

		copies, _ := n.applyRule(request)
		for range copies {
			response, err := exchange(bmc, request.Data)
			if err != nil {
				n.t.Error(err)
				return
			}
			n.deliver(parsePacket(response, number), responses)
		}
	}
}

// deliver sends a response as often and as late as the rule says.
func (n *network) deliver(response ipmirelay.Packet, to chan<- []byte) {
	copies, delay := n.applyRule(response)
	for range copies {
		if delay > 0 {
			time.AfterFunc(delay, func() { to <- response.Data })
		} else {
			to <- response.Data
		}
	}
}

func (n *network) applyRule(p ipmirelay.Packet) (copies int, delay time.Duration) {
	if n.rule == nil {
		return 1, 0
	}
	v := n.rule(p)
	if v.Drop {
		return 0, 0
	}
	return 1 + v.Duplicates, v.Delay
}

// exchange sends one request on a socket, and waits for the response.
func exchange(bmc net.Conn, request []byte) ([]byte, error) {
	if _, err := bmc.Write(request); err != nil {
		return nil, err
	}
	if err := bmc.SetReadDeadline(time.Now().Add(time.Minute)); err != nil { // a socket counts real time
		return nil, err
	}

	response := make([]byte, 1024)
	size, err := bmc.Read(response)
	return response[:size], err
}

// parsePacket reads the RMCP+ header of a datagram (IPMI v2.0 §13.6).
func parsePacket(data []byte, client int) ipmirelay.Packet {
	p := ipmirelay.Packet{Client: client, Data: slices.Clone(data)}
	if len(data) >= 16 && data[4] == 0x06 {
		p.Type = data[5] & 0x3f
		p.Session = binary.LittleEndian.Uint32(data[6:])
		p.Seq = binary.LittleEndian.Uint32(data[10:])
	}
	return p
}
