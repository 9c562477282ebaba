package backup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

const day = 24 * time.Hour

// retentionFixture is a store of backups of one host, made 0, 1, 2, … days before now.
type retentionFixture struct {
	*memoryStore
	now  time.Time
	made []string // prefixes, newest first
}

// newRetentionFixture makes one backup per letter: g is good, d damaged, l without its archive, m
// with a manifest that is not whole, v of a newer version, x refused by the options, u
// unfinished, e empty, p partial, and i good with a directory in use.
func newRetentionFixture(t testing.TB, letters string) *retentionFixture {
	t.Helper()
	s := &retentionFixture{memoryStore: newMemoryStore(), now: created.Add(100 * day)}
	for i, letter := range letters {
		run := fmt.Sprintf("run-%d", i)
		p := backup.Prefix(info.Host, s.now.Add(-time.Duration(i)*day), run)
		s.made = append(s.made, p)
		items, opts := home, []backup.Option(nil)
		if letter == 'x' {
			items = []tarEntry{fileEntry(strings.Repeat("d/", 256)+"f", "x")}
			opts = []backup.Option{backup.WithLimits(backup.Limits{MaxDepth: 257})}
		}
		if letter == 'e' {
			items, opts = nil, []backup.Option{backup.AllowEmpty()}
		}
		about := backup.Info{Host: info.Host, Run: run, Partial: letter == 'p'}
		if letter == 'i' {
			about.InUse = func() []string { return []string{"/home"} }
		}
		m, err := backup.Create(t.Context(), s, p, about, newWriteFunc(buildTar(t, items...)), opts...)
		require.NoError(t, err)
		switch letter {
		case 'd':
			s.objects[s.archiveKey(p)][40] ^= 1
		case 'l':
			delete(s.objects, s.archiveKey(p))
		case 'm':
			s.objects[p+manifestKey] = s.objects[p+manifestKey][:100]
		case 'v':
			m.Version = 3
			s.objects[p+manifestKey] = marshalManifest(t, m)
		case 'u':
			delete(s.objects, p+manifestKey)
		}
	}
	return s
}

// describeRemaining returns one character per backup: "+" if it exists, "-" if it is gone, "?" if a
// part is left.
func (f *retentionFixture) describeRemaining() string {
	var b strings.Builder
	for _, p := range f.made {
		_, archive := f.objects[f.archiveKey(p)]
		_, manifest := f.objects[p+manifestKey]
		switch {
		case archive && manifest:
			b.WriteByte('+')
		case archive || manifest:
			b.WriteByte('?')
		default:
			b.WriteByte('-')
		}
	}
	return b.String()
}

// formatRetentionResults returns the results in the letters of newRetentionFixture. A capital
// letter means removed.
func formatRetentionResults(all []backup.RetentionResult) string {
	var b strings.Builder
	for _, r := range all {
		letter := map[backup.Condition]string{
			backup.Good: "g", backup.Damaged: "d", backup.Unverified: "n", backup.Unfinished: "u",
			backup.Partial: "p",
		}[r.Condition]
		if r.Removed {
			letter = strings.ToUpper(letter)
		}
		b.WriteString(letter)
	}
	return b.String()
}

