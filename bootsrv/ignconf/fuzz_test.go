package ignconf_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	ignerrors "github.com/coreos/ignition/v2/config/shared/errors"
	ignition "github.com/coreos/ignition/v2/config/v3_7_experimental"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
)

var small = ignconf.New(ignconf.Config{MaxBytes: 64 << 10, MaxNodes: 5000})

// assertCompileInvariants checks that an error is Invalid and has one line, and that Ignition
// accepts a served config.
func assertCompileInvariants(t *testing.T, name string, data []byte) {
	compiled, err := small.Compile(name, data)
	if err != nil {
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.False(t, strings.ContainsAny(err.Error(), "\n\r\x00"), "%q", err)
		require.Less(t, len(err.Error()), 3000)
		return
	}
	if strings.HasSuffix(name, ".ign") {
		require.True(t, bytes.Equal(data, compiled))
	}

	_, report, err := ignition.ParseCompatibleVersion(compiled)
	if errors.Is(err, ignerrors.ErrUnknownVersion) {
		warnings, _ := small.Warnings(name, data)
		require.NotEmpty(t, warnings, "a newer version is served with a warning")
		return
	}
	require.NoError(t, err)
	require.False(t, report.IsFatal())
}

// Any Ignition file is either served unchanged or rejected.
func FuzzIgnition(f *testing.F) {
	f.Add([]byte(fmt.Sprintf(ignitionFormat, "3.0.0")))
	f.Add([]byte(fmt.Sprintf(ignitionFormat, "3.5.0")))
	f.Add([]byte(
		`{"ignition":{"version":"3.4.0","config":{"merge":[{"source":"https://a/b"}]}},"systemd":{"units":[{"name":"a.service","contents":"[Unit]\n"}]}}`,
	))

	f.Fuzz(func(t *testing.T, data []byte) { assertCompileInvariants(t, "a.ign", data) })
}

// Any Butane file is either translated or rejected.
func FuzzButane(f *testing.F) {
	paths, err := filepath.Glob("testdata/*.bu*")
	require.NoError(f, err)
	for _, path := range paths {
		data, err := os.ReadFile(path)
		require.NoError(f, err)
		f.Add(data)
	}
	f.Add([]byte(buildAliasBomb(3, 3)))

	f.Fuzz(func(t *testing.T, data []byte) { assertCompileInvariants(t, "a.bu", data) })
}
