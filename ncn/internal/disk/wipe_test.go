package disk

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

const (
	unreachable, unknown = lifecycle.Unavailable, lifecycle.Unknown

	disksScript, startScript  = "ncn.disks", "ncn.wipe-start"
	statusScript, fenceScript = "ncn.wipe-status", "ncn.wipe-fence"

	// Replies of wipe-status.sh. A later line overrides an earlier one.
	planned      = "xname x\nuuid u\nboot b\n"
	absent       = planned + "absent\n"
	dead         = planned + "erasing\n"
	erasing      = dead + "alive\n"
	done         = dead + "done\n"
	rebooted     = absent + "boot other\n"
	otherMachine = done + "uuid other\n"
)

// replies has the outputs and errors of each script, in order. The last one repeats.
type replies map[string][]any

// node is a worker with the disks in the constant listing. By default, its wipe succeeds.
type node struct {
	Wiper
	run    stub.Run
	calls  map[string]int
	input  string // of wipe-start.sh
	onCall func()
}

func newNode(t *testing.T, changes replies) *node {
	t.Helper()
	all := replies{disksScript: {listing}, startScript: {"started"}, statusScript: {done}, fenceScript: {""}}
	maps.Copy(all, changes)
	n := &node{calls: map[string]int{}, onCall: func() {}}

	exec := func(cmd lifecycle.Command) (string, error) {
		n.onCall()
		if cmd.Stdin != nil {
			input, err := io.ReadAll(cmd.Stdin)
			require.NoError(t, err)
			n.input = string(input)
		}
		reply := all[cmd.Name][min(n.calls[cmd.Name], len(all[cmd.Name])-1)]
		n.calls[cmd.Name]++
		out, _ := reply.(string)
		err, _ := reply.(error)
		return out, err
	}

	n.Machine = machine.Machine{
		Node: lifecycle.Node{XName: "x", Role: lifecycle.Worker}, UUID: "u", BootID: "b", IdentityFile: "/id",
		Exec: stub.Runner(exec),
	}
	n.Layout = workerLayout()

	devices, err := parseDisks([]byte(listing))
	require.NoError(t, err)
	n.Selection, err = SelectForWipe(devices, lifecycle.Worker, n.Layout)
	require.NoError(t, err)
	return n
}

func listingWith(oldNew ...string) string { return strings.NewReplacer(oldNew...).Replace(listing) }

func runInBubble(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func TestWipeStartsOnlyOnThePlannedDisks(t *testing.T) {
	tests := map[string]struct {
		disks      any
		want       error
		wantStarts int
	}{
		"as planned":       {disks: listing, wantStarts: 1},
		"replaced disk":    {disks: listingWith("eui.0025385", "eui.other"), want: refused},
		"new foreign disk": {disks: listingWith(`"usb"`, `"fc"`), want: refused},
		"no listing":       {disks: unreachable, want: unreachable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, replies{disksScript: {tt.disks}})

			require.ErrorIs(t, n.CheckDisksUnchanged(t.Context()), tt.want)
			require.ErrorIs(t, n.WipeStep(nil).Do(t.Context()), tt.want)
			require.Equal(t, tt.wantStarts, n.calls[startScript])
		})
	}
}

func TestWipeNeedsTheLeaseBeforeAndAfterTheListing(t *testing.T) {
	n := newNode(t, nil)
	n.onCall = func() { n.run.LeaseErr = lifecycle.Conflict }

	// The first attempt loses the lease during the listing, and the second one starts without it.
	for range 2 {
		require.ErrorIs(t, n.WipeStep(nil).Do(n.run.Context(t.Context())), lifecycle.Conflict)
		require.Equal(t, map[string]int{disksScript: 1}, n.calls)
	}
}

