package etcdjournal

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// storedSummary is the summary of a run.
type storedSummary struct {
	Version int                `json:"v"`
	Head    journal.RunSummary `json:"head"`
	Lock    string             `json:"lock"` // the target that the run's owners acquire
}

// storedTarget is the last lease of a target.
type storedTarget struct {
	Version int           `json:"v"`
	Last    journal.Lease `json:"last"`
}

type storedRequest struct {
	Version int `json:"v"`
	journal.Request
}

// Values above compressAbove bytes are compressed. etcd accepts 1.5 MiB, and the plan of a job
// takes 100 to 200 bytes for each host.
const (
	compressAbove = 64 << 10
	gzipMagic     = "\x1f\x8b"
)

func encodeValue(v any) (string, error) {
	var text, packed bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return "", lifecycle.Invalid.Errorf("the value cannot be written as JSON: %w", err)
	}
	if text.Len() <= compressAbove {
		return text.String(), nil
	}

	w := gzip.NewWriter(&packed)
	_, _ = w.Write(text.Bytes()) // a Buffer does not fail
	err := w.Close()
	return packed.String(), err
}

// decodeValue reads a value into v. A newer format is an error.
func decodeValue(kv *mvccpb.KeyValue, v any) error {
	text, err := gunzipIfCompressed(kv.Value)
	if err != nil {
		return corruptionError(kv, "%v", err)
	}

	var format struct {
		Version int `json:"v"`
	}
	if err := json.Unmarshal(text, &format); err != nil {
		return corruptionError(kv, "%v", err)
	}
	switch {
	case format.Version > journal.Version:
		tooNew := contract.NewerFormatError(format.Version, journal.Version)
		return lifecycle.Precondition.Errorf("etcd key %s: %w", kv.Key, tooNew)
	case format.Version < 1:
		return corruptionError(kv, "format %d is invalid", format.Version)
	}

	if err := json.Unmarshal(text, v); err != nil {
		return corruptionError(kv, "%v", err)
	}
	return nil
}

func gunzipIfCompressed(value []byte) ([]byte, error) {
	if !bytes.HasPrefix(value, []byte(gzipMagic)) {
		return value, nil
	}
	r, err := gzip.NewReader(bytes.NewReader(value))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

// decodeSummary decodes the summary of a run. An unreadable summary becomes an open run with an
// Err.
func decodeSummary(kv *mvccpb.KeyValue) journal.RunSummary {
	var stored storedSummary
	err := decodeValue(kv, &stored)
	if err == nil && stored.Head.Run == "" {
		err = corruptionError(kv, "the summary names no run")
	}
	if err != nil {
		return journal.RunSummary{Run: path.Base(string(kv.Key)), State: lifecycle.StateOpen, Err: err}
	}
	return stored.Head
}

// outlineOf picks Kind and Began from a stored summary without decoding it. Both are zero if the
// value has an unexpected form.
func outlineOf(run string, value []byte) journal.RunSummary {
	field := func(start string) []byte {
		_, rest, _ := bytes.Cut(value, []byte(start)) // quotes within a string are escaped
		text, _, _ := bytes.Cut(rest, []byte(`"`))
		return text
	}

	var began time.Time
	kind := field(`,"Kind":"`)
	isPlain := bytes.HasPrefix(value, []byte(`{"v":1,`)) && !bytes.ContainsRune(kind, '\\')
	if !isPlain || began.UnmarshalText(field(`,"Began":"`)) != nil {
		return journal.RunSummary{Run: run}
	}
	return journal.RunSummary{Run: run, Kind: string(kind), Began: began}
}

func corruptionError(kv *mvccpb.KeyValue, format string, args ...any) error {
	return lifecycle.Internal.Errorf("etcd key %s is damaged: %s; put it back from a snapshot",
		kv.Key, fmt.Sprintf(format, args...))
}
