package permit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

func image(version string) *machine.Image { return &machine.Image{Path: "os", Version: version} }

func TestIsReplacedBy(t *testing.T) {
	tests := []struct {
		name, installed, wiped, cloudInit string
		isUnreachable, want               bool
	}{
		{name: "new installation", installed: "200", cloudInit: "finished", want: true},
		{name: "live system", cloudInit: "finished", want: false},
		{name: "old installation", installed: "50", cloudInit: "finished", want: false},
		{name: "wiped", installed: "200", wiped: "run", cloudInit: "finished", want: false},
		{name: "first boot runs", installed: "200", cloudInit: "running", want: false},
		{name: "slow clock", installed: "99", cloudInit: "finished", want: true},
		{
			name:          "unreachable node, older than the permit",
			installed:     "99",
			cloudInit:     "finished",
			isUnreachable: true,
			want:          false,
		},
		{
			name:          "unreachable node, as old as the permit",
			installed:     "100",
			cloudInit:     "finished",
			isUnreachable: true,
			want:          true,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p := Permit{Installation: "50", Time: time.Unix(100, 5), Unreachable: tt.isUnreachable}
			id := machine.Identity{Installed: tt.installed, Wiped: tt.wiped, CloudInit: tt.cloudInit}

			require.Equal(t, tt.want, p.IsReplacedBy(id))
		})
	}
}

func TestSpentBy(t *testing.T) {
	p := Permit{Serial: 4, Grant: 3, Job: "job", After: image("1")}
	id := machine.Identity{Installed: "new"}

	require.Equal(t, Permit{
		Serial: 5, Grant: 3, Stage: Spent, Job: "job", After: image("1"),
		Newest: Installation{ID: "new", Grant: 3, Job: "job", Serial: 5, SeenBy: "later"},
	}, p.SpentBy(id, "later"))

	id.Booted.Image = *image("2")
	require.Equal(t, image("2"), p.SpentBy(id, "later").After)
}

func TestVerifiesImage(t *testing.T) {
	tests := []struct {
		name          string
		stage         Stage
		installed     string
		after, wanted *machine.Image
		want          bool
	}{
		{name: "the image", stage: Spent, installed: "new", after: image("1"), wanted: image("1"), want: true},
		{name: "any image", stage: Spent, installed: "new", want: true},
		{name: "another image", stage: Spent, installed: "new", after: image("1"), wanted: image("2"), want: false},
		{name: "unknown image", stage: Spent, installed: "new", wanted: image("1"), want: false},
		{name: "not spent", stage: Armed, installed: "new", after: image("1"), wanted: image("1"), want: false},
		{
			name:      "another installation",
			stage:     Spent,
			installed: "other",
			after:     image("1"),
			wanted:    image("1"),
			want:      false,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p := Permit{Stage: tt.stage, After: tt.after, Newest: Installation{ID: "new"}}

			require.Equal(t, tt.want, p.ConfirmsImage(machine.Identity{Installed: tt.installed}, tt.wanted))
		})
	}
}

func TestHasNothingToLose(t *testing.T) {
	recently := time.Now().Add(-3 * time.Hour)
	require.True(t, State{Permit: Permit{Stage: Erased, LastSeen: recently}}.HasNothingToLose())

	tests := map[string]State{
		"only armed":    {Permit: Permit{Stage: Armed, LastSeen: recently}},
		"booted":        {Permit: Permit{Stage: Erased, LastSeen: recently}, HasBooted: true},
		"seen long ago": {Permit: Permit{Stage: Erased, LastSeen: longAgo()}},
	}

	for name, state := range tests {
		t.Run(name, func(t *testing.T) {
			require.False(t, state.HasNothingToLose())
		})
	}
}

func TestMayHaveErased(t *testing.T) {
	type response = machine.Identity
	tests := []struct {
		name      string
		stage     Stage
		hasBooted bool
		id        response
		want      bool
	}{
		{name: "spent", stage: Spent, id: response{}, want: true},
		{name: "erased", stage: Erased, id: response{}, want: true},
		{name: "granted", stage: Granted, hasBooted: true, id: response{}, want: false},
		{
			name:  "wipe without an entry",
			stage: Granted,
			id:    response{Boot: "b", Installed: "old", Wiped: "run"},
			want:  true,
		},
		{name: "armed", stage: Armed, id: response{}, want: false},
		{name: "booted, and unreachable", stage: Armed, hasBooted: true, id: response{Installed: "old"}, want: true},
		{
			name:      "booted the old system",
			stage:     Armed,
			hasBooted: true,
			id:        response{Boot: "b", Installed: "old"},
			want:      false,
		},
		{
			name:      "booted a new system",
			stage:     Armed,
			hasBooted: true,
			id:        response{Boot: "b", Installed: "new"},
			want:      true,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			state := State{Permit{Stage: tt.stage, Installation: "old"}, tt.hasBooted}

			require.Equal(t, tt.want, state.MayHaveErased(tt.id))
		})
	}
}

func TestLastImageChange(t *testing.T) {
	earlier := &ImageChange{Job: "earlier"}
	from, to := image("1"), image("2")
	tests := map[string]struct {
		permit Permit
		want   *ImageChange
	}{
		"upgrade":           {Permit{Stage: Spent, Before: from, After: to}, &ImageChange{From: *from, To: *to}},
		"same image":        {Permit{Stage: Spent, Before: from, After: image("1")}, earlier},
		"old image unknown": {Permit{Stage: Spent, After: to}, earlier},
		"new image unknown": {Permit{Stage: Spent, Before: from}, earlier},
		"rollback":          {Permit{Stage: Spent, Before: from, After: to, RollsBack: true}, earlier},
		"nothing erased":    {Permit{Stage: Granted, Before: from, After: to}, earlier},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			tt.permit.EarlierChange = earlier

			require.Equal(t, tt.want, State{Permit: tt.permit}.LastImageChange(machine.Identity{}))
		})
	}
}

func TestHasWiped(t *testing.T) {
	require.True(t, Permit{Stage: Erased}.HasWiped())
	require.True(t, Permit{Stage: Granted, FollowsWipe: true}.HasWiped())
	require.False(t, Permit{Stage: Armed}.HasWiped())
	require.False(t, Permit{Stage: Spent, FollowsWipe: true}.HasWiped())
}
