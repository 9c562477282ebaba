package clustertest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/sitefile"
)

const exampleDir = "../../../examples/patch-run/"

func readExampleSite(t *testing.T) (site sitefile.File) {
	require.NoError(t, yaml.UnmarshalStrict([]byte(readFile(t, exampleDir+"site.yaml")), &site))
	return site
}

// renderBalancerRecipe returns the example's checks and actions for HAProxy, for a site without
// groups. The text ends with the list of actions.
func renderBalancerRecipe(t *testing.T) string {
	var text strings.Builder
	text.WriteString("checks:\n")
	for _, c := range readExampleSite(t).Checks {
		if strings.HasPrefix(c.Name, "lb-") {
			fmt.Fprintf(&text, "  - {name: %s, before: %s, host: %s, run: %q, timeout: %dm}\n",
				c.Name, c.Before, c.Host, c.Run, time.Duration(c.Timeout)/time.Minute)
		}
	}
	return text.String() + "actions:\n" + renderExampleActions(t, "lb-leave", "lb-join")
}

// renderExampleActions returns the named actions of the example as list items, without groups.
func renderExampleActions(t *testing.T, names ...string) string {
	var text strings.Builder
	for _, a := range readExampleSite(t).Actions {
		if slices.Contains(names, a.Name) {
			fmt.Fprintf(&text, "  - {name: %s, phase: %s, applies: %s, host: %q, run: %q}\n",
				a.Name, a.Phase, a.Applies, a.Host, a.Run)
		}
	}
	require.Equal(t, len(names), strings.Count(text.String(), "\n"), "the example has the actions %v", names)
	return text.String()
}
