package permit

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
)

func TestReadReportsBootsUnderThePermit(t *testing.T) {
	refusedOrder := func(order string) func(*scene) {
		return func(s *scene) { s.Log.IsRefused = func(_ context.Context, run string) bool { return run == order } }
	}
	unknown := func(s *scene) { s.entry.Installation = Unknown }
	for _, tt := range []struct {
		name      string
		changes   with
		hasBooted bool
		err       error
	}{
		{"no boot", with{granted}, false, nil},
		{"boot", with{granted, fetched}, true, nil},
		{"installer has lost its history", with{granted, func(s *scene) { s.fetch-- }}, true, nil},
		{"no permit", with{logged(0, "", ""), fetched}, false, nil},
		{"spent", with{spent, fetched}, false, nil},
		{"order refused", with{granted, fetched, refusedOrder("run")}, false, nil},
		{"another order refused", with{granted, fetched, refusedOrder("earlier")}, true, nil},
		{"order refused, installation unknown", with{granted, fetched, refusedOrder("run"), unknown}, true, nil},
		{"no installer", with{granted, func(s *scene) { s.Log.LastFetch = nil }}, true, nil},
		{"installer sees no boots", with{blindInstaller, granted}, true, nil},
		{"installer down", with{granted, installerDown}, true, retried},
		{"listing fails", with{storeDown}, false, retried},
		{"opening fails", with{func(s *scene) { s.store.GetErr = retried }}, false, retried},
		{"reading fails", with{func(s *scene) { s.store.ReadErr = retried }}, false, retried},
	} {
		s, ctx := newScene(t, tt.changes...)
		state, err := s.Log.Read(ctx)
		require.ErrorIs(t, err, tt.err, tt.name)
		require.Equal(t, tt.hasBooted, state.HasBooted, tt.name)
	}
}

func TestDamagedEntries(t *testing.T) {
	const intact, mistyped = `{"serial":3,"stage":"erased"}`, `{"serial":3,"stage":"erased","unreachable":1}`
	const misplaced = `{"serial":2,"stage":"erased"}`
	format := func(permit, summed string) string {
		return fmt.Sprintf(`{"permit":%s,"sha256":%q}`, permit, checksum([]byte(summed)))
	}
	for name, text := range map[string]string{
		"torn":             format(intact, intact)[:50],
		"wrong sum":        format(intact, misplaced),
		"malformed entry":  `{"sha256":1,` + format(intact, intact)[1:],
		"malformed permit": format(mistyped, mistyped),
		"copy of another":  format(misplaced, misplaced),
	} {
		s, ctx := newScene(t)
		s.store.Objects[s.Log.keyOf(3)] = text
		damaged := s.readEntry(t)
		require.Equal(t, Permit{Serial: 3, Stage: Damaged}, damaged, name)

		s.store.Objects[s.Log.keyOf(3)] = format(intact, intact)
		repaired, err := s.Log.readNewest(ctx, damaged)
		require.NoError(t, err)
		require.Equal(t, Erased, repaired.Stage, name)
	}
}

func TestAppendAcceptsOnlyItsOwnDuplicate(t *testing.T) {
	for name, tt := range map[string]struct {
		entry        Permit
		putErr, want error
	}{
		"repeated request": {Permit{Serial: 3, Run: "run", Stage: Granted}, nil, nil},
		"another run":      {Permit{Serial: 3, Run: "later", Stage: Granted}, nil, lifecycle.Conflict},
		"another stage":    {Permit{Serial: 3, Run: "run", Stage: Erased}, nil, lifecycle.Conflict},
		"store down":       {Permit{Serial: 4, Run: "run", Stage: Granted}, retried, retried},
	} {
		s, ctx := newScene(t, granted)
		s.store.PutErr = tt.putErr
		require.ErrorIs(t, s.Log.append(ctx, tt.entry), tt.want, name)
	}
}

func TestNewestSerials(t *testing.T) {
	store := stub.NewStore()
	for _, key := range []string{"w1/00000010.json", "w1/9.json", "w2/00000001.json", "w3/notes"} {
		store.Objects[rootPrefix+key] = ""
	}
	serials, err := NewestSerials(t.Context(), store)
	require.NoError(t, err)
	require.Equal(t, map[string]int{"w1": 10, "w2": 1}, serials)
}

func TestCheckStore(t *testing.T) {
	for name, tt := range map[string]struct {
		store  *stub.Store
		wanted []string
		want   error
	}{
		"any store":        {stub.NewStore(), []string{""}, nil},
		"the wanted store": {stub.NewStore(), []string{stub.StoreID}, nil},
		"foreign":          {stub.NewStore(), []string{stub.StoreID, "", "other"}, refused},
		"not mounted":      {&stub.Store{}, []string{stub.StoreID}, refused},
		"new":              {&stub.Store{}, nil, ErrNewStore},
		"down":             {&stub.Store{GetErr: retried}, nil, retried},
	} {
		id, err := CheckStore(t.Context(), tt.store, tt.wanted...)
		require.ErrorIs(t, err, tt.want, name)
		require.Equal(t, errors.Is(tt.want, ErrNewStore), errors.Is(err, ErrNewStore), name)
		require.Equal(t, tt.want == nil, id == stub.StoreID, name)
	}
}
