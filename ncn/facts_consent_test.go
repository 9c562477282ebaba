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
	for _, tt := range []struct {
		name                   string
		before, after          serviceMark
		hasReturned, hasServed bool
	}{
		{"still dead", dead, mark("Unknown", -60, 600), false, false},
		{"rebooted", dead, rebooted, true, true},
		{"reported, and died again", dead, mark("Unknown", 5, 6), true, true},
		{"became ready", notReady, mark("True", 5, 6), true, true},
		{"death noticed after the consent", ready, mark("Unknown", 10, 600), false, false},
		{"died later", ready, mark("Unknown", 11, 600), false, true},
		{"still ready", ready, mark("True", -60, 240), false, false},
		{"ready for hours", ready, mark("True", -60, 241), false, true},
		{"cluster clock is ahead", mark("Unknown", 60, 0), mark("Unknown", 60, 1), false, false},
		{"Node without a kubelet", dead, serviceMark{Ready: "Unknown", Since: start.Add(time.Hour)}, false, false},
		{"OSDs still down", serviceMark{OSDStart: 7}, serviceMark{OSDStart: 7}, false, false},
		{"OSD started", serviceMark{OSDStart: 7}, serviceMark{OSDStart: 8}, true, true},
	} {
		require.Equal(t, tt.hasReturned, tt.before.hasReturnedBy(tt.after), tt.name)
		require.Equal(t, tt.hasServed, tt.before.hasServedBy(tt.after), tt.name)
	}
}

func TestAcceptanceExpiresWhenTheNodeOrTheLossChanges(t *testing.T) {
	served := func(s *scene) { s.facts.Service.OSDStart++ }
	loses := func(parts ...string) func(*scene) {
		return func(s *scene) { s.facts.Losses = []listedLoss{{Loss{ID: LossOSDs}, parts}} }
	}
	mark := serviceMark{ReadAt: time.Now()}
	twoOSDs, whileUnreachable := acceptance{Parts: []string{"1", "2"}}, acceptance{WasUnreachable: true, Service: mark}
	for _, tt := range []struct {
		name     string
		recorded acceptance
		changes  with
		holds    bool
	}{
		{"same loss", twoOSDs, with{loses("1", "2")}, true},
		{"smaller loss", twoOSDs, with{loses("2")}, true},
		{"another OSD", twoOSDs, with{loses("1", "3")}, false},
		{"accepted without a list", acceptance{WasIdle: true}, nil, false},
		{"installed since", twoOSDs, with{spent}, false},
		{"installed since, in a reboot job", twoOSDs, with{spent, reboots}, true},
		{"still unreachable", whileUnreachable, with{unreachable}, true},
		{"responds again", whileUnreachable, nil, false},
		{"responds with the job's installation", whileUnreachable, with{spent, finishes, served}, true},
		{"served in between", whileUnreachable, with{unreachable, served}, false},
		{"no mark to compare", acceptance{WasUnreachable: true}, with{unreachable, served}, true},
		{"accepted while it served", acceptance{Service: mark}, with{unreachable, served}, true},
	} {
		s := newScene(with{accepted(LossOSDs)}, tt.changes)
		s.member.Accepted = map[string]acceptance{LossOSDs: tt.recorded}
		verdict := s.evidence().judgeConsent()
		require.Equal(t, tt.holds, verdict.holds.accepts(LossOSDs), tt.name)
	}
}
