package stepid

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A renamed step would otherwise slip into the phase before it.
func TestEveryPhaseBeginsAtARealStep(t *testing.T) {
	var known []byte
	for _, file := range []string{"ncn/testdata/plans.txt", "crus/noderun.go", "internal/stepid/stepid.go"} {
		text, err := os.ReadFile("../../" + file)
		require.NoError(t, err)
		known = append(known, text...)
	}

	for _, id := range slices.AppendSeq(slices.Clone(cleanupSteps), maps.Keys(phaseTitles)) {
		require.True(t, regexp.MustCompile(`\t(finally )?`+id+` |= "`+id+`"`).Match(known), id)
	}
}
