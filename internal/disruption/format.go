package disruption

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// formatVersion is the version of the lock table's JSON. The package comment says when to raise it.
const formatVersion = 1

// ErrNewerFormat is the cause of the Precondition error for a lock table with a newer format
// version. Unlike a damaged table, such a table is in use by other programs, so it must never be
// bypassed.
const ErrNewerFormat = lifecycle.Sentinel("the lock table was written by a newer program")

// storedTable is the JSON value under dataKey.
type storedTable struct {
	Version int `json:"version"`
	Table
}

// contents are the entries of the ConfigMap.
type contents struct {
	Data       map[string]string `json:"data"`
	BinaryData map[string][]byte `json:"binaryData,omitempty"`
}

// Decode parses the lock table from its ConfigMap's JSON, ignoring unknown fields.
//
// Errors: Precondition if the table is damaged or has a newer format ([ErrNewerFormat]).
func Decode(manifest []byte) (Table, error) {
	var configMap contents
	if err := json.Unmarshal(manifest, &configMap); err != nil {
		return Table{}, newDamageError(err)
	}
	text := []byte(configMap.Data[dataKey])

	// The version is read first, because a newer format may give the other fields other types.
	var header struct{ Version int }
	if err := json.Unmarshal(text, &header); err != nil {
		return Table{}, newDamageError(err)
	}
	if header.Version > formatVersion {
		return Table{}, lifecycle.Precondition.Errorf(
			"%w (format version %d; this program supports %d); upgrade this program",
			ErrNewerFormat, header.Version, formatVersion)
	}

	var table Table
	if err := json.Unmarshal(text, &table); err != nil {
		return Table{}, newDamageError(err)
	}
	return table, nil
}

func newDamageError(cause error) error {
	return lifecycle.Precondition.Errorf("the lock table is damaged (%v); "+
		"if no program can read it: kubectl -n %s delete configmap %s", cause, Namespace, Name)
}

// encode returns the contents of the ConfigMap that stores table. It preserves everything in the
// previous manifest that this program does not know. previous is nil for a new ConfigMap.
func encode(table Table, previous []byte) (contents, error) {
	updated, err := json.Marshal(storedTable{formatVersion, table})
	if err != nil {
		return contents{}, err
	}
	if previous == nil {
		return contents{Data: map[string]string{dataKey: string(updated)}}, nil
	}

	var configMap contents
	if err := json.Unmarshal(previous, &configMap); err != nil {
		return contents{}, err
	}
	stored := []byte(configMap.Data[dataKey])
	var old storedTable
	if err := json.Unmarshal(stored, &old); err != nil {
		return contents{}, err
	}
	known, err := json.Marshal(old)
	if err != nil {
		return contents{}, err
	}

	merged, err := json.Marshal(keepUnknown(stored, known, updated))
	configMap.Data[dataKey] = string(merged)
	return configMap, err
}

type jsonObject = map[string]json.RawMessage

// keepUnknown returns updated, plus the fields of stored that are missing from known, at any depth.
// known is stored after a round trip through the Go types. Merging the JSON means that no code that
// builds or compares a Lock or a Reservation has to carry unknown fields along.
func keepUnknown(stored, known, updated json.RawMessage) any {
	if bytes.Equal(stored, known) {
		return updated
	}
	if s, k, u, ok := decodeAll[jsonObject](stored, known, updated); ok {
		return keepUnknownInObject(s, k, u)
	}
	if s, k, u, ok := decodeAll[[]json.RawMessage](stored, known, updated); ok && len(s) == len(k) {
		return keepUnknownInList(s, k, u)
	}
	return updated
}

func keepUnknownInObject(stored, known, updated jsonObject) map[string]any {
	merged := map[string]any{}
	knownKeys := slices.Collect(maps.Keys(known))
	for key, value := range stored {
		// encoding/json ignores the case of keys, so a hand-edited "End" is not an unknown field.
		if !slices.ContainsFunc(knownKeys, func(k string) bool { return strings.EqualFold(k, key) }) {
			merged[key] = value
		}
	}
	for key, value := range updated {
		merged[key] = keepUnknown(stored[key], known[key], value)
	}
	return merged
}

func keepUnknownInList(stored, known, updated []json.RawMessage) []any {
	positions := map[itemID]int{}
	for i, item := range known {
		positions[identify(item)] = i
	}

	merged := make([]any, len(updated))
	for i, item := range updated {
		merged[i] = item
		if position, existed := positions[identify(item)]; existed {
			merged[i] = keepUnknown(stored[position], known[position], item)
		}
	}
	return merged
}

// itemID identifies an item in any list of the table across an update.
type itemID struct {
	Node                string               // locks and drains
	Owner               string               // reservations
	Name, Phase, Before string               // pending items
	Workload            struct{ UID string } // broken workloads
}

func identify(item json.RawMessage) (id itemID) {
	_ = json.Unmarshal(item, &id) // an item that is not an object has no fields to preserve
	return id
}

// decodeAll decodes three JSON values and reports whether all of them have the type T.
func decodeAll[T any](a, b, c json.RawMessage) (x, y, z T, ok bool) {
	ok = json.Unmarshal(a, &x) == nil && json.Unmarshal(b, &y) == nil && json.Unmarshal(c, &z) == nil
	return x, y, z, ok
}
