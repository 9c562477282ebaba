package permit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

func image(version string) *machine.Image { return &machine.Image{Path: "os", Version: version} }

func TestIsReplacedBy(t *testing.T) {
	for _, tt := range []struct {
		name, installed, wiped, cloudInit string
		isUnreachable, want               bool
	}{
		{"new installation", "200", "", "finished", false, true},
		{"live system", "", "", "finished", false, false},
		{"old installation", "50", "", "finished", false, false},
		{"wiped", "200", "run", "finished", false, false},
		{"first boot runs", "200", "", "running", false, false},
		{"slow clock", "99", "", "finished", false, true},
		{"unreachable node, older than the permit", "99", "", "finished", true, false},
		{"unreachable node, as old as the permit", "100", "", "finished", true, true},
	} {
		p := Permit{Installation: "50", Time: time.Unix(100, 5), Unreachable: tt.isUnreachable}
		id := machine.Identity{Installed: tt.installed, Wiped: tt.wiped, CloudInit: tt.cloudInit}
		require.Equal(t, tt.want, p.IsReplacedBy(id), tt.name)
	}
}

func TestSpentBy(t *testing.T) {
	p, id := Permit{Serial: 4, Grant: 3, Job: "job", After: image("1")}, machine.Identity{Installed: "new"}
	require.Equal(t, Permit{
		Serial: 5, Grant: 3, Stage: Spent, Job: "job", After: image("1"),
		Newest: Installation{ID: "new", Grant: 3, Job: "job", Serial: 5, SeenBy: "later"},
	}, p.SpentBy(id, "later"))
	id.Booted.Image = *image("2")
	require.Equal(t, image("2"), p.SpentBy(id, "later").After)
}

func TestVerifiesImage(t *testing.T) {
	for _, tt := range []struct {
		name          string
		stage         Stage
		installed     string
		after, wanted *machine.Image
		want          bool
	}{
		{"the image", Spent, "new", image("1"), image("1"), true},
		{"any image", Spent, "new", nil, nil, true},
		{"another image", Spent, "new", image("1"), image("2"), false},
		{"unknown image", Spent, "new", nil, image("1"), false},
		{"not spent", Armed, "new", image("1"), image("1"), false},
		{"another installation", Spent, "other", image("1"), image("1"), false},
	} {
		p := Permit{Stage: tt.stage, After: tt.after, Newest: Installation{ID: "new"}}
		require.Equal(t, tt.want, p.ConfirmsImage(machine.Identity{Installed: tt.installed}, tt.wanted), tt.name)
	}
}

func TestHasNothingToLose(t *testing.T) {
	recently := time.Now().Add(-3 * time.Hour)
	require.True(t, State{Permit{Stage: Erased, LastSeen: recently}, false}.HasNothingToLose())
	for name, state := range map[string]State{
		"only armed":    {Permit{Stage: Armed, LastSeen: recently}, false},
		"booted":        {Permit{Stage: Erased, LastSeen: recently}, true},
		"seen long ago": {Permit{Stage: Erased, LastSeen: longAgo()}, false},
	} {
		require.False(t, state.HasNothingToLose(), name)
	}
}

func TestMayHaveErased(t *testing.T) {
	type response = machine.Identity
	for _, tt := range []struct {
		name      string
		stage     Stage
		hasBooted bool
		id        response
		want      bool
	}{
		{"spent", Spent, false, response{}, true},
		{"erased", Erased, false, response{}, true},
		{"granted", Granted, true, response{}, false},
		{"wipe without an entry", Granted, false, response{Boot: "b", Installed: "old", Wiped: "run"}, true},
		{"armed", Armed, false, response{}, false},
		{"booted, and unreachable", Armed, true, response{Installed: "old"}, true},
		{"booted the old system", Armed, true, response{Boot: "b", Installed: "old"}, false},
		{"booted a new system", Armed, true, response{Boot: "b", Installed: "new"}, true},
	} {
		state := State{Permit{Stage: tt.stage, Installation: "old"}, tt.hasBooted}
		require.Equal(t, tt.want, state.MayHaveErased(tt.id), tt.name)
	}
}

func TestLastImageChange(t *testing.T) {
	earlier, from, to := &ImageChange{Job: "earlier"}, image("1"), image("2")
	for name, tt := range map[string]struct {
		permit Permit
		want   *ImageChange
	}{
		"upgrade":           {Permit{Stage: Spent, Before: from, After: to}, &ImageChange{From: *from, To: *to}},
		"same image":        {Permit{Stage: Spent, Before: from, After: image("1")}, earlier},
		"old image unknown": {Permit{Stage: Spent, After: to}, earlier},
		"new image unknown": {Permit{Stage: Spent, Before: from}, earlier},
		"rollback":          {Permit{Stage: Spent, Before: from, After: to, RollsBack: true}, earlier},
		"nothing erased":    {Permit{Stage: Granted, Before: from, After: to}, earlier},
	} {
		tt.permit.EarlierChange = earlier
		require.Equal(t, tt.want, State{Permit: tt.permit}.LastImageChange(machine.Identity{}), name)
	}
}

func TestHasWiped(t *testing.T) {
	require.True(t, Permit{Stage: Erased}.HasWiped())
	require.True(t, Permit{Stage: Granted, FollowsWipe: true}.HasWiped())
	require.False(t, Permit{Stage: Armed}.HasWiped())
	require.False(t, Permit{Stage: Spent, FollowsWipe: true}.HasWiped())
}
