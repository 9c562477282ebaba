package ipmi

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/bmcpeer"
)

// CipherSuiteReport is the result of [ProbeCipherSuites].
type CipherSuiteReport struct {
	Offered []int // cipher suites that the BMC lists, ascending; nil if the BMC does not answer that query
	// AcceptsCipherZero reports that the BMC grants sessions without authentication, integrity and
	// encryption (cipher suite 0), so that a user name is enough to log in. Disable cipher suite 0
	// in the BMC's own tool.
	AcceptsCipherZero bool
}

// String returns the result as one line.
func (s CipherSuiteReport) String() string {
	offered := "lists no cipher suites"
	if s.Offered != nil {
		offered = fmt.Sprintf("lists the cipher suites %v", s.Offered)
	}
	if s.AcceptsCipherZero {
		return offered + ", and accepts cipher suite 0: anybody who knows a user name can log in, disable it"
	}
	return offered + ", and refuses cipher suite 0"
}

// Constants of the two probe requests.
const (
	presentChannel     = 0x0e
	cmdGetCipherSuites = 0x54 // Get Channel Cipher Suites, of netFn App
	suitesPerAnswer    = 16   // bytes
	maxSuiteAnswers    = 64
	startOfRecord      = 0xc0 // 0xc1 starts an OEM record
	openAnswerLen      = 36
	probeConsoleID     = 0x70726f62
	algorithmsOffset   = 12 // in an Open Session Response; three algorithms of 8 bytes each
)

// ProbeCipherSuites asks a BMC, "host" or "host:port", which cipher suites it lists (Get Channel
// Cipher Suites, IPMI v2.0 §22.15) and whether it grants a session with cipher suite 0 (RMCP+ Open
// Session Request, §13.17). ProbeCipherSuites sends no user name and no password, and does not log
// in. A session that the BMC grants occupies a slot until it times out, after 60 seconds at most.
//
// A BMC that answers the first query and ignores the second twice has refused it.
//
// Kinds: Invalid for a malformed address, Unavailable when the BMC answers neither query, Canceled.
func ProbeCipherSuites(ctx context.Context, addr string) (CipherSuiteReport, error) {
	return probeCipherSuites(ctx, new(net.Dialer).DialContext, addr)
}

