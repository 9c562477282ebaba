package hostile_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

// escapes would rewrite the line, and set the terminal's clipboard.
const escapes = "\r\x1b]52;c;aWQ=\a\u009b2J"

// requireSanitized requires that text contains the printable part of escapes, but no control
// characters.
func requireSanitized(t *testing.T, text string) {
	t.Helper()
	require.Contains(t, text, "52;c;aWQ=")
	require.False(t, strings.ContainsAny(text, "\r\x1b\a\u009b"), "%q", text)
}

func TestWorkerPutsNoEscapesIntoErrorsOrEvents(t *testing.T) {
	tests := map[string]error{
		"standard error": &lifecycle.ExitError{Status: 1, Stderr: escapes},
		"quoted output":  lifecycle.Precondition.Errorf("/%s has changed", escapes),
	}

	for name, response := range tests {
		t.Run(name, func(t *testing.T) {
			requireSanitized(t, response.Error())

			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				respondWith(n, "ncn.backup", func(lifecycle.Command) error { return response })

				requireSanitized(t, n.Rebuild().Error())
			})
		})
	}

	requireSanitized(t, lifecycle.Event{Type: lifecycle.EventResult, Detail: escapes}.String())
}

func TestStatusTextOfAKubeletIsShortAndPrintable(t *testing.T) {
	message := escapes + strings.Repeat("x", 1<<20)

	_, why := kube.Node{Conditions: []kube.Condition{{Type: "Ready", Status: "False", Message: message}}}.Ready()

	requireSanitized(t, why)
	require.Less(t, len(why), 2000)
}