func TestWipeUsesTheCurrentNamesOfDisks(t *testing.T) {
	renamed := listingWith("nvme0n1", "nvme7n1", "sda", "sdz")
	const header = "xname x\nidentity /id\nuuid u\nboot b\numount /var/lib/containerd\ngroup metal-vg0\n"
	digest := fmt.Sprintf("digest %x\n", sha256.Sum256([]byte(renamed)))
	tests := map[string]struct {
		erasesTables bool
		wantTargets  string
	}{
		"disks only":            {wantTargets: "disk /dev/nvme7n1\n"},
		"with partition tables": {erasesTables: true, wantTargets: "table /dev/sdz\ndisk /dev/nvme7n1\n"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, replies{disksScript: {renamed}})
			n.ErasesTables = tt.erasesTables

			require.NoError(t, n.WipeStep(nil).Do(t.Context()))

			require.Equal(t, header+tt.wantTargets+digest, n.input)
		})
	}
}

func TestWipeNamesAllHoldersOfItsDisks(t *testing.T) {
	w := Wiper{
		Layout:    Layout{Services: []string{"s"}},
		Selection: Selection{Arrays: []string{"a"}, Crypts: []string{"c"}, Media: []string{"m"}},
	}
	require.Contains(t, w.buildScriptInput("d", nil), "\nservice s\narray a\ncrypt c\nmedium m\n")
}

func TestWipeStepKeepsItsChecksAndIsNotRepeated(t *testing.T) {
	wipe := Wiper{}.WipeStep(func(context.Context) error { return refused })
	require.ErrorIs(t, wipe.Precondition(t.Context()), refused)
	require.Equal(t, lifecycle.OneShot, wipe.Effect)
}

func TestOutcomesOfAWipe(t *testing.T) {
	polls := func(list ...any) replies { return replies{statusScript: list} }
	tests := []struct {
		name    string
		replies replies
		want    lifecycle.Kind
	}{
		{"done", polls(absent, absent, erasing, erasing, done), ""},
		{"started before", replies{startScript: {"already"}}, ""},
		{"later owner", replies{startScript: {"stale"}}, lifecycle.Conflict},
		{"odd response", replies{startScript: {"oops"}}, unknown},
		{"not started", replies{startScript: {unreachable}}, unreachable},
		{"refused", polls(planned + "refused\n"), refused},
		{"refused by another machine", polls(otherMachine + "refused\n"), refused},
		{"failed", polls(dead + "failed\n"), lifecycle.Internal},
		{"rebooted", polls(rebooted), unknown},
		{"process not yet visible", polls(dead, erasing, dead, done), ""},
		{"process died", polls(dead), unknown},
		{"another UUID", polls(otherMachine), unknown},
		{"another xname", polls(done + "xname other\n"), unknown},
		{"another host key", polls(lifecycle.Denied), unknown},
		{"brief strangers", polls(lifecycle.Denied, erasing, otherMachine, done), ""},
		{"no xname", polls(done + "xname\n"), lifecycle.Timeout},
		{"no UUID", polls(done + "uuid\n"), lifecycle.Timeout},
		{"stranger after an outage", polls(unknown, unknown, otherMachine, done), ""},
	}

	for _, tt := range tests {
		runInBubble(t, tt.name, func(t *testing.T) {
			n := newNode(t, tt.replies)
			n.Machine.SitePollInterval = 10 * time.Second

			err := n.WipeStep(nil).Do(t.Context())

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
		})
	}
}