func probeCipherSuites(ctx context.Context, dial dialFunc, addr string) (CipherSuiteReport, error) {
	target, err := bmcpeer.JoinHostPort(addr, defaultPort)
	if err != nil {
		return CipherSuiteReport{}, lifecycle.Wrap(lifecycle.Invalid.Errorf("%w", err), addr)
	}
	conn, err := dial(ctx, "udp", target)
	if err != nil {
		return CipherSuiteReport{}, lifecycle.Wrap(lifecycle.Unavailable.Errorf("reach the BMC: %w", err), addr)
	}
	defer func() { _ = conn.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()

	found := CipherSuiteReport{Offered: queryCipherSuites(ctx, conn)}
	if found.AcceptsCipherZero, err = acceptsCipherZero(ctx, conn); err != nil &&
		(found.Offered == nil || ctx.Err() != nil) {
		if end := ctx.Err(); errors.Is(end, context.Canceled) {
			return CipherSuiteReport{}, lifecycle.Wrap(
				lifecycle.Canceled.Errorf("stopped while waiting for an answer: %w", end),
				addr,
			)
		}
		return CipherSuiteReport{}, lifecycle.Wrap(
			lifecycle.Unavailable.Errorf(
				"no answer: check the address, its network, and whether IPMI over LAN is enabled: %w",
				err,
			),
			addr,
		)
	}
	return found, nil
}

// acceptsCipherZero requests a session without any algorithm, and reports whether the BMC grants
// it.
func acceptsCipherZero(ctx context.Context, conn net.Conn) (bool, error) {
	data := make([]byte, 32)
	binary.LittleEndian.PutUint32(data[4:], probeConsoleID)
	for i := range 3 { // authentication, integrity, confidentiality: type, length 8, algorithm 0
		data[8+8*i], data[8+8*i+3] = byte(i), 8
	}
	p := append([]byte{
		0x06, 0, 0xff, 0x07, authRMCPPlus, typeOpen, 0, 0, 0, 0, 0, 0, 0, 0, byte(len(data)), 0,
	}, data...)
	answer, err := sendWithRetry(ctx, conn, p, parseOpenSessionResponse)
	if err != nil || answer[1] != 0 {
		return false, err
	}
	for i := range 3 { // the BMC may have granted the session with other algorithms
		if answer[algorithmsOffset+8*i+4]&0x3f != 0 {
			return false, nil
		}
	}
	return true, nil
}

// parseOpenSessionResponse returns the data of an answer to Open Session Request, nil for another
// packet. A refusal may be short.
func parseOpenSessionResponse(p []byte) []byte {
	if len(p) < offData+2 || p[offAuthType] != authRMCPPlus || p[offType]&maskType != typeOpen+1 {
		return nil
	}
	data := p[offData:]
	if data[0] != 0 || data[1] == 0 &&
		(len(data) < openAnswerLen || binary.LittleEndian.Uint32(data[4:]) != probeConsoleID) {
		return nil
	}
	return data
}

// queryCipherSuites queries the list of cipher suites. No answer means no list.
func queryCipherSuites(ctx context.Context, conn net.Conn) []int {
	var records []byte
	for i := range maxSuiteAnswers {
		part, err := sendWithRetry(ctx, conn, buildCipherSuitesRequest(byte(i)), func(p []byte) []byte {
			return parseCipherSuitesResponse(p, byte(i))
		})
		if err != nil || part[0] != 0 || len(part) < 2 {
			break
		}
		records = append(records, part[2:]...)
		if len(part)-2 < suitesPerAnswer {
			break
		}
	}
	return parseCipherSuiteRecords(records)
}

// buildCipherSuitesRequest returns the query for the list, a message outside of a session in the
// format of IPMI v1.5, which every BMC accepts.
func buildCipherSuitesRequest(index byte) []byte {
	msg := []byte{0x20, 0x06 << 2, 0, 0x81, index << 2, cmdGetCipherSuites, presentChannel, 0, 0x80 | index}
	msg[2] = -(msg[0] + msg[1])
	var sum byte
	for _, b := range msg[3:] {
		sum -= b
	}
	msg = append(msg, sum)
	return append([]byte{0x06, 0, 0xff, 0x07, 0, 0, 0, 0, 0, 0, 0, 0, 0, byte(len(msg))}, msg...)
}

// parseCipherSuitesResponse returns completion code, channel and records of an answer, nil for
// another packet.
func parseCipherSuitesResponse(p []byte, index byte) []byte {
	const head, overhead = 14, 6 // bytes before the message, and bytes of the message before the completion code
	if len(p) < head+overhead+2 || p[offAuthType] != 0 {
		return nil
	}
	msg := p[head:]
	if size := int(p[head-1]); size < overhead+2 || size > len(msg) {
		return nil
	}
	msg = msg[:p[head-1]]
	if msg[1]>>2 != 0x07 || msg[4]>>2 != index || msg[5] != cmdGetCipherSuites {
		return nil
	}
	return msg[overhead : len(msg)-1]
}

// parseCipherSuiteRecords reads cipher suite records (IPMI v2.0, table 22-18).
func parseCipherSuiteRecords(records []byte) []int {
	var ids []int
	for i := 0; i+1 < len(records); i++ {
		switch records[i] {
		case startOfRecord:
			ids = append(ids, int(records[i+1]))
			i++
		case startOfRecord | 1:
			i += 4 // ID and three bytes of the manufacturer's number
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// sendWithRetry sends a query, and repeats it until a matching answer comes.
func sendWithRetry(ctx context.Context, conn net.Conn, question []byte, mine func([]byte) []byte) ([]byte, error) {
	buf := make([]byte, 2048)
	last := errNoResponse
	for _, d := range retryTimeouts[:2] {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		end := time.Now().Add(d)
		if deadline, ok := ctx.Deadline(); ok && deadline.Before(end) {
			end = deadline
		}
		if err := conn.SetDeadline(end); err != nil {
			return nil, err
		}
		if _, err := conn.Write(question); err != nil {
			return nil, err
		}
		for {
			n, err := conn.Read(buf)
			if err != nil {
				last = fmt.Errorf("%w: %w", errNoResponse, err)
				break
			}
			if a := mine(buf[:n]); a != nil {
				return append([]byte(nil), a...), nil
			}
			if err := ctx.Err(); err != nil {
				return nil, err
			}
		}
	}
	return nil, last
}
