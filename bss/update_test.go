package bss_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

const maxAttempts = 8 // of Update

// runInSynctest runs a subtest with its own clock.
func runInSynctest(t *testing.T, name string, f func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func setMeta(key string, value any) func(*bss.Entry) error {
	return func(e *bss.Entry) error { return bss.SetMetaData(e, key, value) }
}

func TestUpdateSendsOnlyWhatChanged(t *testing.T) {
	tests := []struct {
		name string
		edit func(*bss.Entry) error
		want []bss.Patch
	}{
		{name: "nothing", edit: func(*bss.Entry) error { return nil }, want: nil},
		{name: "the same value", edit: setMeta("nested.a", "1"), want: nil},
		{name: "the same number", edit: setMeta("mtu", 1376.0), want: nil},
		{
			name: "kernel",
			edit: func(e *bss.Entry) error { e.Kernel = "k"; return nil },
			want: []bss.Patch{{Host: xname, Kernel: "k"}},
		},
		{
			name: "params",
			edit: func(e *bss.Entry) error { e.Params = "metal.no-wipe=1"; return nil },
			want: []bss.Patch{{Host: xname, Params: "metal.no-wipe=1"}},
		},
		{
			name: "deep",
			edit: setMeta("nested.b", "3"),
			want: []bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"nested":{"b":"3"}}}`)}},
		},
		{
			name: "delete",
			edit: func(e *bss.Entry) error { return bss.DeleteMetaData(e, "nested.b") },
			want: []bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"nested":{"b":null}}}`)}},
		},
		{
			name: "delete a whole part",
			edit: func(e *bss.Entry) error { e.CloudInit.UserData = nil; return nil },
			want: []bss.Patch{
				{Host: xname, CloudInit: json.RawMessage(`{"user-data":{"hostname":null,"runcmd":null}}`)},
			},
		},
		{
			name: "array",
			edit: func(e *bss.Entry) error { return bss.SetUserData(e, "runcmd", []string{"one", "two"}) },
			want: []bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"user-data":{"runcmd":["one","two"]}}`)}},
		},
		{
			name: "object becomes scalar",
			edit: setMeta("nested", 7),
			want: []bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"nested":7}}`)}},
		},
		{
			name: "scalar becomes object",
			edit: setMeta("mtu", map[string]int{"x": 1}),
			want: []bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"mtu":{"x":1}}}`)}},
		},
	}
	for _, tt := range tests {
		runInSynctest(t, tt.name, func(t *testing.T) {
			api := newFakeService(newWorkerEntry())

			require.NoError(t, bss.Update(t.Context(), api, xname, tt.edit))

			require.Empty(t, cmp.Diff(tt.want, api.writes))

			require.NoError(t, bss.Update(t.Context(), api, xname, tt.edit), "it is idempotent")
			require.Len(t, api.writes, len(tt.want))
		})
	}
}

func TestUpdateRefuses(t *testing.T) {
	tests := map[string]func(*bss.Entry) error{
		"clearing params": func(e *bss.Entry) error { e.Params = ""; return nil },
		"clearing kernel": func(e *bss.Entry) error { e.Kernel = ""; return nil },
		"clearing initrd": func(e *bss.Entry) error { e.Initrd = ""; return nil },
		"a newline":       func(e *bss.Entry) error { e.Params += "\nchain http://elsewhere"; return nil },
		"another host":    func(e *bss.Entry) error { e.Hosts = []string{bss.Global}; return nil },
		"macs":            func(e *bss.Entry) error { e.MACs = []string{"98:03:9b:bb:a9:94"}; return nil },
		"nids":            func(e *bss.Entry) error { e.NIDs = []int32{1}; return nil },
		"phone-home":      func(e *bss.Entry) error { e.CloudInit.PhoneHome.RSA = "k"; return nil },
		"null":            func(e *bss.Entry) error { e.CloudInit.MetaData["mtu"] = nil; return nil },
		"null deep inside": func(e *bss.Entry) error {
			e.CloudInit.MetaData["n"] = map[string]any{"x": map[string]any{"y": nil}}
			return nil
		},
		"not JSON":   func(e *bss.Entry) error { e.CloudInit.MetaData["n"] = make(chan int); return nil },
		"edit fails": func(*bss.Entry) error { return lifecycle.Invalid.Errorf("no") },
		"null and a valid change": func(e *bss.Entry) error {
			e.Kernel = "k"
			e.CloudInit.MetaData["mtu"] = nil
			return nil
		},
	}
	for name, edit := range tests {
		t.Run(name, func(t *testing.T) {
			api := newFakeService(newWorkerEntry())

			require.ErrorIs(t, bss.Update(t.Context(), api, xname, edit), lifecycle.Invalid)
			require.Empty(t, api.writes, "nothing is written")
		})
	}

	t.Run("invalid arguments", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		noChange := func(*bss.Entry) error { return nil }

		require.ErrorIs(t, bss.Update(t.Context(), nil, xname, noChange), lifecycle.Invalid)
		require.ErrorIs(t, bss.Update(t.Context(), api, "a,b", noChange), lifecycle.Invalid)
		require.ErrorIs(t, bss.Update(t.Context(), api, xname, nil), lifecycle.Invalid)
		require.ErrorContains(t, bss.Update(t.Context(), api, "x1c0s0b0n0", noChange), "check the xname")
	})
}

func TestUpdateRepairsLostWrites(t *testing.T) {
	for lost := range maxAttempts + 2 {
		runInSynctest(t, fmt.Sprint(lost, " lost"), func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.losePatches = lost
			start := time.Now()

			err := bss.Update(t.Context(), api, xname, setMeta("a.b", "secret-value"))

			require.Less(t, time.Since(start), 40*time.Second)
			if lost < maxAttempts {
				require.NoError(t, err)
				got, _ := bss.GetMetaData(api.storedEntry(xname), "a.b")
				require.Equal(t, "secret-value", got)
				require.Len(t, api.writes, lost+1)
				return
			}

			require.ErrorIs(t, err, lifecycle.Conflict)
			require.ErrorContains(t, err, "meta-data.a")
			require.ErrorContains(t, err, "whether the service drops this field")
			require.NotContains(t, err.Error(), "secret-value")
			require.Len(t, api.writes, maxAttempts)
		})
	}
}

func TestUpdateRepairsOverwrittenFields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		api.onPatch = func(n int, apply func() error) error {
			stale := api.storedEntry(xname)
			require.NoError(t, apply())
			if n == 1 { // a PUT of the whole entry, as csi does it
				stale.Kernel = "theirs"
				require.NoError(t, api.Put(context.Background(), stale))
			}
			return nil
		}

		require.NoError(t, bss.Update(t.Context(), api, xname, setMeta("mine", "here")))

		e := api.storedEntry(xname)
		got, _ := bss.GetMetaData(e, "mine")
		require.Equal(t, "here", got)
		require.Equal(t, "theirs", e.Kernel, "their change stays")
	})
}

var errLost = lifecycle.Wrap(lifecycle.Unknown.Errorf("the response was lost"), xname)

func TestUpdateReadsBackAfterLostReply(t *testing.T) {
	kinds := map[string]lifecycle.Kind{
		"unknown": lifecycle.Unknown, "unavailable": lifecycle.Unavailable,
	}
	for name, kind := range kinds {
		runInSynctest(t, name+", it happened", func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.onPatch = func(_ int, apply func() error) error {
				return errors.Join(lifecycle.Wrap(kind.Errorf("lost"), xname), apply())
			}

			require.NoError(t, bss.Update(t.Context(), api, xname, setMeta("mine", "here")))

			require.Len(t, api.writes, 1, "it is not sent again")
		})

		runInSynctest(t, name+", it did not happen", func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.onPatch = func(n int, apply func() error) error {
				require.Equal(t, 2*n-1, api.gets, "the entry is read before and after each patch")
				if n == 1 {
					return lifecycle.Wrap(kind.Errorf("lost"), xname)
				}
				return apply()
			}

			err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))

			require.NoError(t, err)
			require.Len(t, api.writes, 2)
		})

		runInSynctest(t, name+", for ever", func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.onPatch = func(int, func() error) error { return lifecycle.Wrap(kind.Errorf("lost"), xname) }

			err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))

			require.Equal(t, kind, lifecycle.KindOf(err))
			require.ErrorContains(t, err, "meta-data.mine")
			require.Len(t, api.writes, maxAttempts)
		})
	}

	t.Run("refused", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		api.onPatch = func(int, func() error) error { return lifecycle.Wrap(lifecycle.Denied.Errorf("no"), xname) }

		require.ErrorIs(t, bss.Update(t.Context(), api, xname, setMeta("mine", "here")), lifecycle.Denied)
		require.Len(t, api.writes, 1)
	})
}

func TestUpdateThatCannotBeReadBackIsUnknown(t *testing.T) {
	runInSynctest(t, "unreachable", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		api.onGet = func(n int, e bss.Entry) (bss.Entry, error) {
			if n > 1 {
				return e, lifecycle.Wrap(lifecycle.Unavailable.Errorf("down"), xname)
			}
			return e, nil
		}

		err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))

		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err))
		require.Len(t, api.writes, 1, "the patch is not repeated without a read")
	})

	runInSynctest(t, "unreachable for a while", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		api.onGet = func(n int, e bss.Entry) (bss.Entry, error) {
			if n > 1 && n < 5 {
				return e, lifecycle.Wrap(lifecycle.Unavailable.Errorf("down"), xname)
			}
			return e, nil
		}

		require.NoError(t, bss.Update(t.Context(), api, xname, setMeta("mine", "here")))
		require.Len(t, api.writes, 1)
	})

	runInSynctest(t, "denied", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		api.onGet = func(n int, e bss.Entry) (bss.Entry, error) {
			if n > 1 {
				return e, lifecycle.Wrap(lifecycle.Denied.Errorf("expired"), xname)
			}
			return e, nil
		}

		err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))

		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err))
	})

	t.Run("canceled while it was sent", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		api := newFakeService(newWorkerEntry())
		api.onPatch = func(int, func() error) error { cancel(); return errLost }

		err := bss.Update(ctx, api, xname, setMeta("mine", "here"))

		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err))
		require.ErrorIs(t, err, context.Canceled)
	})

	runInSynctest(t, "canceled between attempts", func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 520*time.Millisecond) // after the 500 ms settle time
		defer cancel()
		api := newFakeService(newWorkerEntry())
		api.losePatches = 100

		err := bss.Update(ctx, api, xname, setMeta("mine", "here"))

		require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "meta-data.mine")
	})
}

// A patch contains only changed fields, so that fields that this version does not know are kept.
func TestUpdateKeepsUnknownFields(t *testing.T) {
	h := &fixedEntryHandler{
		body: `{"hosts":["` + xname + `"],"params":"a=1","future":{"x":1},` +
			`"cloud-init":{"meta-data":{"big":12345678901234567890},"phone-home":{"pub_key_dsa":"d"}}}`,
	}

	require.NoError(t, bss.Update(t.Context(), newClientForHandler(h), xname, setMeta("new", "v")))

	require.Equal(t, []string{`{"hosts":["` + xname + `"],"cloud-init":{"meta-data":{"new":"v"}}}`}, h.patches)
}

// Update notices that the service has overwritten a change shortly after it was stored.
func TestUpdateRepeatsAnOverwrittenChange(t *testing.T) {
	for _, late := range []time.Duration{0, 10 * time.Millisecond, 400 * time.Millisecond} {
		runInSynctest(t, late.String(), func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			before := api.storedEntry(xname)
			api.onPatch = func(n int, apply func() error) error {
				if n == 1 {
					time.AfterFunc(late, func() { _ = api.Put(context.Background(), before) })
				}
				return apply()
			}

			require.NoError(t, bss.Update(t.Context(), api, xname, setMeta("mine", "here")))

			got, _ := bss.GetMetaData(api.storedEntry(xname), "mine")
			require.Equal(t, "here", got)
		})
	}

	runInSynctest(t, "canceled before the read-back", func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()

		err := bss.Update(ctx, newFakeService(newWorkerEntry()), xname, setMeta("mine", "here"))

		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "to see whether meta-data.mine stays")
	})
}

// lockingService is a fakeService whose updates run one after the other.
type lockingService struct {
	*fakeService
}

func (s *lockingService) Lock(ctx context.Context, host string) (func(), error) {
	return s.API.Lock(ctx, host)
}

func TestConcurrentUpdatesAllSurvive(t *testing.T) {
	const n = 50
	countSurvivors := func(e bss.Entry) (survived int) {
		for i := range n {
			if _, ok := bss.GetMetaData(e, fmt.Sprintf("key-%d", i)); ok {
				survived++
			}
		}
		return survived
	}
	runConcurrently := func(f func(i int)) {
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() { f(i) })
		}
		wg.Wait()
	}

	runInSynctest(t, "control: raw patches are lost", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())

		runConcurrently(func(i int) {
			p := bss.Patch{Host: xname, CloudInit: json.RawMessage(fmt.Sprintf(`{"meta-data":{"key-%d":"x"}}`, i))}
			require.NoError(t, api.Patch(t.Context(), p))
		})

		survivors := countSurvivors(api.storedEntry(xname))
		require.Less(t, survivors, n, "the fake must lose writes, or this test shows nothing")
	})

	runInSynctest(t, "fake with a lock", func(t *testing.T) {
		api := lockingService{fakeService: newFakeService(newWorkerEntry())}

		runConcurrently(func(i int) {
			require.NoError(t, bss.Update(t.Context(), &api, xname, setMeta(fmt.Sprintf("key-%d", i), "x")))
		})

		require.Equal(t, n, countSurvivors(api.storedEntry(xname)))
		require.Equal(t, n, api.countPatches(), "with a lock, none is written twice")
	})

	runInSynctest(t, "HTTP client", func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		client := newClientForHandler(api.newHandler())

		runConcurrently(func(i int) {
			require.NoError(t, bss.Update(t.Context(), client, xname, setMeta(fmt.Sprintf("key-%d", i), "x")))
		})

		require.Equal(t, n, countSurvivors(api.storedEntry(xname)))
	})
}

// Some versions of OpenCHAMI/bss respond to the PATCH of an existing entry with 404 or 400. The
// workaround is Put, which loses cloud-init data in those versions.
func TestUpdateExplainsARefusedPatch(t *testing.T) {
	for _, kind := range []lifecycle.Kind{lifecycle.NotFound, lifecycle.Invalid} {
		runInSynctest(t, string(kind), func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.onPatch = func(int, func() error) error { return kind.Errorf("refused") }

			err := bss.Update(t.Context(), api, xname, func(e *bss.Entry) error { e.Kernel = "k"; return nil })

			require.ErrorIs(t, err, kind)
			require.ErrorContains(t, err, "OpenCHAMI/bss")
			require.ErrorContains(t, err, "kernel")
			require.ErrorContains(t, err, "drop its cloud-init data")
		})
	}
}
