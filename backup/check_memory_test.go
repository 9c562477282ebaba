package backup

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAttributesCountForTheMemoryLimit(t *testing.T) {
	v := newTarValidator(newOptions(nil), io.Discard)
	v.nameMemory = maxNameMemory - 4096
	require.NoError(t, v.addToIndex(Entry{Path: "plain", Type: File}))

	err := v.addToIndex(Entry{Path: "tagged", Type: File, Attributes: "user.k=" + strings.Repeat("v", 4096)})

	require.ErrorContains(t, err, "names and attributes of the entries take more than")
}
