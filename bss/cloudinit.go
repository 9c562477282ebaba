package bss

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// maxDepth limits the number of names in a dotted key; real keys have three.
const maxDepth = 32

// GetMetaData returns the value of a dotted key ("ntp.config.confpath") in e's meta-data.
func GetMetaData(e Entry, dotted string) (any, bool) {
	return lookupDottedKey(e.CloudInit.MetaData, dotted)
}

// GetUserData returns the value of a dotted key in e's user-data.
func GetUserData(e Entry, dotted string) (any, bool) {
	return lookupDottedKey(e.CloudInit.UserData, dotted)
}

// SetMetaData sets a dotted key in e's meta-data, and creates missing parent objects. To change an
// element of an array, replace the whole array. Names that contain a dot cannot be set. A malformed
// key, a parent that is not an object, and a value that is not valid JSON or contains null are
// Invalid: the service does not store null.
func SetMetaData(e *Entry, dotted string, value any) error {
	if e == nil {
		return errNilEntry()
	}
	return setDottedKey(&e.CloudInit.MetaData, dotted, value)
}

// SetUserData sets a dotted key in e's user-data, as [SetMetaData] does for meta-data.
func SetUserData(e *Entry, dotted string, value any) error {
	if e == nil {
		return errNilEntry()
	}
	return setDottedKey(&e.CloudInit.UserData, dotted, value)
}

// DeleteMetaData deletes a dotted key from e's meta-data. A missing key is not an error; a
// malformed key is Invalid.
func DeleteMetaData(e *Entry, dotted string) error {
	if e == nil {
		return errNilEntry()
	}
	return deleteDottedKey(e.CloudInit.MetaData, dotted)
}

func splitDottedKey(dotted string) ([]string, error) {
	parts := strings.Split(dotted, ".")
	if len(parts) > maxDepth || slices.Contains(parts, "") {
		return nil, lifecycle.Invalid.Errorf(
			"%q is not a dotted key: expected 1 to %d names with single dots between them", dotted, maxDepth)
	}
	return parts, nil
}

func lookupDottedKey(m map[string]any, dotted string) (any, bool) {
	parts, err := splitDottedKey(dotted)
	if err != nil {
		return nil, false
	}

	for _, part := range parts[:len(parts)-1] {
		m, _ = m[part].(map[string]any)
	}
	v, ok := m[parts[len(parts)-1]]
	return v, ok
}

func setDottedKey(root *map[string]any, dotted string, value any) error {
	parts, err := splitDottedKey(dotted)
	if err != nil {
		return err
	}

	value, err = normalizeJSON(value)
	if err != nil {
		return lifecycle.Invalid.Errorf("the value of %s cannot be written as JSON: %w", dotted, err)
	}
	if hasNull(value) {
		return lifecycle.Invalid.Errorf(
			"the value of %s is or contains null, which BSS does not store: remove the null, or delete the key",
			dotted)
	}

	// Check all parents before creating any.
	last := len(parts) - 1
	m := *root
	for i, part := range parts[:last] {
		parent, exists := m[part]
		child, isObject := parent.(map[string]any)
		if exists && !isObject {
			return lifecycle.Invalid.Errorf("%s is not an object, so %s cannot be set in it",
				strings.Join(parts[:i+1], "."), dotted)
		}
		m = child
	}

	if *root == nil {
		*root = map[string]any{}
	}
	m = *root
	for _, part := range parts[:last] {
		next, ok := m[part].(map[string]any)
		if !ok || next == nil {
			next = map[string]any{}
			m[part] = next
		}
		m = next
	}
	m[parts[last]] = value
	return nil
}

func deleteDottedKey(m map[string]any, dotted string) error {
	parts, err := splitDottedKey(dotted)
	if err != nil {
		return err
	}

	for _, part := range parts[:len(parts)-1] {
		m, _ = m[part].(map[string]any)
	}
	delete(m, parts[len(parts)-1])
	return nil
}

// normalizeJSON encodes v as JSON and decodes it again, so that the result has only maps, slices,
// strings, booleans, nil, and numbers as text.
func normalizeJSON(v any) (any, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}

	dec := json.NewDecoder(bytes.NewReader(b))
	dec.UseNumber()
	var out any
	err = dec.Decode(&out)
	return out, err
}

// hasNull reports whether v is null or contains null at any depth. The service reads null in an
// object as "delete", and drops null in an array.
func hasNull(v any) bool {
	switch v := v.(type) {
	case nil:
		return true
	case map[string]any:
		for _, member := range v {
			if hasNull(member) {
				return true
			}
		}
	case []any:
		return slices.ContainsFunc(v, hasNull)
	}
	return false
}
