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

// runInSynctest runs a subtest with its own clock.
func runInSynctest(t *testing.T, name string, f func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func setMeta(key string, value any) func(*bss.Entry) error {
	return func(e *bss.Entry) error { return bss.SetMetaData(e, key, value) }
}

func TestUpdateSendsOnlyWhatChanged(t *testing.T) {
	for _, tc := range []struct {
		name string
		edit func(*bss.Entry) error
		want []bss.Patch
	}{
		{"nothing", func(*bss.Entry) error { return nil }, nil},
		{"the same value", setMeta("nested.a", "1"), nil},
		{"the same number", setMeta("mtu", 1376.0), nil},
		{"kernel", func(e *bss.Entry) error { e.Kernel = "k"; return nil }, []bss.Patch{{Host: xname, Kernel: "k"}}},
		{
			"params", func(e *bss.Entry) error { e.Params = "metal.no-wipe=1"; return nil },
			[]bss.Patch{{Host: xname, Params: "metal.no-wipe=1"}},
		},
		{
			"deep", setMeta("nested.b", "3"),
			[]bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"nested":{"b":"3"}}}`)}},
		},
		{"delete", func(e *bss.Entry) error { return bss.DeleteMetaData(e, "nested.b") },
			[]bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"nested":{"b":null}}}`)}}},
		{"delete a whole part", func(e *bss.Entry) error { e.CloudInit.UserData = nil; return nil },
			[]bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"user-data":{"hostname":null,"runcmd":null}}`)}}},
		{"array", func(e *bss.Entry) error { return bss.SetUserData(e, "runcmd", []string{"one", "two"}) },
			[]bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"user-data":{"runcmd":["one","two"]}}`)}}},
		{
			"object becomes scalar", setMeta("nested", 7),
			[]bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"nested":7}}`)}},
		},
		{"scalar becomes object", setMeta("mtu", map[string]int{"x": 1}),
			[]bss.Patch{{Host: xname, CloudInit: json.RawMessage(`{"meta-data":{"mtu":{"x":1}}}`)}}},
	} {
		runInSynctest(t, tc.name, func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			require.NoError(t, bss.Update(t.Context(), api, xname, tc.edit))
			require.Empty(t, cmp.Diff(tc.want, api.writes))
			want := newWorkerEntry()
			require.NoError(t, tc.edit(&want))
			require.NoError(t, bss.Update(t.Context(), api, xname, tc.edit), "it is idempotent")
			require.Len(t, api.writes, len(tc.want))
		})
	}
}

func TestUpdateRefuses(t *testing.T) {
	for name, edit := range map[string]func(*bss.Entry) error{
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
		"what is not JSON":  func(e *bss.Entry) error { e.CloudInit.MetaData["n"] = make(chan int); return nil },
		"what edit refuses": func(*bss.Entry) error { return lifecycle.Invalid.Errorf("no") },
		"null next to a real": func(e *bss.Entry) error {
			e.Kernel = "k"
			e.CloudInit.MetaData["mtu"] = nil
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			require.ErrorIs(t, bss.Update(t.Context(), api, xname, edit), lifecycle.Invalid)
			require.Empty(t, api.writes, "nothing is written")
		})
	}
	api := newFakeService(newWorkerEntry())
	same := func(*bss.Entry) error { return nil }
	require.ErrorIs(t, bss.Update(t.Context(), nil, xname, same), lifecycle.Invalid)
	require.ErrorIs(t, bss.Update(t.Context(), api, "a,b", same), lifecycle.Invalid)
	require.ErrorIs(t, bss.Update(t.Context(), api, xname, nil), lifecycle.Invalid)
	require.ErrorContains(t, bss.Update(t.Context(), api, "x1c0s0b0n0", same), "check the xname")
}

func TestUpdateRepairsLostWrites(t *testing.T) {
	for lost := range 10 {
		t.Run(fmt.Sprint(lost), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api := newFakeService(newWorkerEntry())
				api.lose = lost
				start := time.Now()
				err := bss.Update(t.Context(), api, xname, setMeta("a.b", "secret-value"))
				require.Less(t, time.Since(start), 40*time.Second)
				if lost < 8 {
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
				require.Len(t, api.writes, 8)
			})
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
	for name, kind := range map[string]lifecycle.Kind{
		"unknown": lifecycle.Unknown, "unavailable": lifecycle.Unavailable,
	} {
		runInSynctest(t, name+", it happened", func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.onPatch = func(_ int, apply func() error) error {
				return errors.Join(lifecycle.Wrap(kind.Errorf("lost"), xname), apply())
			}
			require.NoError(t, bss.Update(t.Context(), api, xname, setMeta("mine", "here")))
			require.Len(t, api.writes, 1, "it is not sent again")
		})
		t.Run(name+", it did not happen", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api := newFakeService(newWorkerEntry())
				api.onPatch = func(n int, apply func() error) error {
					require.Equal(t, 2*n-1, api.gets, "a look precedes each sending")
					if n == 1 {
						return lifecycle.Wrap(kind.Errorf("lost"), xname)
					}
					return apply()
				}
				err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))
				require.NoError(t, err)
				require.Len(t, api.writes, 2)
			})
		})
		t.Run(name+", for ever", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api := newFakeService(newWorkerEntry())
				api.onPatch = func(int, func() error) error { return lifecycle.Wrap(kind.Errorf("lost"), xname) }
				err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))
				require.Equal(t, kind, lifecycle.KindOf(err))
				require.ErrorContains(t, err, "meta-data.mine")
				require.Len(t, api.writes, 8)
			})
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
	t.Run("out of reach", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			api := newFakeService(newWorkerEntry())
			api.onGet = func(n int, e bss.Entry) (bss.Entry, error) {
				if n > 1 {
					return e, lifecycle.Wrap(lifecycle.Unavailable.Errorf("down"), xname)
				}
				return e, nil
			}
			err := bss.Update(t.Context(), api, xname, setMeta("mine", "here"))
			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err))
			require.Len(t, api.writes, 1, "nothing is sent again unseen")
		})
	})
	t.Run("out of reach for a while", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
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
	t.Run("canceled between attempts", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 520*time.Millisecond) // in the first pause
			defer cancel()
			api := newFakeService(newWorkerEntry())
			api.lose = 100
			err := bss.Update(ctx, api, xname, setMeta("mine", "here"))
			require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
			require.ErrorContains(t, err, "meta-data.mine")
		})
	})
}

// A patch contains only changed fields, so that fields that this version does not know are kept.
func TestUpdateKeepsUnknownFields(t *testing.T) {
	h := &fixedEntryHandler{
		body: `{"hosts":["` + xname +
			`"],"params":"a=1","future":{"x":1},"cloud-init":{"meta-data":{"big":12345678901234567890},"phone-home":{"pub_key_dsa":"d"}}}`,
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
	runInSynctest(t, "canceled before it was looked at again", func(t *testing.T) {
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
	count := func(e bss.Entry) (survived int) {
		for i := range n {
			if _, ok := bss.GetMetaData(e, fmt.Sprintf("key-%d", i)); ok {
				survived++
			}
		}
		return survived
	}
	each := func(f func(i int)) {
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() { f(i) })
		}
		wg.Wait()
	}
	synctest.Test(t, func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		each(func(i int) {
			p := bss.Patch{Host: xname, CloudInit: json.RawMessage(fmt.Sprintf(`{"meta-data":{"key-%d":"x"}}`, i))}
			require.NoError(t, api.Patch(t.Context(), p))
		})
		require.Less(t, count(api.storedEntry(xname)), n, "the double must race, or this test shows nothing")
	})
	synctest.Test(t, func(t *testing.T) {
		api := lockingService{fakeService: newFakeService(newWorkerEntry())}
		each(func(i int) {
			require.NoError(t, bss.Update(t.Context(), &api, xname, setMeta(fmt.Sprintf("key-%d", i), "x")))
		})
		require.Equal(t, n, count(api.storedEntry(xname)))
		require.Equal(t, n, api.countPatches(), "with a lock, none is written twice")
	})
	synctest.Test(t, func(t *testing.T) {
		api := newFakeService(newWorkerEntry())
		client := newClientForHandler(api.newHandler())
		each(func(i int) {
			require.NoError(t, bss.Update(t.Context(), client, xname, setMeta(fmt.Sprintf("key-%d", i), "x")))
		})
		require.Equal(t, n, count(api.storedEntry(xname)))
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
