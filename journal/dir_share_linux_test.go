package journal_test

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Each user's primary group has the user's own number.
const (
	rootUser = 0
	alice    = 1234
	bob      = 1235
	team     = 5678
)

const sharedMode = fs.ModeSetgid | 0o770

// newOwnedDir returns an empty directory that every account can reach.
func newOwnedDir(t *testing.T, uid, gid int, mode fs.FileMode) string {
	dir := t.TempDir()
	if os.Geteuid() != rootUser {
		t.Skip("needs root")
	}
	require.NoError(t, os.Chmod(filepath.Dir(dir), 0o711))
	require.NoError(t, os.Chown(dir, uid, gid))
	require.NoError(t, os.Chmod(dir, mode))
	return dir
}

// runAs calls f with the strictest umask. It changes the whole process, so the test must not be
// parallel.
func runAs(t *testing.T, uid int, groups []int, f func()) {
	oldGroups, err := syscall.Getgroups()
	require.NoError(t, err)
	oldGID := os.Getegid()
	defer syscall.Umask(syscall.Umask(0o077))
	defer func() {
		require.NoError(t, syscall.Seteuid(rootUser))
		require.NoError(t, syscall.Setegid(oldGID))
		require.NoError(t, syscall.Setgroups(oldGroups))
	}()

	require.NoError(t, syscall.Setgroups(groups))
	require.NoError(t, syscall.Setegid(uid))
	require.NoError(t, syscall.Seteuid(uid))
	f()
}

// listFiles returns the mode of each file and directory in the tree.
func listFiles(t *testing.T, dir string) map[string]fs.FileMode {
	modes := map[string]fs.FileMode{}
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		require.NoError(t, err)
		modes[path] = info.Mode()
		return nil
	}))
	return modes
}

// leaveOpenRun writes every kind of file that a run has, and dies.
func leaveOpenRun(t *testing.T, dir string) {
	j := journal.NewDir(dir)
	lease, err := j.Acquire(t.Context(), "host1", "reboot-1", "alice")
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), lease, newPlanRecord("host1")))
	require.NoError(t, j.Signal(t.Context(), "reboot-1", journal.Request{Action: journal.ActionCancel}))
	j.Die()
}

func TestRunLeavesASharedJournalUsableByTheGroup(t *testing.T) {
	dir := newOwnedDir(t, rootUser, team, sharedMode)

	runAs(t, alice, []int{team}, func() { leaveOpenRun(t, dir) })

	for path, mode := range listFiles(t, dir) {
		require.Contains(t, []fs.FileMode{0o660, fs.ModeDir | sharedMode}, mode, path)
	}
	runAs(t, bob, []int{team}, func() { requireCanContinue(t, dir) })
}

// A service with RestrictSUIDSGID leaves such directories.
func TestSharedJournalDoesNotNeedSetgidOnItsSubdirectories(t *testing.T) {
	dir := newOwnedDir(t, rootUser, team, sharedMode)
	for _, name := range []string{"runs", "targets", "index", "requests"} {
		path := filepath.Join(dir, name)
		require.NoError(t, os.Mkdir(path, 0o700))
		require.NoError(t, os.Chmod(path, 0o770))
	}

	runAs(t, alice, []int{team}, func() { leaveOpenRun(t, dir) })

	runAs(t, bob, []int{team}, func() { requireCanContinue(t, dir) })
}

func requireCanContinue(t *testing.T, dir string) {
	j := journal.NewDir(dir)
	defer j.Die()

	open, err := j.Find(t.Context(), journal.Query{Open: true})
	require.NoError(t, err)
	require.Len(t, open, 1)
	_, err = j.Acquire(t.Context(), "host1", "reboot-1", "bob")
	require.NoError(t, err)
	require.NoError(t, j.Signal(t.Context(), "reboot-1", journal.Request{Action: journal.ActionCancel}))
}

func TestRunAsRootLeavesTheJournalToItsOwner(t *testing.T) {
	for name, mode := range map[string]fs.FileMode{"private": 0o700, "shared": sharedMode} {
		t.Run(name, func(t *testing.T) {
			dir := newOwnedDir(t, alice, team, mode)
			runAs(t, alice, []int{team}, func() { leaveOpenRun(t, dir) })
			before := listFiles(t, dir)
			j := journal.NewDir(dir)

			_, continueErr := j.Acquire(t.Context(), "host1", "reboot-1", "root")
			_, beginErr := j.Acquire(t.Context(), "host2", "reboot-2", "root")
			signalErr := j.Signal(t.Context(), "reboot-1", journal.Request{Action: journal.ActionCancel})
			moveErr := j.Move(t.Context(), "elsewhere", func(context.Context, time.Time) error { return nil })
			_, readErr := j.Records(t.Context(), "reboot-1")

			for _, err := range []error{continueErr, beginErr, signalErr, moveErr} {
				require.ErrorIs(t, err, lifecycle.Denied)
			}
			require.NoError(t, readErr)
			require.Equal(t, before, listFiles(t, dir))
		})
	}
}

func TestWhoMayWriteToAJournal(t *testing.T) {
	const setgid = fs.ModeSetgid
	member := []int{team}
	tests := map[string]struct {
		owner   int
		mode    fs.FileMode
		journal string // beneath the directory, and missing
		user    int
		groups  []int
		want    fs.FileMode // of new files, or 0 for a refusal
	}{
		"owner":                          {owner: alice, mode: 0o700, user: alice, want: 0o600},
		"owner with umask 002":           {owner: alice, mode: 0o775, user: alice, groups: member, want: 0o600},
		"colleague":                      {owner: alice, mode: 0o700, user: bob},
		"member without setgid":          {owner: alice, mode: 0o770, user: bob, groups: member},
		"member":                         {owner: alice, mode: sharedMode, user: bob, groups: member, want: 0o660},
		"owner outside the group":        {owner: alice, mode: sharedMode, user: alice},
		"root in its own journal":        {mode: 0o700, want: 0o600},
		"root with inherited setgid":     {mode: setgid | 0o755, want: 0o600},
		"root as the owner of a share":   {mode: sharedMode},
		"volume":                         {mode: 0o777, user: alice, want: 0o600},
		"volume of a group":              {mode: 0o770, user: alice, groups: member, want: 0o600},
		"volume with fsGroup":            {mode: setgid | 0o775, user: alice, groups: member, want: 0o660},
		"volume with another's fsGroup":  {mode: setgid | 0o777, user: alice, want: 0o600},
		"new in a volume with fsGroup":   {mode: sharedMode, journal: "a/b", user: alice, groups: member, want: 0o600},
		"new for root":                   {mode: 0o755, journal: "a/b", want: 0o600},
		"new for root in a user's files": {owner: alice, mode: 0o700, journal: "a/b"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			dir := newOwnedDir(t, tt.owner, team, tt.mode)
			path := filepath.Join(dir, tt.journal)
			j := journal.NewDir(path)
			defer j.Die()

			var err error
			runAs(t, tt.user, tt.groups, func() { _, err = j.Acquire(t.Context(), "host1", "reboot-1", "somebody") })

			if tt.want == 0 {
				require.ErrorIs(t, err, lifecycle.Denied)
				require.Len(t, listFiles(t, dir), 1, "the directory is still empty")
				return
			}
			require.NoError(t, err)
			require.Equal(t, tt.want, listFiles(t, dir)[filepath.Join(path, "runs/reboot-1.jsonl")])
		})
	}
}
