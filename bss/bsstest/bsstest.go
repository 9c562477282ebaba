package bsstest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/conformance"
)

// TB is the part of testing.TB that the suite uses. Fatalf must not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Check is one test of a [bss.API].
type Check struct {
	Name string
	run  func(tb TB, api bss.API, o options)
}

// Run checks api, which must be empty.
func (c Check) Run(tb TB, api bss.API, opts ...Option) {
	tb.Helper()
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	c.run(tb, api, o)
}

// Option gives the suite abilities that the interface lacks.
type Option func(*options)

type options struct {
	fetch func(ctx context.Context, host, endpoint string) error
}

// WithFetch sets a function that fetches an endpoint as a node would, so that the suite can test
// LastFetch.
func WithFetch(fetch func(ctx context.Context, host, endpoint string) error) Option {
	return func(o *options) { o.fetch = fetch }
}

// Run runs all checks, each on an empty API that open returns.
func Run(tb TB, open func(tb TB) bss.API, opts ...Option) {
	tb.Helper()
	for _, c := range Checks() {
		c.Run(conformance.WithPrefix(tb, c.Name), open(tb), opts...)
	}
}

// Checks returns the checks in a fixed order.
func Checks() []Check {
	return []Check{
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

func mustPut(tb TB, api bss.API, e bss.Entry) {
	tb.Helper()
	if err := api.Put(tb.Context(), e); err != nil {
		tb.Fatalf("Put: %v", err)
	}
}

func mustPatch(tb TB, api bss.API, p bss.Patch) {
	tb.Helper()
	if err := api.Patch(tb.Context(), p); err != nil {
		tb.Fatalf("Patch: %v", err)
	}
}

// assertStoredEntry compares the entry of a host with e. Empty and missing maps are equal.
func assertStoredEntry(tb TB, api bss.API, e bss.Entry) {
	tb.Helper()
	got, err := api.Get(tb.Context(), e.Hosts[0])
	if err != nil {
		tb.Fatalf("Get: %v", err)
	}
	if g, w := mustMarshalEntry(tb, got), mustMarshalEntry(tb, e); g != w {
		tb.Errorf("Get:\n got %s\nwant %s", g, w)
	}
}

func mustMarshalEntry(tb TB, e bss.Entry) string {
	tb.Helper()
	b, err := json.Marshal(e)
	if err != nil {
		tb.Fatalf("entry is not JSON: %v", err)
	}
	return string(b)
}

func assertErrorKind(tb TB, what string, err error, kind lifecycle.Kind) {
	tb.Helper()
	if !errors.Is(err, kind) {
		tb.Errorf("%s: got error %v, want one of kind %q", what, err, kind)
	}
}

func testMissingEntry(tb TB, api bss.API, _ options) {
	ctx := tb.Context()
	_, err := api.Get(ctx, node)
	assertErrorKind(tb, "Get", err, lifecycle.NotFound)
	assertErrorKind(tb, "Patch", api.Patch(ctx, bss.Patch{Host: node, Params: "a=b"}), lifecycle.NotFound)
	_, err = api.Get(ctx, node)
	assertErrorKind(tb, "Get after Patch", err, lifecycle.NotFound)
	err = bss.Update(ctx, api, node, func(e *bss.Entry) error { e.Params = "a=b"; return nil })
	assertErrorKind(tb, "Update", err, lifecycle.NotFound)
}

func testInvalidNames(tb TB, api bss.API, _ options) {
	ctx := tb.Context()
	mustPut(tb, api, newSampleEntry())
	for _, host := range []string{"", node + ",Global", "a b", "../x", "x\n"} {
		_, err := api.Get(ctx, host)
		assertErrorKind(tb, fmt.Sprintf("Get(%q)", host), err, lifecycle.Invalid)
		assertErrorKind(tb, fmt.Sprintf("Patch(%q)", host), api.Patch(ctx, bss.Patch{Host: host, Params: "a=b"}),
			lifecycle.Invalid)
		assertErrorKind(tb, fmt.Sprintf("Put(%q)", host), api.Put(ctx, bss.Entry{Hosts: []string{host}}),
			lifecycle.Invalid)
	}
	assertStoredEntry(tb, api, newSampleEntry())
}

func testCanceledContext(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	ctx, cancel := context.WithCancel(tb.Context())
	cancel()
	_, err := api.Get(ctx, node)
	assertErrorKind(tb, "Get", err, lifecycle.Canceled)
}

func testPutCreates(tb TB, api bss.API, _ options) {
	global := bss.Entry{
		Hosts:     []string{bss.Global},
		CloudInit: bss.CloudInit{MetaData: map[string]any{"first-master-hostname": "ncn-m001"}},
	}
	mustPut(tb, api, global)
	mustPut(tb, api, newSampleEntry())
	assertStoredEntry(tb, api, global)
	assertStoredEntry(tb, api, newSampleEntry())
}

func testPutReplaces(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	only := bss.Entry{Hosts: []string{node}, Params: "only=this"}
	mustPut(tb, api, only)
	assertStoredEntry(tb, api, only)
}

func testPutNeedsOneHost(tb TB, api bss.API, _ options) {
	assertErrorKind(tb, "Put without a host", api.Put(tb.Context(), bss.Entry{Params: "a=b"}), lifecycle.Invalid)
	assertErrorKind(tb, "Put with two", api.Put(tb.Context(), bss.Entry{Hosts: []string{node, bss.Global}}),
		lifecycle.Invalid)
	_, err := api.Get(tb.Context(), node)
	assertErrorKind(tb, "Get", err, lifecycle.NotFound)
}

func testPatchScalars(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	e := newSampleEntry()
	e.Params = "metal.no-wipe=0 rd.luks"
	mustPatch(tb, api, bss.Patch{Host: node, Params: e.Params})
	assertStoredEntry(tb, api, e)
	e.Kernel, e.Initrd = "s3://boot-images/b/kernel", "s3://boot-images/b/initrd"
	mustPatch(tb, api, bss.Patch{Host: node, Kernel: e.Kernel, Initrd: e.Initrd})
	assertStoredEntry(tb, api, e)
}

func testPatchDoesNotClear(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	mustPatch(tb, api, bss.Patch{Host: node})
	assertStoredEntry(tb, api, newSampleEntry())
	err := bss.Update(tb.Context(), api, node, func(e *bss.Entry) error { e.Params = ""; return nil })
	assertErrorKind(tb, "Update", err, lifecycle.Invalid)
	assertStoredEntry(tb, api, newSampleEntry())
}

func testPatchMergesCloudInit(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	mustPatch(tb, api, bss.Patch{Host: node, CloudInit: json.RawMessage(
		`{"meta-data":{"wipe":null,"nested":{"b":"3","c":"4"},"new":"n"},"user-data":{"runcmd":["three"]}}`)})
	e := newSampleEntry()
	delete(e.CloudInit.MetaData, "wipe")
	e.CloudInit.MetaData["nested"] = map[string]any{"a": "1", "b": "3", "c": "4"}
	e.CloudInit.MetaData["new"] = "n"
	e.CloudInit.UserData["runcmd"] = []any{"three"}
	assertStoredEntry(tb, api, e)
}

func testPatchIgnoresNull(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	mustPatch(tb, api, bss.Patch{Host: node, CloudInit: json.RawMessage(`{"meta-data":null,"user-data":null}`)})
	assertStoredEntry(tb, api, newSampleEntry())
}

func testPatchChangesValueType(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	mustPatch(tb, api, bss.Patch{
		Host: node, CloudInit: json.RawMessage(`{"meta-data":{"wipe":{"osds":"no"},"nested":"flat"}}`),
	})
	e := newSampleEntry()
	e.CloudInit.MetaData["wipe"] = map[string]any{"osds": "no"}
	e.CloudInit.MetaData["nested"] = "flat"
	assertStoredEntry(tb, api, e)
}

func testNumbersKeepText(tb TB, api bss.API, _ options) {
	mustPut(tb, api, bss.Entry{
		Hosts: []string{bss.Global}, CloudInit: bss.CloudInit{MetaData: map[string]any{"mtu": 1376}},
	})
	mustPatch(tb, api, bss.Patch{Host: bss.Global, CloudInit: json.RawMessage(`{"meta-data":{"pods":{"max":200}}}`)})
	e, err := api.Get(tb.Context(), bss.Global)
	if err != nil {
		tb.Fatalf("Get: %v", err)
	}
	for key, number := range map[string]json.Number{"mtu": "1376", "pods.max": "200"} {
		if got, _ := bss.GetMetaData(e, key); got != any(number) {
			tb.Errorf("%s is %T %v, want json.Number %s", key, got, got, number)
		}
	}
}

func testEntriesAreCopied(tb TB, api bss.API, _ options) {
	mine := newSampleEntry()
	mustPut(tb, api, mine)
	mine.CloudInit.MetaData["nested"].(map[string]any)["a"] = "changed after Put"
	e, err := api.Get(tb.Context(), node)
	if err != nil {
		tb.Fatalf("Get: %v", err)
	}
	nested, _ := e.CloudInit.MetaData["nested"].(map[string]any)
	runcmd, _ := e.CloudInit.UserData["runcmd"].([]any)
	if len(nested) == 0 || len(runcmd) == 0 || len(e.Hosts) == 0 {
		tb.Fatalf("Get after Put: the host or cloud-init data are gone: %s", mustMarshalEntry(tb, e))
	}
	nested["a"], runcmd[0], e.Hosts[0] = "changed after Get", "changed", "changed"
	assertStoredEntry(tb, api, newSampleEntry())
}

func testLastFetch(tb TB, api bss.API, o options) {
	ctx := tb.Context()
	mustPut(tb, api, newSampleEntry())
	for _, endpoint := range []string{bss.BootScript, bss.UserData} {
		if at, err := api.LastFetchTime(ctx, node, endpoint); at != 0 || err != nil {
			tb.Errorf("LastFetch(%s) before any boot: %d, %v; want 0", endpoint, at, err)
		}
	}
	_, err := api.LastFetchTime(ctx, node, "bootscripts")
	assertErrorKind(tb, "LastFetch of an endpoint that is not recorded", err, lifecycle.Invalid)
	if o.fetch == nil {
		return
	}
	if err := o.fetch(ctx, node, bss.BootScript); err != nil {
		tb.Fatalf("fetch: %v", err)
	}
	if at, err := api.LastFetchTime(ctx, node, bss.BootScript); at <= 0 || err != nil {
		tb.Errorf("LastFetch after a fetch: %d, %v; want Unix seconds", at, err)
	}
	if at, err := api.LastFetchTime(ctx, node, bss.UserData); at != 0 || err != nil {
		tb.Errorf("LastFetch of the other endpoint: %d, %v; want 0", at, err)
	}
}

func testUpdate(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	edit := func(e *bss.Entry) error {
		e.Kernel = "s3://boot-images/b/kernel"
		return errors.Join(
			bss.SetMetaData(e, "nested.c", []string{"x", "y"}),
			bss.DeleteMetaData(e, "wipe"),
			bss.SetUserData(e, "ntp.enabled", true))
	}
	if err := bss.Update(tb.Context(), api, node, edit); err != nil {
		tb.Fatalf("Update: %v", err)
	}
	e := newSampleEntry()
	if err := edit(&e); err != nil {
		tb.Fatalf("edit: %v", err)
	}
	assertStoredEntry(tb, api, e)
}

func testConcurrentUpdates(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	e := newSampleEntry()
	var wg sync.WaitGroup
	errs := make([]error, 4)
	for i := range errs {
		key := fmt.Sprintf("key-%d", i)
		e.CloudInit.MetaData[key] = "here"
		wg.Go(func() {
			errs[i] = bss.Update(tb.Context(), api, node, func(e *bss.Entry) error {
				return bss.SetMetaData(e, key, "here")
			})
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		tb.Errorf("Update: %v", err)
	}
	assertStoredEntry(tb, api, e)
}

func testArmAndDisarm(tb TB, api bss.API, _ options) {
	mustPut(tb, api, newSampleEntry())
	for _, step := range []struct {
		name  string
		do    func(context.Context, bss.API, string, ...bss.Option) error
		value string
	}{{"Arm", bss.ArmDiskWipe, "0"}, {"Arm again", bss.ArmDiskWipe, "0"}, {"Disarm", bss.DisarmDiskWipe, "1"}} {
		if err := step.do(tb.Context(), api, node); err != nil {
			tb.Fatalf("%s: %v", step.name, err)
		}
		e, err := api.Get(tb.Context(), node)
		if err != nil {
			tb.Fatalf("Get: %v", err)
		}
		got := bss.ParseParams(e.Params).Values("metal.no-wipe")
		if !reflect.DeepEqual(got, []string{step.value}) || bss.IsDiskWipeArmed(e) != (step.value == "0") {
			tb.Errorf("%s: metal.no-wipe is %q, armed %t", step.name, got, bss.IsDiskWipeArmed(e))
		}
	}
}
