package sitefile_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/variants"
)

const checkWithoutScript = twoHosts + "checks:\n  - name: a\n    run: "

func TestScriptThatYAMLWouldChangeIsRefused(t *testing.T) {
	const joined, cut = "YAML joins the lines", `YAML cuts the script at " #"`
	tests := map[string]struct{ text, wantErr string }{
		"two commands":     {checkWithoutScript + "echo checking\n      test -e idle\n", joined},
		"on the next line": {checkWithoutScript + "\n      echo checking\n      test -e idle\n", joined},
		"third command":    {checkWithoutScript + "cd /srv &&\n      echo a\n      false\n", joined},
		"after a gap":      {checkWithoutScript + "cd /srv\n\n      echo a\n      false\n", joined},
		"in quotes":        {checkWithoutScript + "'echo checking\n      test -e idle'\n", joined},
		"backslash":        {checkWithoutScript + "pgrep \\\n      -x tar\n", joined},
		"folded comment":   {checkWithoutScript + ">\n      # no backup runs\n      test -e idle\n", joined},
		"folded backslash": {checkWithoutScript + ">- # why\n      pgrep \\\n      -x tar\n", joined},
		"hash in a string": {checkWithoutScript + "grep -q \"rack #5\" /etc/motd\n", cut},
		"flow style":       {twoHosts + "conditions: [{name: größer, run: echo a\n  false}]\n", joined},
		"action's check":   {twoHosts + "actions:\n  - check: echo a\n      false\n", joined},
		"notification":     {twoHosts + "notify:\n  run: logger 'job #1'\n", cut},
		"compute node":     {twoHosts + "compute:\n  health: echo a\n    nhc\n", joined},
	}
	for name, tt := range tests {
		for variant, text := range variants.Of(tt.text) {
			t.Run(name+"/"+variant, func(t *testing.T) {
				_, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), text)

				require.ErrorContains(t, err, tt.wantErr)
				require.Regexp(t, `line (8|9|1\d): `, err.Error())
			})
		}
	}
}

func TestScriptThatYAMLKeepsIsAccepted(t *testing.T) {
	for script, want := range map[string]string{
		"cd /srv &&\n      test -e idle":          "cd /srv && test -e idle",
		"cd /srv\n      && test -e idle":          "cd /srv && test -e idle",
		"pgrep\n      -x tar":                     "pgrep -x tar",
		"if a; then\n      b;\n      fi":          "if a; then b; fi",
		"cd /srv\n\n      test -e idle":           "cd /srv\ntest -e idle",
		">-\n      test -e\n      idle # why":     "test -e idle # why",
		">-\n      echo 'a #1'\n      b":          "echo 'a #1' b",
		"|-\n      # why\n      echo \\\n      a": "# why\necho \\\na",
		`echo "it's" \' # it's a comment`:         `echo "it's" \'`,
		`'echo "a #1"' # why`:                     `echo "a #1"`,
		"echo a\n    host: controller":            "echo a",
	} {
		t.Run(script, func(t *testing.T) {
			site, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), checkWithoutScript+script)

			require.NoError(t, err)
			require.Equal(t, want, site.File.Checks[0].Run)
		})
	}
}
