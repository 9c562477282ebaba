package bsstest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/conformance"
)

// Harness is the API under test, plus a function for the one operation that the API does not offer.
type Harness struct {
	API bss.API // must be empty
	// Fetch fetches an endpoint as a node would. Nil skips the check that fetches are recorded.
	Fetch func(ctx context.Context, host, endpoint string) error
}

// Run runs all checks, calling open for a new Harness each time.
func Run(tb lifecycle.TB, open func() Harness) {
	tb.Helper()
	for _, c := range listChecks() {
		c.run(conformance.WithPrefix(tb, c.name), open())
	}
}

type check struct {
	name string
	run  func(lifecycle.TB, Harness)
}

func listChecks() []check {
	return []check{
		{"a missing entry is NotFound", testMissingEntry},
		{"bad names are Invalid", testInvalidNames},
		{"a canceled context is an error", testCanceledContext},
		{"put creates Global and nodes", testPutCreates},
		{"put replaces everything", testPutReplaces},
		{"put needs exactly one host", testPutNeedsOneHost},
		{"patch changes only what it names", testPatchScalars},
		{"patch does not clear", testPatchDoesNotClear},
		{"cloud-init is a merge patch", testPatchMergesCloudInit},
		{"a null part is ignored", testPatchIgnoresNull},
		{"an object takes the place of a scalar, and back", testPatchChangesValueType},
		{"numbers keep their text", testNumbersKeepText},
		{"callers may change returned entries", testEntriesAreCopied},
		{"never fetched is 0", testLastFetch},
		{"update writes and reads back", testUpdate},
		{"concurrent updates all survive", testConcurrentUpdates},
		{"a host has one lock", testLock},
		{"arm and disarm", testArmAndDisarm},
	}
}

const node = "x3000c0s7b0n0"

func newSampleEntry() bss.Entry {
	return bss.Entry{
		Hosts:  []string{node},
		Params: "console=tty0 console=ttyS0,115200 metal.server=s3://boot-images/a/rootfs metal.no-wipe=1 rd.luks",
		Kernel: "s3://boot-images/a/kernel",
		Initrd: "s3://boot-images/a/initrd",
		CloudInit: bss.CloudInit{
			MetaData: map[string]any{
				"shasta-role": "ncn-worker", "wipe": "no", "nested": map[string]any{"a": "1", "b": "2"},
			},
			UserData: map[string]any{"hostname": "ncn-w001", "runcmd": []any{"one", "two"}},
		},
	}
}

func mustPut(tb lifecycle.TB, api bss.API, e bss.Entry) {
	tb.Helper()
	if err := api.Put(tb.Context(), e); err != nil {
		tb.Fatalf("Put: %v", err)
	}
}

func mustPatch(tb lifecycle.TB, api bss.API, p bss.Patch) {
	tb.Helper()
	if err := api.Patch(tb.Context(), p); err != nil {
		tb.Fatalf("Patch: %v", err)
	}
}

// assertStoredEntry compares the entry of a host with e. Empty and missing maps are equal.
func assertStoredEntry(tb lifecycle.TB, api bss.API, e bss.Entry) {
	tb.Helper()
	got, err := api.Get(tb.Context(), e.Hosts[0])
	if err != nil {
		tb.Fatalf("Get: %v", err)
	}
	if g, w := mustMarshalEntry(tb, got), mustMarshalEntry(tb, e); g != w {
		tb.Errorf("Get:\n got %s\nwant %s", g, w)
	}
}

func mustMarshalEntry(tb lifecycle.TB, e bss.Entry) string {
	tb.Helper()
	b, err := json.Marshal(e)
	if err != nil {
		tb.Fatalf("entry is not JSON: %v", err)
	}
	return string(b)
}

func assertErrorKind(tb lifecycle.TB, what string, err error, kind lifecycle.Kind) {
	tb.Helper()
	if !errors.Is(err, kind) {
		tb.Errorf("%s: got error %v, want one of kind %q", what, err, kind)
	}
}

func testMissingEntry(tb lifecycle.TB, h Harness) {
	ctx := tb.Context()
	_, err := h.API.Get(ctx, node)
	assertErrorKind(tb, "Get", err, lifecycle.NotFound)

	err = h.API.Patch(ctx, bss.Patch{Host: node, Params: "a=b"})
	assertErrorKind(tb, "Patch", err, lifecycle.NotFound)
	_, err = h.API.Get(ctx, node)
	assertErrorKind(tb, "Get after Patch", err, lifecycle.NotFound)

	err = bss.Update(ctx, h.API, node, func(e *bss.Entry) error { e.Params = "a=b"; return nil })
	assertErrorKind(tb, "Update", err, lifecycle.NotFound)
}

