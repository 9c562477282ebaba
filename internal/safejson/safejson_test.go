package safejson_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/safejson"
)

func TestWriterEscapesOnlyControlCharacters(t *testing.T) {
	tests := map[string]struct{ text, want string }{
		"first and last":         {"\"\u007f\u0080\u009f\"", `"\u007f\u0080\u009f"`},
		"after a backslash":      {`"\\` + "\u009b\"", `"\\\u009b"`},
		"byte that is not UTF-8": {"\"\x9b\"", "\"\ufffd\""},
		"letters with that byte": {`"Û ě 中"`, `"Û ě 中"`},
		"indentation":            {"[\n\t1\n]\n", "[\n\t1\n]\n"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder

			n, err := safejson.NewWriter(&out).Write([]byte(tt.text))

			require.NoError(t, err)
			require.Equal(t, len(tt.text), n)
			require.Equal(t, tt.want, out.String())
		})
	}
}
