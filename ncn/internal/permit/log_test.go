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
	refusedOrder := func(order string) func(*fixture) {
		return func(f *fixture) { f.Log.IsRefused = func(_ context.Context, run string) bool { return run == order } }
	}
	unknown := func(f *fixture) { f.entry.Installation = Unknown }
	tests := []struct {
		name      string
		changes   with
		hasBooted bool
		err       error
	}{
		{name: "no boot", changes: with{granted}},
		{name: "boot", changes: with{granted, bootScriptFetched}, hasBooted: true},
		{
			name:      "installer has lost its history",
			changes:   with{granted, func(f *fixture) { f.fetch-- }},
			hasBooted: true,
		},
		{name: "no permit", changes: with{newestEntry(0, "", ""), bootScriptFetched}},
		{name: "spent", changes: with{spent, bootScriptFetched}},
		{name: "order refused", changes: with{granted, bootScriptFetched, refusedOrder("run")}},
		{
			name:      "another order refused",
			changes:   with{granted, bootScriptFetched, refusedOrder("earlier")},
			hasBooted: true,
		},
		{
			name:      "order refused, installation unknown",
			changes:   with{granted, bootScriptFetched, refusedOrder("run"), unknown},
			hasBooted: true,
		},
		{name: "no installer", changes: with{granted, func(f *fixture) { f.Log.LastFetch = nil }}, hasBooted: true},
		{name: "installer sees no boots", changes: with{blindInstaller, granted}, hasBooted: true},
		{name: "installer down", changes: with{granted, installerDown}, hasBooted: true, err: retried},
		{name: "listing fails", changes: with{storeDown}, err: retried},
		{name: "opening fails", changes: with{func(f *fixture) { f.store.GetErr = retried }}, err: retried},
		{name: "reading fails", changes: with{func(f *fixture) { f.store.ReadErr = retried }}, err: retried},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, ctx := newFixture(t, tt.changes...)

			state, err := f.Log.Read(ctx)

			require.ErrorIs(t, err, tt.err)
			require.Equal(t, tt.hasBooted, state.HasBooted)
		})
	}
}

func TestDamagedEntries(t *testing.T) {
	const intact, mistyped = `{"serial":3,"stage":"erased"}`, `{"serial":3,"stage":"erased","unreachable":1}`
	const misplaced = `{"serial":2,"stage":"erased"}`
	format := func(permit, summed string) string {
		return fmt.Sprintf(`{"permit":%s,"sha256":%q}`, permit, checksum([]byte(summed)))
	}
	tests := map[string]string{
		"torn":             format(intact, intact)[:50],
		"wrong sum":        format(intact, misplaced),
		"malformed entry":  `{"sha256":1,` + format(intact, intact)[1:],
		"malformed permit": format(mistyped, mistyped),
		"copy of another":  format(misplaced, misplaced),
	}

	for name, text := range tests {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t)
			f.store.Objects[f.Log.keyOf(3)] = text
			damaged := f.readEntry(t)
			require.Equal(t, Permit{Serial: 3, Stage: Damaged}, damaged)

			f.store.Objects[f.Log.keyOf(3)] = format(intact, intact)
			repaired, err := f.Log.readNewest(ctx, damaged)
			require.NoError(t, err)
			require.Equal(t, Erased, repaired.Stage)
		})
	}
}

func TestAppendAcceptsOnlyItsOwnDuplicate(t *testing.T) {
	tests := map[string]struct {
		entry        Permit
		putErr, want error
	}{
		"repeated request": {entry: Permit{Serial: 3, Run: "run", Stage: Granted}, want: nil},
		"another run":      {entry: Permit{Serial: 3, Run: "later", Stage: Granted}, want: lifecycle.Conflict},
		"another stage":    {entry: Permit{Serial: 3, Run: "run", Stage: Erased}, want: lifecycle.Conflict},
		"store down":       {entry: Permit{Serial: 4, Run: "run", Stage: Granted}, putErr: retried, want: retried},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t, granted)
			f.store.PutErr = tt.putErr

			require.ErrorIs(t, f.Log.append(ctx, tt.entry), tt.want)
		})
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
	tests := map[string]struct {
		store    *stub.Store
		required []string
		wantID   string
		wantErr  error
		wantNew  bool
	}{
		"any store":          {store: stub.NewStore(), required: []string{""}, wantID: stub.StoreID},
		"the required store": {store: stub.NewStore(), required: []string{stub.StoreID}, wantID: stub.StoreID},
		"foreign":            {store: stub.NewStore(), required: []string{stub.StoreID, "", "other"}, wantErr: refused},
		"not mounted":        {store: &stub.Store{}, required: []string{stub.StoreID}, wantErr: refused},
		"new":                {store: &stub.Store{}, wantErr: ErrNewStore, wantNew: true},
		"down":               {store: &stub.Store{GetErr: retried}, wantErr: retried},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			id, err := CheckStore(t.Context(), tt.store, tt.required...)

			require.ErrorIs(t, err, tt.wantErr)
			require.Equal(t, tt.wantNew, errors.Is(err, ErrNewStore), "%v", err)
			require.Equal(t, tt.wantID, id)
		})
	}
}
