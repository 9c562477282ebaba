package compattest_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// base64Suffix marks a file that txtar cannot hold as it is.
const base64Suffix = " (base64)"

// packDir returns the files below dir in txtar format: a line "-- name --" precedes each file.
func packDir(t *testing.T, dir string) (archive []byte) {
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		require.NoError(t, err)
		if entry.IsDir() {
			return nil
		}

		data, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		isText := utf8.Valid(data) && bytes.HasSuffix(data, []byte("\n"))
		if len(data) > 0 && !isText {
			name += base64Suffix
			data = append(base64.StdEncoding.AppendEncode(nil, data), '\n')
		}
		archive = fmt.Appendf(archive, "-- %s --\n%s", name, data)
		return nil
	}))
	return archive
}

// unpackDir writes the files of an archive to a new directory, and returns that directory.
func unpackDir(t *testing.T, archive string) string {
	data, err := os.ReadFile(archive)
	require.NoError(t, err)

	files := map[string]string{}
	var name string
	for line := range strings.Lines(string(data)) {
		if header, ok := strings.CutPrefix(line, "-- "); ok {
			name = strings.TrimSuffix(header, " --\n")
			line = "" // an empty file needs an entry too
		}
		files[name] += line
	}

	dir := t.TempDir()
	for name, text := range files {
		data := []byte(text)
		name, isEncoded := strings.CutSuffix(name, base64Suffix)
		if isEncoded {
			data, err = base64.StdEncoding.DecodeString(text)
			require.NoError(t, err)
		}

		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, data, 0o600))
	}
	return dir
}

// collectJSONKeys returns the paths of all JSON keys in a controller's journal and lock table, such
// as "stored.jsonl.plan.args".
func collectJSONKeys(t *testing.T, dir string) map[string]bool {
	files, err := filepath.Glob(filepath.Join(dir, journalDir, "runs", "*.jsonl"))
	require.NoError(t, err)
	require.NotEmpty(t, files)

	keys := map[string]bool{}
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		for line := range strings.Lines(string(data)) {
			_, payload, _ := strings.Cut(line, " ") // after the checksum
			var record any
			require.NoError(t, json.Unmarshal([]byte(payload), &record))
			addJSONKeys(keys, filepath.Base(file), record)
		}
	}

	for _, name := range []string{lockFile, lockConfigMap} {
		if data, err := os.ReadFile(filepath.Join(dir, name)); err == nil {
			addJSONKeys(keys, name, string(data))
		}
	}
	return keys
}

func addJSONKeys(keys map[string]bool, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, child := range value {
			keys[path+"."+key] = true
			addJSONKeys(keys, path+"."+key, child)
		}
	case []any:
		for _, child := range value {
			addJSONKeys(keys, path, child)
		}
	case string: // the lock table and the messages of some steps are JSON in a string
		var nested map[string]any
		if json.Unmarshal([]byte(value), &nested) == nil {
			addJSONKeys(keys, path, nested)
		}
	}
}
