package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/lab"
)

// A second storage node is not turned off: Ceph would lose its quorum.
func TestPowerOffKeepsCeph(t *testing.T) {
	l, err := lab.Start(t.Context(), lab.Config{Dir: filepath.Join(t.TempDir(), "lab"), Masters: 1, Workers: 1, Storage: 3, Speed: 1000})
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	off := func(host string) (code int, said string) {
		var stdout, stderr watched
		code = run(t.Context(), []string{"--site", l.SiteFile(), "power", "off", host, "--confirm", host}, strings.NewReader(""), &stdout, &stderr, noEnv)
		return code, stderr.String()
	}
	code, said := off("ncn-s001")
	require.Equal(t, exitOK, code, said)
	code, said = off("ncn-s002")
	require.Equal(t, exitRefused, code, said)
	require.Contains(t, said, "Ceph cannot do without")
	require.True(t, l.Cluster().Machine("ncn-s002").Up())

	var stdout, stderr watched
	run(t.Context(), []string{"--site", l.SiteFile(), "doctor"}, strings.NewReader(""), &stdout, &stderr, noEnv)
	require.Regexp(t, `ncn-s002 +no +yes +no`, stdout.String(), "may go down, can return, is back")
	require.Regexp(t, `ncn-w001 +\w+ +no +yes`, stdout.String(), "its first boot needs ncn-s001")
}
