package advice_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
)

// The reason may name a file of a compromised node.
func TestCommentAddsNoCommand(t *testing.T) {
	const fileNames = "/a\nid $(id) `id` ;id /(e:id:)"
	status := job.Status{ID: "j", Advice: []job.Advice{{Remedy: job.RemedyContinue, Reason: fileNames}}}
	next := advice.Render(status, false, func(args ...string) string { return advice.ShellJoin(args) }).Next

	require.Len(t, next, 1)
	require.True(t, strings.HasPrefix(next[0].String(), "continue j "))
	require.False(t, strings.ContainsAny(next[0].String(), "\n$`;("), next[0].String())
}