func TestRetain(t *testing.T) {
	tests := map[string]struct {
		stock string
		keep  backup.RetentionPolicy
		want  string
	}{
		"the last":            {"ggggg", backup.RetentionPolicy{KeepLast: 2}, "ggGGG"},
		"more than there are": {"gg", backup.RetentionPolicy{KeepLast: 9}, "gn"},
		"within":              {"ggggg", backup.RetentionPolicy{KeepWithin: 2 * day}, "gnnGG"},
		"only the last ones are read": {
			"gdggggg", backup.RetentionPolicy{KeepWithin: 5 * day, KeepLast: 2}, "gdgnnnG",
		},
		"the newest one without use stays": {"iiigg", backup.RetentionPolicy{KeepLast: 1}, "gGGgG"},
		"unless a newer one is good":       {"iiggg", backup.RetentionPolicy{KeepWithin: 2 * day}, "gngGG"},
		"a damaged one is no substitute":   {"idpig", backup.RetentionPolicy{KeepWithin: 2 * day}, "gdpGg"},
		"within or the last":               {"ggggg", backup.RetentionPolicy{KeepWithin: day, KeepLast: 3}, "gggGG"},
		"the newest good one always stays": {"ddgg", backup.RetentionPolicy{KeepWithin: time.Hour}, "ddgG"},
		"also when it is the only one":     {"g", backup.RetentionPolicy{KeepWithin: time.Nanosecond}, "g"},
		"damaged ones do not count":        {"dgdgg", backup.RetentionPolicy{KeepLast: 2}, "dgdgG"},
		"partial ones do not count":        {"ppgpgpg", backup.RetentionPolicy{KeepLast: 2}, "ppgpgPG"},
		"partial ones are not the newest":  {"ppg", backup.RetentionPolicy{KeepWithin: time.Hour}, "ppg"},
		"damaged ones on request":          {"dgdgl", backup.RetentionPolicy{KeepLast: 2, DropDamaged: true}, "DgDgD"},
		"damaged ones only":                {"dggg", backup.RetentionPolicy{DropDamaged: true}, "Dggg"},
		"a manifest that is not whole":     {"mg", backup.RetentionPolicy{KeepLast: 1, DropDamaged: true}, "Dg"},
		"a newer version may be good":      {"vgvg", backup.RetentionPolicy{KeepLast: 1, DropDamaged: true}, "ngnG"},
		"what the options refuse may be":   {"xgxg", backup.RetentionPolicy{KeepLast: 1, DropDamaged: true}, "ngnG"},
		"unfinished ones stay":             {"uguu", backup.RetentionPolicy{KeepLast: 1}, "uguu"},
		"old unfinished ones on request": {
			"uuguu", backup.RetentionPolicy{KeepLast: 1, DropUnfinished: true}, "uugUU",
		},
		"everything that is no good": {
			"dugldu", backup.RetentionPolicy{DropDamaged: true, DropUnfinished: true}, "DugDDU",
		},
		"what is not good is not the last": {
			"duvxg", backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}, "Dunng",
		},
		"the newest good one is an old one": {
			"ddddg", backup.RetentionPolicy{KeepWithin: day, DropDamaged: true}, "DDDDg",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := newRetentionFixture(t, tt.stock)
			done, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, tt.keep, backup.AsOf(s.now))
			require.NoError(t, err)
			require.Equal(t, tt.want, formatRetentionResults(done))
			left := s.describeRemaining()
			for i, r := range done {
				require.Equal(t, s.made[i], r.Prefix)
				require.NotEmpty(t, r.Reason)
				require.Equal(t, r.Removed, left[i] == '-', "%s of %s", r.Prefix, left)
			}
			_, err = backup.Verify(t.Context(), s, s.made[strings.IndexByte(tt.stock, 'g')])
			require.NoError(t, err, "the newest good one")
		})
	}
}

// Without a good backup, nothing is removed, because a damaged backup may be all that is left.
func TestRetainWithoutGoodBackup(t *testing.T) {
	for _, letters := range []string{"d", "u", "uuu", "dmlvxu"} {
		s := newRetentionFixture(t, letters)
		before := maps.Clone(s.objects)
		keep := backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}
		all, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, keep, backup.AsOf(s.now.Add(9*day)))
		requireKind(t, lifecycle.Precondition, err)
		require.ErrorContains(t, err, "no usable backup")
		require.Len(t, all, len(letters))
		require.Equal(t, strings.ToLower(formatRetentionResults(all)), formatRetentionResults(all))
		require.Empty(t, cmp.Diff(before, s.objects))
	}
	all, err := backup.ApplyRetentionPolicy(t.Context(), newMemoryStore(), info.Host,
		backup.RetentionPolicy{KeepLast: 1})
	require.NoError(t, err, "a new node has no backup")
	require.Empty(t, all)
}

// I10: an empty or invalid policy never selects all backups.
func TestRetainInvalid(t *testing.T) {
	s := newRetentionFixture(t, "ggg")
	before := maps.Clone(s.objects)
	for what, call := range map[string]func() error{
		"empty policy": func() error { return retainError(t, s, info.Host, backup.RetentionPolicy{}) },
		"names only":   func() error { return retainError(t, s, info.Host, backup.RetentionPolicy{Prefixes: s.made}) },
		"negative number": func() error {
			return retainError(t, s, info.Host, backup.RetentionPolicy{KeepLast: -1, KeepWithin: day})
		},
		"negative time": func() error {
			return retainError(t, s, info.Host, backup.RetentionPolicy{KeepLast: 1, KeepWithin: -1})
		},
		"no host":   func() error { return retainError(t, s, "", backup.RetentionPolicy{KeepLast: 1}) },
		"all hosts": func() error { return retainError(t, s, "*", backup.RetentionPolicy{KeepLast: 1}) },
		"no store":  func() error { return retainError(t, nil, info.Host, backup.RetentionPolicy{KeepLast: 1}) },
		"not a prefix": func() error {
			return retainError(t, s, info.Host, backup.RetentionPolicy{KeepLast: 1, Prefixes: []string{"x"}})
		},
		"of another host": func() error {
			return retainError(t, s, "ncn-w002", backup.RetentionPolicy{KeepLast: 1, Prefixes: s.made[:1]})
		},
		"an empty prefix": func() error {
			return retainError(t, s, info.Host, backup.RetentionPolicy{KeepLast: 1, Prefixes: []string{""}})
		},
		"climbing as host": func() error {
			return retainError(t, s, "../ncn-w001", backup.RetentionPolicy{KeepLast: 1})
		},
	} {
		requireKind(t, lifecycle.Invalid, call())
		require.Empty(t, cmp.Diff(before, s.objects), what)
	}
}

