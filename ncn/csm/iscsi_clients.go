package csm

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// clientRequest is a request that a master relays to the clients.
type clientRequest string

const (
	queryStatus clientRequest = "status" // is a login pending, and would a logout be refused?
	logOut      clientRequest = "logout"
	logIn       clientRequest = "login"
)

// The states that a client prints.
const (
	clientPending = "state=pending"
	clientDone    = "state=done"
)

// logoutRefused is printed after the reason in a client's response to queryStatus.
const logoutRefused = "logout=refused"

// clientReply is the output of one client. The state is empty if the client has not responded.
type clientReply struct {
	state, lastLine string
	refusesLogout   bool
}

func (r clientReply) describe(name string) string {
	if r.lastLine == "" {
		return printable.SanitizeLine(name, 100)
	}
	return printable.SanitizeLine(name, 100) + " (" + printable.SanitizeLine(r.lastLine, 150) + ")"
}

// sendToClients returns a reply for each client. If a master fails or cannot reach any client, the
// next master is tried.
func sendToClients(
	ctx context.Context, worker machine, clients []string, request clientRequest,
) (map[string]clientReply, error) {
	replies := map[string]clientReply{}
	var hosts []string
	for _, name := range clients {
		replies[name] = clientReply{}
		if lifecycle.CheckName(name) == nil { // the name is untrusted: an initiator chooses its own
			hosts = append(hosts, name)
		}
	}

	masters, err := worker.listRole(ctx, lifecycle.Master)
	hasWorked := false
	for _, master := range masters {
		if err = master.relay(ctx, worker.Name, hosts, request, replies); err != nil {
			continue
		}
		hasWorked = true
		if slices.ContainsFunc(hosts, func(name string) bool { return replies[name].state != "" }) {
			break
		}
	}

	if hasWorked {
		return replies, ctx.Err()
	}
	return replies, err
}

// relay sends a request from a master to the clients and updates their replies.
func (m machine) relay(
	ctx context.Context, worker string, clients []string, request clientRequest, replies map[string]clientReply,
) error {
	// A batch takes two rounds of pdsh, which fit within the timeouts even if every client hangs.
	const batchSize = 512
	for batch := range slices.Chunk(clients, batchSize) {
		output, err := m.relayToBatch(ctx, worker, strings.Join(batch, ","), request)
		if err != nil {
			return err
		}

		for line := range strings.Lines(output) {
			name, text, _ := strings.Cut(strings.TrimSpace(line), ": ")
			reply, isClient := replies[name]
			switch text {
			case clientPending, clientDone:
				reply.state = text
			case logoutRefused:
				reply.refusesLogout = true
			default:
				reply.lastLine = text
			}
			if isClient {
				replies[name] = reply
			}
		}
	}
	return nil
}

func (m machine) relayToBatch(ctx context.Context, worker, clients string, request clientRequest) (string, error) {
	if request == queryStatus {
		return m.query(ctx, scripts.Command("csm.iscsi-status", worker, clients))
	}

	const timeout = 7 * time.Minute
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := m.run(limited, scripts.Command("csm.iscsi-change", worker, clients, string(request)))
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = lifecycle.Unavailable.Errorf("%s did not respond within %v", m.Name, timeout)
	}
	return string(out.Stdout), err
}
