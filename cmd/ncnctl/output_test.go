package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

// U+009B starts an escape sequence, like ESC [.
func TestStructuredOutputEscapesControlCharacters(t *testing.T) {
	const fromNode = "größe\u009b2J\u0085\x7f"
	for format, want := range map[string]string{
		"json": `"größe\u009b2J\u0085\u007f"` + "\n",
		"yaml": `"größe\x9B2J\N\x7F"` + "\n",
	} {
		t.Run(format, func(t *testing.T) {
			var out strings.Builder
			a := newApp(globalFlags{Output: format}, nil, nil, &out, io.Discard, noEnv)

			require.NoError(t, a.printInOutputFormat(fromNode, nil))

			require.Equal(t, want, out.String())
			var decoded string
			require.NoError(t, yaml.Unmarshal([]byte(out.String()), &decoded))
			require.Equal(t, fromNode, decoded)
		})
	}
}
