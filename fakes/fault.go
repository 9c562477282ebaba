package fakes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Match selects the calls that a fault affects. An empty Host or Name matches all calls. Build a
// Match with [Op.On] or [Op.Command]: PowerSet.On("ncn-w001").After(1).Times(2).
type Match struct {
	Op    Op
	Host  string
	Name  string // command name, for Exec
	Count int    // number of affected calls; 0 means 1
	Skip  int    // number of matching calls before the first affected one
}

// On returns a Match for the operation on one host.
func (o Op) On(host string) Match { return Match{Op: o, Host: host} }

// Command returns a Match for the named command; o must be [Exec].
func (o Op) Command(name string) Match { return Match{Op: o, Name: name} }

// On restricts the match to one host.
func (m Match) On(host string) Match { m.Host = host; return m }

// Times sets the number of affected calls.
func (m Match) Times(n int) Match { m.Count = n; return m }

// After skips the first n matching calls.
func (m Match) After(n int) Match { m.Skip = n; return m }

func (m Match) String() string {
	text := strings.TrimSpace(string(m.Op) + " " + m.Name)
	if m.Host != "" {
		text += " on " + m.Host
	}
	if m.Skip > 0 {
		text += fmt.Sprintf(" after %d such calls", m.Skip)
	}
	if m.Count > 1 {
		text += fmt.Sprintf(", %d times", m.Count)
	}
	return text
}

func (m Match) selects(call Call) bool {
	matchesHost := m.Host == "" || m.Host == call.Host
	matchesName := m.Name == "" || m.Name == call.Name
	return m.Op == call.Op && matchesHost && matchesName
}

type fault struct {
	Match
	kind      lifecycle.Kind // the call fails, and has no effect
	slow      time.Duration  // the call takes that long
	hang      bool           // the call never returns
	loseReply bool           // the effect happens, the response is lost
	ignore    bool           // the response is success, and there is no effect
	late      time.Duration  // the response is success, and the effect comes later
	stale     bool           // a read returns the state before the last write
	crash     bool           // the node loses power after the effect
	lie       bool           // a read returns the opposite power state
	fired     int
}

// Fail makes matching calls return an error of that kind, without effect.
func (c *Cluster) Fail(m Match, kind lifecycle.Kind) { c.addFault(&fault{Match: m, kind: kind}) }

// Slow delays matching calls by d.
func (c *Cluster) Slow(m Match, d time.Duration) { c.addFault(&fault{Match: m, slow: d}) }

// Hang blocks matching calls, without effect, until their context ends.
func (c *Cluster) Hang(m Match) { c.addFault(&fault{Match: m, hang: true}) }

// LoseReply makes matching calls return an Unknown error after their effect, as if the response
// were lost.
func (c *Cluster) LoseReply(m Match) { c.addFault(&fault{Match: m, loseReply: true}) }

// Ignore makes matching calls succeed without effect, like a BMC that drops a command, or a write
// that is lost.
func (c *Cluster) Ignore(m Match) { c.addFault(&fault{Match: m, ignore: true}) }

// DelayEffect makes matching calls succeed at once, and delays their effect by d.
func (c *Cluster) DelayEffect(m Match, d time.Duration) { c.addFault(&fault{Match: m, late: d}) }

// ServeStale makes matching reads return the state from before the last write.
func (c *Cluster) ServeStale(m Match) { c.addFault(&fault{Match: m, stale: true}) }

// Crash cuts the node's power after a matching call has taken effect.
func (c *Cluster) Crash(m Match) { c.addFault(&fault{Match: m, crash: true}) }

func (c *Cluster) addFault(f *fault) {
	if f.Count == 0 {
		f.Count = 1
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults = append(c.faults, f)
}

// UnfiredFaults describes the injected faults that have not affected any call.
func (c *Cluster) UnfiredFaults() []string {
	c.mu.Lock()
	defer c.mu.Unlock()

	var names []string
	for _, f := range c.faults {
		if f.fired == 0 {
			names = append(names, f.String())
		}
	}
	return names
}

// takeMatchingFault returns the injected fault for the call, or the zero fault.
func (c *Cluster) takeMatchingFault(call Call) fault {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, f := range c.faults {
		if f.Count <= 0 || !f.selects(call) {
			continue
		}
		if f.concernsEffect() && isKubeDryRun(call) {
			continue
		}
		if f.Skip > 0 {
			f.Skip--
			continue
		}

		f.Count--
		f.fired++
		return *f
	}
	return fault{}
}

func (f fault) concernsEffect() bool { return f.loseReply || f.ignore || f.late > 0 || f.crash }

func isKubeDryRun(call Call) bool {
	writes := []Op{KubeCreateNode, KubePatchNode, KubeDeleteNode, KubeCreatePod, KubeDeletePod}
	updatesPod := call.Op == KubeUpdateObject && call.Name == "pods"
	return !call.Writes && (updatesPod || slices.Contains(writes, call.Op))
}

func (f fault) waitForDelay(ctx context.Context, call Call) error {
	var timer <-chan time.Time
	switch {
	case f.hang: // a nil timer never fires
	case f.slow > 0:
		timer = time.After(f.slow)
	default:
		return nil
	}

	select {
	case <-timer:
		return nil
	case <-ctx.Done():
		kind := lifecycle.Unavailable
		if call.Writes || call.Op == KubeCreateObject || call.Op == KubeUpdateObject {
			kind = lifecycle.Unknown
		}
		return lifecycle.Wrap(kind.Errorf("no response (injected fault): %w", ctx.Err()), call.Host)
	}
}

// MisreportPower makes matching reads of the power state return the opposite state. m.Op must be
// [PowerState].
func (c *Cluster) MisreportPower(m Match) { c.addFault(&fault{Match: m, lie: true}) }

// misreportPowerState returns the wrong power state. If a run waits for this state, the checks
// accept the response as an observation, because the run cannot detect the lie.
func (m *Machine) misreportPowerState() power.State {
	reported := power.On
	if m.power == power.On {
		reported = power.Off
	}
	if m.pendingPower == reported {
		m.pendingPower = ""
	}
	return reported
}
