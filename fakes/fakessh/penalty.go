package fakessh

import (
	"net"
	"sync"
	"time"
)

// The defaults of PerSourcePenalties, since OpenSSH 9.8 (sshd_config(5): authfail and min).
const (
	failedLoginPenalty = 5 * time.Second
	minPenalty         = 15 * time.Second
)

// source is a client's address, as one run of a machine's sshd knows it.
type source struct {
	boot <-chan struct{}
	host string
}

func newSource(boot machineBoot, remote string) source {
	host, _, _ := net.SplitHostPort(remote) // the address of a TCP connection has a port
	return source{boot.down, host}
}

type penalty struct {
	ends     time.Time
	isActive bool // the penalty has exceeded minPenalty
}

// penalties bans the addresses from which logins keep failing.
type penalties struct {
	mu       sync.Mutex
	bySource map[source]penalty
}

func (ps *penalties) addFailedLogin(from source) {
	ps.mu.Lock()
	defer ps.mu.Unlock()

	now := time.Now()
	p := ps.bySource[from]
	if p.ends.Before(now) {
		p = penalty{ends: now}
	}
	p.ends = p.ends.Add(failedLoginPenalty)
	p.isActive = p.isActive || p.ends.Sub(now) > minPenalty

	if ps.bySource == nil {
		ps.bySource = map[source]penalty{}
	}
	ps.bySource[from] = p
}

func (ps *penalties) isBanned(from source) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.bySource[from]
	return p.isActive && time.Now().Before(p.ends)
}
