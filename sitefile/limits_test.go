package sitefile_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestSiteFileBeyondALimitIsRefused(t *testing.T) {
	bomb, misspelled := "a0: &a0 [x]\n", "nodes:\n"
	for i := range 12 {
		bomb += fmt.Sprintf("a%d: &a%[1]d [%s]\n", i+1, strings.Repeat(fmt.Sprintf("*a%d,", i), 9))
	}
	for i := range 200 {
		misspelled += fmt.Sprintf("  h%d: {adr: x}\n", i)
	}
	tests := map[string]struct{ text, want string }{
		"a large file":   {strings.Repeat("#", 4<<20+1), "larger than 4 MiB"},
		"nested aliases": {bomb, "exceed 4 MiB once aliases are expanded"},
		"aliases of a long string": {
			"a: &a " + strings.Repeat("x", 50_000) + "\nb: [" + strings.Repeat("*a,", 100) + "]",
			"exceed 4 MiB once aliases are expanded",
		},
		"an alias of itself": {"a: &a [*a]", "more than 100 levels"},
		"200 levels":         {"a: " + strings.Repeat("[", 200) + strings.Repeat("]", 200), "more than 100 levels"},
		"20,000 levels":      {"a: " + strings.Repeat("[", 20_000), "more than 100 levels"},
		"200 mistakes":       {misspelled, "; and 150 more"},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), test.text)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
		})
	}
}

func TestEndlessSiteFileIsRefused(t *testing.T) {
	_, err := sitefile.Load("/dev/zero")

	require.ErrorContains(t, err, "larger than 4 MiB")
}