func retainError(t testing.TB, s backup.Store, host string, keep backup.RetentionPolicy) error {
	if shelf, ok := s.(*retentionFixture); ok && shelf == nil {
		s = nil
	}
	_, err := backup.ApplyRetentionPolicy(t.Context(), s, host, keep)
	return err
}

func TestRetainKeepsNamedPrefixes(t *testing.T) {
	s := newRetentionFixture(t, "gggdu")
	keep := backup.RetentionPolicy{
		KeepLast: 1, DropDamaged: true, DropUnfinished: true, Prefixes: []string{s.made[2], s.made[3], s.made[4]},
	}
	all, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, keep, backup.AsOf(s.now))
	require.NoError(t, err)
	require.Equal(t, "gGnnu", formatRetentionResults(all))
	require.Equal(t, "+-++?", s.describeRemaining())
}

// A backup with a time in the future, from a wrong clock, does not displace newer backups.
func TestRetainWithFutureTimestamps(t *testing.T) {
	s := newRetentionFixture(t, "ggggg")
	now := s.now.Add(-36 * time.Hour) // the newest two are of the future
	all, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, backup.RetentionPolicy{KeepLast: 1},
		backup.AsOf(now))
	require.NoError(t, err)
	require.Equal(t, "gggGG", formatRetentionResults(all))
	require.Equal(t, "+++--", s.describeRemaining())
	require.Contains(t, all[1].Reason, "a clock is or was wrong")

	all, err = backup.ApplyRetentionPolicy(t.Context(), s, info.Host,
		backup.RetentionPolicy{KeepLast: 1, KeepWithin: time.Hour}, backup.AsOf(now.Add(-100*day)))
	require.NoError(t, err)
	require.Equal(t, "ggg", formatRetentionResults(all), "with a clock that stands long ago, nothing is removed")
	all, err = backup.ApplyRetentionPolicy(t.Context(), s, info.Host, backup.RetentionPolicy{KeepWithin: day},
		backup.AsOf(now.Add(1000*day)))
	require.NoError(t, err)
	require.Equal(t, "gnG", formatRetentionResults(all), "one that is far ahead makes nothing old")
}

// Backups of other hosts, and other objects, are left alone.
func TestRetainIgnoresForeignObjects(t *testing.T) {
	s := newRetentionFixture(t, "ggg")
	foreign := []string{
		"ncn-backups/ncn-w0010/20200304T050607Z-run-1/archive.tar.zst", "ncn-backups/ncn-w001/junk/archive.tar.zst",
		"ncn-backups/ncn-w001/archive.tar.zst", "ncn-backups/ncn-w001/notes.txt", s.made[2] + "/notes.txt",
	}
	for _, key := range foreign {
		s.objects[key] = []byte("x")
	}
	keep := backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}
	_, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, keep, backup.AsOf(s.now))
	require.NoError(t, err)
	require.Equal(t, "+--", s.describeRemaining())
	for _, key := range foreign {
		require.Contains(t, s.objects, key)
	}
}

