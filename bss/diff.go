package bss

import (
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
)

// diffEntries returns the smallest patch from before to after, and the names of the changed fields
// in a fixed order. The names contain no values, because cloud-init data holds passwords. Changes
// that a patch cannot express are an error.
func diffEntries(host string, before, after Entry) (Patch, []string, error) {
	p := Patch{Host: host}
	switch {
	case !slices.Equal(before.Hosts, after.Hosts), !slices.Equal(before.MACs, after.MACs),
		!slices.Equal(before.NIDs, after.NIDs):
		return p, nil, newInvalidUpdateError(host,
			"hosts, macs and nids select an entry; they cannot be patched: use Put")
	case before.CloudInit.PhoneHome != after.CloudInit.PhoneHome:
		return p, nil, newInvalidUpdateError(host, "phone-home is reported by the node, and cannot be patched: use Put")
	}

	fields := []struct {
		name          string
		before, after string
		to            *string
	}{
		{"params", before.Params, after.Params, &p.Params},
		{"kernel", before.Kernel, after.Kernel, &p.Kernel},
		{"initrd", before.Initrd, after.Initrd, &p.Initrd},
	}
	var names []string
	for _, f := range fields {
		if f.before == f.after {
			continue
		}
		if err := checkStringFieldChange(host, f.name, f.before, f.after); err != nil {
			return p, nil, err
		}
		*f.to = f.after
		names = append(names, f.name)
	}

	changed, err := diffCloudInit(host, &p, before.CloudInit, after.CloudInit)
	return p, append(names, changed...), err
}

func checkStringFieldChange(host, name, before, after string) error {
	// Check only changed values: a bad old value must not prevent disarming a node.
	breaksBootScript := func(s string) bool {
		return !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl)
	}
	switch {
	case after == "":
		return newInvalidUpdateError(host,
			"the service cannot clear "+name+", because it ignores empty values: use Put")
	case breaksBootScript(after) && !breaksBootScript(before):
		return newInvalidUpdateError(host,
			name+" has a control character or is not UTF-8, and would break the boot script: correct it")
	}
	return nil
}

func diffCloudInit(host string, p *Patch, before, after CloudInit) ([]string, error) {
	parts := []struct {
		name          string
		before, after map[string]any
	}{
		{"meta-data", before.MetaData, after.MetaData},
		{"user-data", before.UserData, after.UserData},
	}

	patch := map[string]any{}
	var names []string
	for _, part := range parts {
		changed := map[string]any{}
		if nullPath := buildMergePatch(part.name, part.before, part.after, changed, &names); nullPath != "" {
			return nil, newInvalidUpdateError(host, "cloud-init "+nullPath+
				" would be or contain null, which BSS does not store: leave the null out, or delete the key")
		}
		if len(changed) > 0 {
			patch[part.name] = changed
		}
	}
	if len(patch) == 0 {
		return nil, nil
	}

	raw, err := json.Marshal(patch)
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Invalid.Errorf("cloud-init cannot be written as JSON: %w", err), host)
	}
	p.CloudInit = raw
	return names, nil
}

// buildMergePatch fills patch with the RFC 7386 merge patch from before to after, and returns the
// path of a value that such a patch cannot express, or "".
func buildMergePatch(path string, before, after, patch map[string]any, names *[]string) (nullPath string) {
	for _, key := range slices.Sorted(maps.Keys(before)) {
		if _, kept := after[key]; !kept {
			patch[key] = nil
			*names = append(*names, path+"."+key)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(after)) {
		keyPath := path + "." + key
		oldValue, existed := before[key]
		newValue := after[key]
		if existed && equalJSON(oldValue, newValue) {
			continue
		}

		oldObject, wasObject := oldValue.(map[string]any)
		newObject, isObject := newValue.(map[string]any)
		if wasObject && isObject {
			sub := map[string]any{}
			if nullPath := buildMergePatch(keyPath, oldObject, newObject, sub, names); nullPath != "" {
				return nullPath
			}
			patch[key] = sub
			continue
		}

		if hasNull(newValue) {
			return keyPath
		}
		patch[key] = newValue
		*names = append(*names, keyPath)
	}
	return ""
}

// equalJSON compares two values of decoded JSON.
func equalJSON(a, b any) bool {
	switch a := a.(type) {
	case json.Number:
		b, ok := b.(json.Number)
		return ok && equalJSONNumbers(a, b)
	case map[string]any:
		b, ok := b.(map[string]any)
		return ok && maps.EqualFunc(a, b, equalJSON)
	case []any:
		b, ok := b.([]any)
		return ok && slices.EqualFunc(a, b, equalJSON)
	}

	switch b.(type) {
	case json.Number, map[string]any, []any:
		return false
	}
	return a == b
}

// equalJSONNumbers treats 1.0 and 1 as equal, because the service may rewrite numbers, but not a
// large integer and its rounded value.
func equalJSONNumbers(a, b json.Number) bool {
	if a == b {
		return true
	}
	x, errX := strconv.ParseFloat(string(a), 64)
	y, errY := strconv.ParseFloat(string(b), 64)
	return errX == nil && errY == nil && x == y && math.Abs(x) <= 1<<53
}

func newInvalidUpdateError(host, reason string) error {
	return lifecycle.Wrap(lifecycle.Invalid.Errorf("%s", reason), host)
}
