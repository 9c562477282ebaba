package sim

import (
	"encoding/binary"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/workload"
)

// Event is a call in the trace.
type Event struct {
	Step     int
	At       time.Duration // simulated time since the start
	Process  string
	Op       string // "exec", "power.set", "journal.append"
	Host     string
	Name     string // of the command or journal record
	Run      string
	PlanStep string
	Detail   string
	Fault    string // the fault that affected the call
}

func (e Event) String() string {
	b := fmt.Sprintf("%5d %12s %-3s %s", e.Step, e.At.Round(time.Millisecond), e.Process, e.Op)
	for _, part := range []string{e.Name, e.Host, e.Detail} {
		if part = strings.TrimSpace(part); part != "" {
			b += " " + part
		}
	}
	if e.Run != "" {
		b += " [" + strings.TrimSpace(e.Run+" "+e.PlanStep) + "]"
	}
	if e.Fault != "" {
		b += "   <-- " + e.Fault
	}
	return b
}

// traceCall adds a call to the trace.
func (s *simulator) traceCall(call *blockedCall, fault string) {
	e := Event{
		Step:     s.step,
		At:       time.Since(s.startTime),
		Process:  call.process.Name,
		Op:       call.op,
		Host:     call.host,
		Name:     maskRandomName(call.name),
		Run:      call.run,
		PlanStep: call.step,
		Detail:   call.detail,
		Fault:    fault,
	}
	s.trace = append(s.trace, e)

	var at [8]byte
	binary.LittleEndian.PutUint64(at[:], uint64(e.At))
	_, _ = s.hash.Write(at[:])
	for _, part := range [...]string{e.Process, e.Op, e.Host, e.Name, e.Run, e.PlanStep, e.Detail, e.Fault} {
		_, _ = s.hash.Write([]byte(part))
		_, _ = s.hash.Write([]byte{0})
	}
}

// maskRandomName hides the random name of a probe pod, so that a seed always gives the same trace.
func maskRandomName(name string) string {
	if strings.HasPrefix(name, workload.ProbeNamespace+"/") {
		return workload.ProbeNamespace + "/*"
	}
	return name
}

// Report returns the violations, the command to replay them, and the relevant events: those around
// faults and the first violation, and the writes to the journal.
func (r Result) Report() string {
	var b strings.Builder
	for _, violation := range r.Violations {
		fmt.Fprintln(&b, violation)
	}
	fmt.Fprintf(&b, "seed %d, %d calls in %v of simulated time\n", r.Config.Seed, r.Steps, r.Elapsed.Round(time.Second))
	fmt.Fprintf(&b, "replay: go test ./internal/test/sim -run %s -sim.seed=%d%s\n", r.test, r.Config.Seed,
		r.Config.formatSkipFaultsFlag())
	fmt.Fprintf(&b, "or sim.Config{Seed: %d, SkipFaults: %#v, …}\n", r.Config.Seed, r.Config.SkipFaults)
	for _, f := range r.Faults {
		fmt.Fprintln(&b, "fault", f)
	}

	last := -1
	for i, e := range r.Trace {
		if !r.isRelevantEvent(i) {
			continue
		}
		if i != last+1 {
			fmt.Fprintln(&b, "      …")
		}
		last = i
		fmt.Fprintln(&b, e)
	}

	for _, e := range r.Runs {
		fmt.Fprintln(&b, "end:", e)
	}
	return b.String()
}

func (c Config) formatSkipFaultsFlag() string {
	if len(c.SkipFaults) == 0 {
		return ""
	}
	return " -sim.without=" + strings.Trim(strings.ReplaceAll(fmt.Sprint(c.SkipFaults), " ", ","), "[]")
}

func (r Result) isRelevantEvent(i int) bool {
	e := r.Trace[i]
	leadsToViolation := r.FirstViolation > 0 && e.Step > r.FirstViolation-8 && e.Step <= r.FirstViolation
	if e.Op == "journal.append" || leadsToViolation {
		return true
	}

	// Keep two events before and after each fault.
	for j := max(0, i-2); j <= min(len(r.Trace)-1, i+2); j++ {
		if r.Trace[j].Fault != "" {
			return true
		}
	}
	for _, f := range r.Faults {
		if f.Step >= e.Step-2 && f.Step <= e.Step+2 {
			return true
		}
	}
	return false
}
