package sitefile_test

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/variants"
	"github.com/ncnkit/lifecycle/sitefile"
)

const twoHosts = `cluster: größer
journal: journal
inventory: file
ssh: {key: id_ed25519, knownHosts: known_hosts}
nodes:
  host1: {role: standalone}
  host2: {role: standalone}
`

func TestNoVariantOfASiteFileIsMisread(t *testing.T) {
	const sample = twoHosts + "checks:\n  - name: a\n    run: |\n      cd /srv\n      ! test -e busy\n" +
		"conditions:\n  - name: b\n    run: '! needs-restarting -r'\n"
	path := filepath.Join(t.TempDir(), "site.yaml")
	want, err := loadText(t, path, sample)
	require.NoError(t, err)
	require.Equal(t, "cd /srv\n! test -e busy\n", want.File.Checks[0].Run)
	require.Equal(t, "! needs-restarting -r", want.File.Conditions[0].Run)

	files := variants.Of(sample)
	files["document markers"] = "---\n" + sample + "---\n# the end\n"
	for name, text := range files {
		t.Run(name, func(t *testing.T) {
			got, err := loadText(t, path, text)

			require.NoError(t, err)
			require.Equal(t, want.File, got.File)
		})
	}
}

func TestNegatedCheckKeepsABusyHostUp(t *testing.T) {
	for name, text := range variants.Of(twoHosts + "checks:\n  - name: no-backup\n    run: ! test -e busy\n") {
		t.Run(name, func(t *testing.T) {
			_, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), text)

			require.ErrorContains(t, err, "put the value in quotes")
			require.Regexp(t, "line 1[01]: ", err.Error())
		})
	}
}

// Snippets often begin with "---", and the guide appends them to the file.
func TestCheckAfterADocumentMarkerIsNotDropped(t *testing.T) {
	for name, text := range variants.Of(twoHosts + "---\nchecks: [{name: a, run: exit 1}]\n") {
		t.Run(name, func(t *testing.T) {
			_, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), text)

			require.ErrorContains(t, err, "second YAML document")
		})
	}
}

// Allocations stand in for time, because they do not depend on the machine.
func TestWrongIndentInALargeSiteFile(t *testing.T) {
	var text strings.Builder
	text.WriteString(twoHosts)
	for i := range 300 {
		fmt.Fprintf(&text, "  web%d:\n    role: standalone\n    addr: web%[1]d.example.org\n", i)
	}
	load := func(text string) (allocations float64, err error) {
		path := filepath.Join(t.TempDir(), "site.yaml")
		writeFile(t, path, text)
		allocations = testing.AllocsPerRun(1, func() { _, err = sitefile.Load(path) })
		return allocations, err
	}
	correct, err := load(text.String())
	require.NoError(t, err)

	wrong, err := load(strings.Replace(text.String(), "    addr: web150.", "   addr: web150.", 1))

	require.ErrorContains(t, err, "line 460:")
	require.Less(t, wrong, 3*correct)
}

// The directory may hold open jobs.
func TestExistingJournalWithAVariableInItsNameOpens(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "$HOME/journal/file"), "")

	site, err := loadText(t, filepath.Join(dir, "site.yaml"),
		strings.Replace(twoHosts, ": journal", ": $HOME/journal", 1))

	require.NoError(t, err)
	require.Equal(t, filepath.Join(dir, "$HOME/journal"), site.File.Journal)
}

func TestFirstCertificateAfterAByteOrderMarkIsTrusted(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	dir := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	writeFile(t, filepath.Join(dir, "ca.pem"), "\ufeff"+string(ca))
	site, err := loadText(t, filepath.Join(dir, "site.yaml"), twoHosts+"ca: ca.pem\n")
	require.NoError(t, err)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
	require.NoError(t, err)

	response, err := site.HTTP.Do(request)

	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
}

func TestLeadingZerosThatDoNotChangeANumberAreAccepted(t *testing.T) {
	_, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), twoHosts+"limits: {maxUnavailable: 002}\n")

	require.NoError(t, err)
}