// Old archives of killed attempts are removed, and the good backup next to them is kept.
func TestRetainOrphanedArchives(t *testing.T) {
	s := newRetentionFixture(t, "gg")
	old := s.made[0] + "/archive-ABCDEFGHIJKLMNOPQRSTUVWXYZ.tar.zst"
	fresh := s.made[0] + "/archive-ABCDEFGHIJKLMNOPQRSTUVWXY2.tar.zst"
	s.objects[old], s.objects[fresh] = []byte("half of one"), []byte("its manifest is still to come")
	now := s.now.Add(9 * day)
	store := fixedTimeStore{s, func(key string) time.Time {
		if key == fresh {
			return now.Add(-time.Hour)
		}
		return s.now
	}}
	all, err := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, backup.RetentionPolicy{KeepLast: 2},
		backup.AsOf(now))
	require.NoError(t, err)
	require.Equal(t, "guun", formatRetentionResults(all))
	all, err = backup.ApplyRetentionPolicy(t.Context(), store, info.Host,
		backup.RetentionPolicy{KeepLast: 2, DropUnfinished: true}, backup.AsOf(now))
	require.NoError(t, err)
	require.Equal(t, "guUn", formatRetentionResults(all))
	require.Equal(t, s.made[0]+"/"+all[2].Archive, old)
	require.NotContains(t, s.objects, old)
	require.Contains(t, s.objects, fresh)
	for _, p := range s.made {
		_, err = backup.Verify(t.Context(), s, p)
		require.NoError(t, err)
	}
}

// fixedTimeStore reports a fixed modification time for every object.
type fixedTimeStore struct {
	backup.Store
	modified func(key string) time.Time
}

func (s fixedTimeStore) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	objects, err := s.Store.List(ctx, prefix)
	for i := range objects {
		objects[i].Modified = s.modified(objects[i].Key)
	}
	return objects, err
}

// A running backup has an archive and no manifest. Neither its name nor the store's clock alone
// makes it count as a day old.
func TestRetainKeepsBackupInProgress(t *testing.T) {
	keep := backup.RetentionPolicy{KeepLast: 1, DropUnfinished: true}
	for name, tt := range map[string]struct {
		modified time.Duration // before now
		want     string
	}{
		"written an hour ago":       {time.Hour, "?+"},
		"written a day ago":         {day, "?+"},
		"written long ago":          {day + time.Second, "-+"},
		"written in the future":     {-time.Hour, "?+"},
		"the store tells no time":   {1000 * day, "-+"},
		"written more than a month": {31 * day, "-+"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newRetentionFixture(t, "ug")
			now := s.now.Add(40 * day)
			store := fixedTimeStore{s, func(string) time.Time { return now.Add(-tt.modified) }}
			_, err := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, keep, backup.AsOf(now))
			require.NoError(t, err)
			require.Equal(t, tt.want, s.describeRemaining())
		})
	}

	s := newRetentionFixture(t, "ug")
	lists := 0
	store := fixedTimeStore{s, func(string) time.Time { // its run is resumed while the others are verified
		lists++
		return s.now.Add(time.Duration(lists) * time.Minute)
	}}
	all, err := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, keep, backup.AsOf(s.now.Add(9*day)))
	require.NoError(t, err)
	require.Equal(t, "ug", formatRetentionResults(all))
	require.Equal(t, "?+", s.describeRemaining())
}

// If the store fails during verification, nothing is removed. A later failure or a crash leaves no
// incomplete backup that looks complete, and the next call finishes the work.
func TestRetainInterrupted(t *testing.T) {
	keep := backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}
	removing := false
	for k := 1; ; k++ {
		s := newRetentionFixture(t, "ggdugu")
		later := backup.AsOf(s.now.Add(day))
		crash := &faultyStore{Store: s, after: k}
		all, err := backup.ApplyRetentionPolicy(t.Context(), crash, info.Host, keep, later)
		if crash.calls < k {
			require.NoError(t, err)
			require.True(t, removing, "a call that removes must have been hit")
			break
		}
		requireKind(t, lifecycle.Unavailable, err)
		for i, r := range all {
			require.Equal(t, r.Removed, s.describeRemaining()[i] == '-', "call %d: %s, %s", k, r.Prefix,
				s.describeRemaining())
			removing = removing || r.Removed
		}
		for _, p := range s.made {
			_, archive := s.objects[s.archiveKey(p)]
			_, manifest := s.objects[p+manifestKey]
			require.False(t, manifest && !archive, "call %d: a manifest points to nothing", k)
		}
		_, err = backup.Verify(t.Context(), s, s.made[0])
		require.NoError(t, err, "call %d", k)
		_, err = backup.ApplyRetentionPolicy(t.Context(), s, info.Host, keep, later)
		require.NoError(t, err)
		require.Equal(t, "+-----", s.describeRemaining(), "call %d", k)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s := newRetentionFixture(t, "gg")
	_, err := backup.ApplyRetentionPolicy(ctx, s, info.Host, keep)
	requireKind(t, lifecycle.Canceled, err)
	require.Equal(t, "++", s.describeRemaining())
}

