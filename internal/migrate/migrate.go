// Package migrate converts what earlier releases stored in a journal to the current format. The
// conversion happens on each read, and does not change the stored records.
package migrate

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
)

// Spec returns a stored spec of the given job kind, encoded exactly as this version would encode
// it, so that a repeated request still equals its job. It leaves unknown keys and malformed JSON
// for the caller's decoder to reject.
func Spec(kind string, spec json.RawMessage) json.RawMessage {
	if kind != "ncn" || !bytes.Contains(spec, []byte(`"emptyDir"`)) {
		return spec
	}

	// Look only at the top level, because an action's parameters can have the same keys.
	d := json.NewDecoder(bytes.NewReader(spec))
	_, err := d.Token()
	for err == nil && d.More() {
		var value json.RawMessage
		key, _ := d.Token() // Decode repeats the error
		if err = d.Decode(&value); err == nil && key == "drain" {
			end := int(d.InputOffset())
			return slices.Concat(spec[:end-len(value)], replaceEmptyDir(value), spec[end:])
		}
	}
	return spec
}

// drainWithEmptyDir matches the members before emptyDir, its value, and the members after it.
var drainWithEmptyDir = regexp.MustCompile(`^\{(?:(.*),)?"emptyDir":(true|false)(?:,(.*))?\}$`)

// replaceEmptyDir converts the key emptyDir, which allowed deleting the data, to its opposite.
func replaceEmptyDir(drain []byte) []byte {
	match := drainWithEmptyDir.FindSubmatch(drain)
	if match == nil {
		return drain
	}

	members := [][]byte{nil, match[1], match[3]}
	if string(match[2]) == "false" {
		members[0] = []byte(`"keepEmptyDir":true`)
	}
	members = slices.DeleteFunc(members, func(member []byte) bool { return len(member) == 0 })
	return slices.Concat([]byte("{"), bytes.Join(members, []byte(",")), []byte("}"))
}
