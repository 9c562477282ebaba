package ncn

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestServiceMarksShowWhetherANodeHasServed(t *testing.T) {
	start := time.Now()
	// The arguments are minutes after the consent.
	mark := func(ready string, since, readAt int) serviceMark {
		at := func(minutes int) time.Time { return start.Add(time.Duration(minutes) * time.Minute) }
		return serviceMark{Boot: "b", Ready: ready, Since: at(since), ReadAt: at(readAt)}
	}
	dead, notReady, ready := mark("Unknown", -60, 0), mark("False", -60, 0), mark("True", -60, 0)
	rebooted := dead
	rebooted.Boot = "other"

	tests := []struct {
		name                   string
		before, after          serviceMark
		hasReturned, hasServed bool
	}{
		{name: "still dead", before: dead, after: mark("Unknown", -60, 600)},
		{name: "rebooted", before: dead, after: rebooted, hasReturned: true, hasServed: true},
		{
			name:        "reported, and died again",
			before:      dead,
			after:       mark("Unknown", 5, 6),
			hasReturned: true,
			hasServed:   true,
		},
		{name: "became ready", before: notReady, after: mark("True", 5, 6), hasReturned: true, hasServed: true},
		{name: "death noticed after the consent", before: ready, after: mark("Unknown", 10, 600)},
		{name: "died later", before: ready, after: mark("Unknown", 11, 600), hasServed: true},
		{name: "still ready", before: ready, after: mark("True", -60, 240)},
		{name: "ready for hours", before: ready, after: mark("True", -60, 241), hasServed: true},
		{name: "cluster clock is ahead", before: mark("Unknown", 60, 0), after: mark("Unknown", 60, 1)},
		{
			name:   "Node without a kubelet",
			before: dead,
			after:  serviceMark{Ready: "Unknown", Since: start.Add(time.Hour)},
		},
		{name: "OSDs still down", before: serviceMark{OSDStart: 7}, after: serviceMark{OSDStart: 7}},
		{
			name:        "OSD started",
			before:      serviceMark{OSDStart: 7},
			after:       serviceMark{OSDStart: 8},
			hasReturned: true,
			hasServed:   true,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.hasReturned, tt.before.hasReturnedBy(tt.after))
			require.Equal(t, tt.hasServed, tt.before.hasServedBy(tt.after))
		})
	}
}

func TestAcceptanceExpiresWhenTheNodeOrTheLossChanges(t *testing.T) {
	served := func(f *fixture) { f.facts.Service.OSDStart++ }
	loses := func(parts ...string) func(*fixture) {
		return func(f *fixture) { f.facts.Losses = []listedLoss{{Loss{ID: LossOSDs}, parts}} }
	}
	mark := serviceMark{ReadAt: time.Now()}
	twoOSDs := acceptance{Parts: []string{"1", "2"}}
	whileUnreachable := acceptance{WasUnreachable: true, Service: mark}

	tests := []struct {
		name     string
		recorded acceptance
		changes  with
		holds    bool
	}{
		{name: "same loss", recorded: twoOSDs, changes: with{loses("1", "2")}, holds: true},
		{name: "smaller loss", recorded: twoOSDs, changes: with{loses("2")}, holds: true},
		{name: "another OSD", recorded: twoOSDs, changes: with{loses("1", "3")}},
		{name: "accepted without a list", recorded: acceptance{WasIdle: true}},
		{name: "installed since", recorded: twoOSDs, changes: with{spent}},
		{name: "installed since, in a reboot job", recorded: twoOSDs, changes: with{spent, reboots}, holds: true},
		{name: "still unreachable", recorded: whileUnreachable, changes: with{unreachable}, holds: true},
		{name: "responds again", recorded: whileUnreachable},
		{
			name:     "responds with the job's installation",
			recorded: whileUnreachable,
			changes:  with{spent, onlyFinishes, served},
			holds:    true,
		},
		{name: "served in between", recorded: whileUnreachable, changes: with{unreachable, served}},
		{
			name:     "no mark to compare",
			recorded: acceptance{WasUnreachable: true},
			changes:  with{unreachable, served},
			holds:    true,
		},
		{
			name:     "accepted while it served",
			recorded: acceptance{Service: mark},
			changes:  with{unreachable, served},
			holds:    true,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(with{accepted(LossOSDs)}, tt.changes)
			f.member.Accepted = map[string]acceptance{LossOSDs: tt.recorded}

			verdict := f.evidence().judgeConsent()

			require.Equal(t, tt.holds, verdict.holds.accepts(LossOSDs))
		})
	}
}
