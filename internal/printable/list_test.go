package printable_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/printable"
)

func TestLongListsAreShortened(t *testing.T) {
	for name, tt := range map[string]struct{ items, asNames, asReasons string }{
		"none":  {"", "", ""},
		"four":  {"a b c d", "a, b, c, d", "a; b; c; d"},
		"five":  {"a b c d e", "a, b, c, d and 1 more", "a; b; c; d; e"},
		"seven": {"a b c d e f g", "a, b, c, d and 3 more", "a; b; c; d; e; and 2 more"},
	} {
		t.Run(name, func(t *testing.T) {
			items := strings.Fields(tt.items)

			require.Equal(t, tt.asNames, printable.JoinNames(items))
			require.Equal(t, tt.asReasons, printable.JoinReasons(items))
		})
	}
}