func testInvalidNames(tb lifecycle.TB, h Harness) {
	ctx := tb.Context()
	mustPut(tb, h.API, newSampleEntry())

	for _, host := range []string{"", node + ",Global", "a b", "../x", "x\n"} {
		_, err := h.API.Get(ctx, host)
		assertErrorKind(tb, fmt.Sprintf("Get(%q)", host), err, lifecycle.Invalid)
		err = h.API.Patch(ctx, bss.Patch{Host: host, Params: "a=b"})
		assertErrorKind(tb, fmt.Sprintf("Patch(%q)", host), err, lifecycle.Invalid)
		err = h.API.Put(ctx, bss.Entry{Hosts: []string{host}})
		assertErrorKind(tb, fmt.Sprintf("Put(%q)", host), err, lifecycle.Invalid)
	}

	assertStoredEntry(tb, h.API, newSampleEntry())
}

func testCanceledContext(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())
	ctx, cancel := context.WithCancel(tb.Context())
	cancel()

	_, err := h.API.Get(ctx, node)
	assertErrorKind(tb, "Get", err, lifecycle.Canceled)
}

func testPutCreates(tb lifecycle.TB, h Harness) {
	global := bss.Entry{
		Hosts:     []string{bss.Global},
		CloudInit: bss.CloudInit{MetaData: map[string]any{"first-master-hostname": "ncn-m001"}},
	}
	mustPut(tb, h.API, global)
	mustPut(tb, h.API, newSampleEntry())

	assertStoredEntry(tb, h.API, global)
	assertStoredEntry(tb, h.API, newSampleEntry())
}

func testPutReplaces(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())

	only := bss.Entry{Hosts: []string{node}, Params: "only=this"}
	mustPut(tb, h.API, only)
	assertStoredEntry(tb, h.API, only)
}

func testPutNeedsOneHost(tb lifecycle.TB, h Harness) {
	assertErrorKind(tb, "Put without a host", h.API.Put(tb.Context(), bss.Entry{Params: "a=b"}), lifecycle.Invalid)
	assertErrorKind(tb, "Put with two", h.API.Put(tb.Context(), bss.Entry{Hosts: []string{node, bss.Global}}),
		lifecycle.Invalid)

	_, err := h.API.Get(tb.Context(), node)
	assertErrorKind(tb, "Get", err, lifecycle.NotFound)
}

func testPatchScalars(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())

	e := newSampleEntry()
	e.Params = "metal.no-wipe=0 rd.luks"
	mustPatch(tb, h.API, bss.Patch{Host: node, Params: e.Params})
	assertStoredEntry(tb, h.API, e)

	e.Kernel, e.Initrd = "s3://boot-images/b/kernel", "s3://boot-images/b/initrd"
	mustPatch(tb, h.API, bss.Patch{Host: node, Kernel: e.Kernel, Initrd: e.Initrd})
	assertStoredEntry(tb, h.API, e)
}

func testPatchDoesNotClear(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())

	mustPatch(tb, h.API, bss.Patch{Host: node})
	assertStoredEntry(tb, h.API, newSampleEntry())

	err := bss.Update(tb.Context(), h.API, node, func(e *bss.Entry) error { e.Params = ""; return nil })
	assertErrorKind(tb, "Update", err, lifecycle.Invalid)
	assertStoredEntry(tb, h.API, newSampleEntry())
}

func testPatchMergesCloudInit(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())

	mustPatch(tb, h.API, bss.Patch{Host: node, CloudInit: json.RawMessage(
		`{"meta-data":{"wipe":null,"nested":{"b":"3","c":"4"},"new":"n"},"user-data":{"runcmd":["three"]}}`)})

	e := newSampleEntry()
	delete(e.CloudInit.MetaData, "wipe")
	e.CloudInit.MetaData["nested"] = map[string]any{"a": "1", "b": "3", "c": "4"}
	e.CloudInit.MetaData["new"] = "n"
	e.CloudInit.UserData["runcmd"] = []any{"three"}
	assertStoredEntry(tb, h.API, e)
}

func testPatchIgnoresNull(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())
	mustPatch(tb, h.API, bss.Patch{Host: node, CloudInit: json.RawMessage(`{"meta-data":null,"user-data":null}`)})
	assertStoredEntry(tb, h.API, newSampleEntry())
}

func testPatchChangesValueType(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())

	mustPatch(tb, h.API, bss.Patch{
		Host: node, CloudInit: json.RawMessage(`{"meta-data":{"wipe":{"osds":"no"},"nested":"flat"}}`),
	})

	e := newSampleEntry()
	e.CloudInit.MetaData["wipe"] = map[string]any{"osds": "no"}
	e.CloudInit.MetaData["nested"] = "flat"
	assertStoredEntry(tb, h.API, e)
}

func testNumbersKeepText(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, bss.Entry{
		Hosts: []string{bss.Global}, CloudInit: bss.CloudInit{MetaData: map[string]any{"mtu": 1376}},
	})
	mustPatch(tb, h.API, bss.Patch{Host: bss.Global, CloudInit: json.RawMessage(`{"meta-data":{"pods":{"max":200}}}`)})

	e, err := h.API.Get(tb.Context(), bss.Global)
	if err != nil {
		tb.Fatalf("Get: %v", err)
	}
	for key, number := range map[string]json.Number{"mtu": "1376", "pods.max": "200"} {
		if got, _ := bss.GetMetaData(e, key); got != any(number) {
			tb.Errorf("%s is %T %v, want json.Number %s", key, got, got, number)
		}
	}
}

