package render

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

func TestTemplateYAML(t *testing.T) {
	for name, want := range newTestNode().Attributes {
		if name == "bytes" { // not UTF-8
			continue
		}
		t.Run(name, func(t *testing.T) {
			got, err := parseAndRender(`a: {{yaml .attr.`+name+`}}`, newTestNode(), Vars{})

			require.NoError(t, err)
			var parsed map[string]string
			require.NoError(t, yaml.Unmarshal([]byte(got), &parsed), got)
			require.Equal(t, want, parsed["a"], got)
		})
	}
}

// Any value is either escaped safely, or refused with an error that does not contain the value.
func FuzzEscape(f *testing.F) {
	seeds := []string{
		"", "plain", "two words", "'; reboot; '", "$(reboot)", "`reboot`", "a\nb", "\x00", "\xff", "\"", "\\", "#",
		"\u2028", "=cmd",
	}
	for _, value := range seeds {
		f.Add(value)
	}

	f.Fuzz(func(t *testing.T, value string) {
		n := &Node{Name: "n", Attributes: map[string]string{"v": value}}
		render := func(text string) (string, bool) {
			got, err := parseAndRender(text, n, Vars{Limit: 1 << 20})
			if err != nil && len(value) > 40 && strings.Contains(err.Error(), value) {
				t.Errorf("the error repeats %q: %v", value, err)
			}
			return got, err == nil
		}

		if got, ok := render("{{.attr.v}}"); ok {
			require.Equal(t, value, got)
			require.False(t, strings.ContainsAny(got, " \n'\"\\$`;&|<>(){}#"), "token: %q", got)
		}

		if got, ok := render("{{arg .attr.v}}"); ok {
			require.Equal(t, value, got)
			require.False(t, strings.ContainsAny(got, " \t\r\n'\"\\$`;&|<>(){}"), "arg: %q", got)
		}

		if got, ok := render("{{json .attr.v}}"); ok {
			var decoded string
			require.NoError(t, json.Unmarshal([]byte(got), &decoded), got)
			require.Equal(t, value, decoded)
		}

		if got, ok := render("{{yaml .attr.v}}"); ok {
			var decoded map[string]string
			require.NoError(t, yaml.Unmarshal([]byte("a: "+got+"\n"), &decoded), got)
			require.Equal(t, value, decoded["a"])
		}

		if got, ok := render("{{sh .attr.v}}"); ok {
			require.False(t, strings.ContainsAny(got, "\n\x00"), "sh: %q", got)
			require.Equal(t, "'"+strings.ReplaceAll(value, "'", "")+"'", strings.ReplaceAll(got, `'\''`, ""))
		}
	})
}

// A real shell reads back what was quoted.
func TestTemplateShell(t *testing.T) {
	values := []string{
		"", "two words", "it's", "'", "''", "$(reboot)", "`x`", "\\", "\\'", "!", "*", "~", "a\tb", "ü", "-n",
	}
	for _, value := range values {
		t.Run(fmt.Sprintf("%.60q", value), func(t *testing.T) {
			n := &Node{Attributes: map[string]string{"v": value}}

			script, err := parseAndRender("printf %s {{sh .attr.v}}", n, Vars{})

			require.NoError(t, err)
			out, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output()
			require.NoError(t, err)
			require.Equal(t, value, string(out))
		})
	}
}

// The kickstart parser splits lines like Python's str.splitlines, so no escaper may let any of
// those separators through.
func TestTemplateValuesStayOnTheirLine(t *testing.T) {
	for _, separator := range "\n\v\f\r\x1c\x1d\x1e\u0085\u2028\u2029" {
		for _, escaper := range []string{"sh", "arg", "json", "yaml", "token"} {
			t.Run(fmt.Sprintf("%s %U", escaper, separator), func(t *testing.T) {
				node := &Node{Name: "n1", Attributes: map[string]string{"motd": "a" + string(separator) + "rootpw"}}

				got, err := parseAndRender("{{"+escaper+" .attr.motd}}", node, Vars{Limit: 1000})

				if err == nil && strings.ContainsRune(got, separator) {
					t.Errorf("%s lets %+q pass", escaper, separator)
				}
			})
		}
	}
}