// deletingStore removes the newest backup once all were read.
type deletingStore struct {
	*retentionFixture
	gets, all int
}

func (s *deletingStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, err := s.retentionFixture.Get(ctx, key)
	if s.gets++; s.gets == s.all {
		delete(s.objects, s.archiveKey(s.made[0]))
		delete(s.objects, s.made[0]+manifestKey)
	}
	return r, err
}

// Retain checks again that the kept backup exists before it removes another.
func TestRetainNewestVanishes(t *testing.T) {
	s := newRetentionFixture(t, "ggg")
	all, err := backup.ApplyRetentionPolicy(t.Context(), &deletingStore{retentionFixture: s, all: 6}, info.Host,
		backup.RetentionPolicy{KeepLast: 1}, backup.AsOf(s.now))
	requireKind(t, lifecycle.Conflict, err)
	require.Equal(t, "ggg", formatRetentionResults(all))
	require.Equal(t, "-++", s.describeRemaining())
}

// For any store and policy: the newest good backup is kept, damaged and unfinished ones are removed
// only on request, and unverified ones never.
func TestRetainInvariants(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for round := range 150 {
		var letters strings.Builder
		for range 1 + r.IntN(7) {
			letters.WriteByte("gggdlmvxu"[r.IntN(9)])
		}
		keep := backup.RetentionPolicy{
			KeepLast: r.IntN(4), KeepWithin: time.Duration(r.IntN(6)) * day, DropDamaged: r.IntN(2) == 0,
			DropUnfinished: r.IntN(2) == 0,
		}
		s := newRetentionFixture(t, letters.String())
		where := fmt.Sprintf("round %d: %s, %+v", round, letters.String(), keep)
		_, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, keep, backup.AsOf(s.now))
		var kind lifecycle.Kind
		if errors.As(err, &kind) {
			require.Contains(t, []lifecycle.Kind{lifecycle.Invalid, lifecycle.Precondition}, kind, where)
		}
		left, good := s.describeRemaining(), 0
		for i, letter := range letters.String() {
			gone := left[i] == '-'
			switch letter {
			case 'g':
				good++
				young := time.Duration(i-strings.IndexByte(letters.String(), 'g'))*day <= keep.KeepWithin &&
					keep.KeepWithin > 0
				want := good > 1 && good > keep.KeepLast && !young && (keep.KeepLast > 0 || keep.KeepWithin > 0)
				require.Equal(t, want, gone, where)
			case 'd', 'l', 'm':
				require.Equal(t, keep.DropDamaged && strings.Contains(letters.String(), "g"), gone, where)
			case 'u':
				require.Equal(t, keep.DropUnfinished && strings.Contains(letters.String(), "g") && i > 1, gone, where)
			default:
				require.False(t, gone, where)
			}
		}
	}
}

// Two concurrent calls of Retain have the same result as one.
func TestRetainTwice(t *testing.T) {
	s := newRetentionFixture(t, "gggdg")
	done := make(chan error, 2)
	for range 2 {
		go func() {
			_, err := backup.ApplyRetentionPolicy(t.Context(), s.memoryStore, info.Host,
				backup.RetentionPolicy{KeepLast: 2, DropDamaged: true}, backup.AsOf(s.now))
			done <- err
		}()
	}
	for range 2 {
		if err := <-done; err != nil { // one may find that the other was there first
			require.Contains(t, []lifecycle.Kind{lifecycle.Conflict, lifecycle.Unavailable},
				lifecycle.KindOf(err), "%v", err)
		}
	}
	require.Equal(t, "++---", s.describeRemaining())
}

func TestBackupWithoutFilesReplacesNoOther(t *testing.T) {
	s := newRetentionFixture(t, "eegg")
	results, err := backup.ApplyRetentionPolicy(t.Context(), s, info.Host, backup.RetentionPolicy{KeepLast: 1},
		backup.AsOf(s.now), backup.AllowEmpty())
	require.NoError(t, err)
	require.Equal(t, "ppgG", formatRetentionResults(results))

	s = newRetentionFixture(t, "pe") // a host without files
	results, err = backup.ApplyRetentionPolicy(t.Context(), s, info.Host, backup.RetentionPolicy{KeepLast: 1},
		backup.AsOf(s.now), backup.AllowEmpty())
	require.NoError(t, err)
	require.Equal(t, "pp", formatRetentionResults(results))
}