func testEntriesAreCopied(tb lifecycle.TB, h Harness) {
	mine := newSampleEntry()
	mustPut(tb, h.API, mine)
	mine.CloudInit.MetaData["nested"].(map[string]any)["a"] = "changed after Put"

	e, err := h.API.Get(tb.Context(), node)
	if err != nil {
		tb.Fatalf("Get: %v", err)
	}
	nested, _ := e.CloudInit.MetaData["nested"].(map[string]any)
	runcmd, _ := e.CloudInit.UserData["runcmd"].([]any)
	if len(nested) == 0 || len(runcmd) == 0 || len(e.Hosts) == 0 {
		tb.Fatalf("Get after Put: the host or cloud-init data are gone: %s", mustMarshalEntry(tb, e))
	}

	nested["a"] = "changed after Get"
	runcmd[0] = "changed"
	e.Hosts[0] = "changed"
	assertStoredEntry(tb, h.API, newSampleEntry())
}

func testLastFetch(tb lifecycle.TB, h Harness) {
	ctx := tb.Context()
	mustPut(tb, h.API, newSampleEntry())

	for _, endpoint := range []string{bss.BootScript, bss.UserData} {
		if at, err := h.API.LastFetchTime(ctx, node, endpoint); at != 0 || err != nil {
			tb.Errorf("LastFetch(%s) before any boot: %d, %v; want 0", endpoint, at, err)
		}
	}

	_, err := h.API.LastFetchTime(ctx, node, "bootscripts")
	assertErrorKind(tb, "LastFetch of an endpoint that is not recorded", err, lifecycle.Invalid)

	if h.Fetch == nil {
		return
	}
	if err := h.Fetch(ctx, node, bss.BootScript); err != nil {
		tb.Fatalf("fetch: %v", err)
	}
	if at, err := h.API.LastFetchTime(ctx, node, bss.BootScript); at <= 0 || err != nil {
		tb.Errorf("LastFetch after a fetch: %d, %v; want Unix seconds", at, err)
	}
	if at, err := h.API.LastFetchTime(ctx, node, bss.UserData); at != 0 || err != nil {
		tb.Errorf("LastFetch of the other endpoint: %d, %v; want 0", at, err)
	}
}

func testUpdate(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())
	edit := func(e *bss.Entry) error {
		e.Kernel = "s3://boot-images/b/kernel"
		return errors.Join(
			bss.SetMetaData(e, "nested.c", []string{"x", "y"}),
			bss.DeleteMetaData(e, "wipe"),
			bss.SetUserData(e, "ntp.enabled", true))
	}

	if err := bss.Update(tb.Context(), h.API, node, edit); err != nil {
		tb.Fatalf("Update: %v", err)
	}

	e := newSampleEntry()
	if err := edit(&e); err != nil {
		tb.Fatalf("edit: %v", err)
	}
	assertStoredEntry(tb, h.API, e)
}

func testConcurrentUpdates(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())
	e := newSampleEntry()

	var wg sync.WaitGroup
	errs := make([]error, 4)
	for i := range errs {
		key := fmt.Sprintf("key-%d", i)
		e.CloudInit.MetaData[key] = "here"
		wg.Go(func() {
			errs[i] = bss.Update(tb.Context(), h.API, node, func(e *bss.Entry) error {
				return bss.SetMetaData(e, key, "here")
			})
		})
	}
	wg.Wait()

	if err := errors.Join(errs...); err != nil {
		tb.Errorf("Update: %v", err)
	}
	assertStoredEntry(tb, h.API, e)
}

func testLock(tb lifecycle.TB, h Harness) {
	unlock, err := h.API.Lock(tb.Context(), node)
	if err != nil {
		tb.Fatalf("Lock: %v", err)
	}
	defer unlock()

	ctx, cancel := context.WithTimeout(tb.Context(), 20*time.Millisecond)
	defer cancel()
	if unlockSecond, err := h.API.Lock(ctx, node); err == nil {
		unlockSecond()
		tb.Errorf("two callers hold the lock of %s", node)
	}
}

func testArmAndDisarm(tb lifecycle.TB, h Harness) {
	mustPut(tb, h.API, newSampleEntry())
	steps := []struct {
		name  string
		do    func(context.Context, bss.API, string) error
		value string
	}{
		{"Arm", bss.ArmDiskWipe, "0"},
		{"Arm again", bss.ArmDiskWipe, "0"},
		{"Disarm", bss.DisarmDiskWipe, "1"},
	}

	for _, step := range steps {
		if err := step.do(tb.Context(), h.API, node); err != nil {
			tb.Fatalf("%s: %v", step.name, err)
		}

		e, err := h.API.Get(tb.Context(), node)
		if err != nil {
			tb.Fatalf("Get: %v", err)
		}
		got := bss.ParseParams(e.Params).Values("metal.no-wipe")
		if !reflect.DeepEqual(got, []string{step.value}) || bss.IsDiskWipeArmed(e) != (step.value == "0") {
			tb.Errorf("%s: metal.no-wipe is %q, armed %t", step.name, got, bss.IsDiskWipeArmed(e))
		}
	}
}