func TestWipeIsFoundInsteadOfRepeated(t *testing.T) {
	begun := stub.Run{Begun: true}
	resumed := stub.Run{Resumed: true}
	interrupted := stub.Run{Begun: true, Resumed: true}
	polls := func(list ...any) replies { return replies{statusScript: list} }
	fence := func(list ...any) replies { return replies{statusScript: {absent}, fenceScript: list} }
	afterReboot := func(disks any) replies { return replies{statusScript: {rebooted}, disksScript: {disks}} }
	const bare = `{"blockdevices":[{"name":"a","wwn":"eui.0025385"}]}` + "\nsignature a"

	tests := []struct {
		name    string
		run     stub.Run
		role    lifecycle.Role
		replies replies
		isWiped bool
		fences  int
		want    error
	}{
		{name: "dry run", run: stub.Run{Dry: true}},
		{name: "not begun", run: resumed, replies: polls(absent, done)},
		{name: "done", run: interrupted, role: lifecycle.Storage, isWiped: true},
		{name: "failed", replies: polls(dead + "failed\n"), want: lifecycle.Internal},
		{name: "another machine", replies: polls(otherMachine, otherMachine, done), want: lifecycle.Conflict},
		{name: "start in transit", run: begun, replies: polls(absent, done), isWiped: true},
		{name: "start lost", run: begun, replies: polls(absent)},
		{name: "start of an earlier owner lost", run: interrupted, replies: fence(""), fences: 1},
		{name: "reply to the fence lost", run: interrupted, replies: fence(unknown, ""), fences: 2},
		{name: "fence fails", run: interrupted, replies: fence(refused), fences: 1, want: refused},
		{name: "rebooted with a blank disk", run: interrupted, replies: afterReboot(bare), isWiped: true},
		{name: "rebooted with a signature", replies: afterReboot(bare + " gpt"), want: refused},
		{name: "rebooted with a volume", replies: afterReboot(listingWith("LVM2_member", "")), want: refused},
		{name: "rebooted without the disk", replies: afterReboot("{}"), want: refused},
		{name: "rebooted without a listing", replies: afterReboot(unreachable), want: unreachable},
		{name: "rebooted storage node", role: lifecycle.Storage, replies: afterReboot(bare), want: refused},
	}

	for _, tt := range tests {
		runInBubble(t, tt.name, func(t *testing.T) {
			n := newNode(t, tt.replies)
			n.Machine.Node.Role = tt.role

			isWiped, err := n.WipeStep(nil).Done(tt.run.Context(t.Context()))

			require.ErrorIs(t, err, tt.want)
			require.Equal(t, tt.isWiped, isWiped)
			require.Equal(t, tt.fences, n.calls[fenceScript])
		})
	}
}

func TestWipeMayHaveErased(t *testing.T) {
	tests := map[string]struct {
		status any
		want   bool
	}{
		"not started":           {status: absent},
		"refused":               {status: planned + "refused\n"},
		"failed before erasing": {status: planned + "failed\n"},
		"failed while erasing":  {status: dead + "failed\n", want: true},
		"still running":         {status: planned + "alive\n", want: true},
		"rebooted":              {status: rebooted, want: true},
		"unreachable":           {status: unreachable, want: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, replies{statusScript: {tt.status}})

			require.Equal(t, tt.want, n.MayHaveErased(t.Context()))
		})
	}
}

func TestCheckNoDiskAdded(t *testing.T) {
	const mirror = `{"blockdevices":[{"name":"a","type":"disk","size":1,"wwn":"a","mountpoint":"/"},
		{"name":"b","type":"disk","size":1,"wwn":"b","mountpoint":"/"}]}` + "\nsignature a\nsignature b"
	tests := []struct {
		name        string
		role        lifecycle.Role
		disks       any
		elapsed     time.Duration // the step times out after an hour
		want        error
		wantMessage bool
	}{
		{name: "unmounted", disks: listingWith("/var/lib/containerd", "")},
		{name: "new blank disk", disks: listingWith(`"rom"`, `"disk"`, `null,"model":"CD"`, `"S"`), want: refused},
		{name: "new foreign disk", disks: listingWith(`"usb"`, `"fc"`), want: refused},
		{name: "another system disk", disks: listingWith("0x5002538e1", "0xother"), want: refused},
		{name: "storage node", role: lifecycle.Storage, disks: mirror},
		{name: "storage node without a mirror", role: lifecycle.Storage, disks: listing, want: refused},
		{name: "another host key", disks: lifecycle.Denied, want: lifecycle.Denied},
		{name: "unreachable", disks: unreachable, wantMessage: true},
		{name: "the step times out first", disks: unreachable, elapsed: 59 * time.Minute, want: lifecycle.Timeout},
	}

	for _, tt := range tests {
		runInBubble(t, tt.name, func(t *testing.T) {
			n := newNode(t, replies{disksScript: {unreachable, tt.disks}})
			n.Machine.Node.Role = tt.role
			ctx, cancel := context.WithTimeout(n.run.Context(t.Context()), time.Hour-tt.elapsed)
			defer cancel()

			require.ErrorIs(t, n.CheckNoDiskAdded(ctx), tt.want)
			require.Equal(t, tt.wantMessage, n.run.Message != "", "message: %q", n.run.Message)
		})
	}
}
