package render

import (
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

func TestTemplateYAML(t *testing.T) {
	for name := range newTestNode().Attributes {
		if name == "bytes" {
			continue
		}
		want := newTestNode().Attributes[name]
		got, err := parseAndRender("f", `a: {{yaml .attr.`+name+`}}`, newTestNode(), "", "", 0)
		require.NoError(t, err)
		var parsed map[string]string
		require.NoError(t, yaml.Unmarshal([]byte(got), &parsed), got)
		require.Equal(t, want, parsed["a"], got)
	}
}

// Any value is either escaped safely, or refused with an error that does not contain the value.
func FuzzEscape(f *testing.F) {
	for _, value := range []string{
		"", "plain", "two words", "'; reboot; '", "$(reboot)", "`reboot`", "a\nb", "\x00", "\xff", "\"", "\\", "#",
		"\u2028", "=cmd",
	} {
		f.Add(value)
	}
	f.Fuzz(func(t *testing.T, value string) {
		n := &Node{Name: "n", Attributes: map[string]string{"v": value}}
		render := func(text string) (string, bool) {
			got, err := parseAndRender("f", text, n, "", "", 1<<20)
			if err != nil && len(value) > 40 && strings.Contains(err.Error(), value) {
				t.Errorf("the error repeats %q: %v", value, err)
			}
			return got, err == nil
		}
		if got, ok := render("{{.attr.v}}"); ok && (got != value || strings.ContainsAny(got, " \n'\"\\$`;&|<>(){}#")) {
			t.Errorf("token: %q", got)
		}
		if got, ok := render("{{arg .attr.v}}"); ok &&
			(got != value || strings.ContainsAny(got, " \t\r\n'\"\\$`;&|<>(){}")) {
			t.Errorf("arg: %q", got)
		}
		if got, ok := render("{{json .attr.v}}"); ok {
			var back string
			if err := json.Unmarshal([]byte(got), &back); err != nil || back != value {
				t.Errorf("json of %q: %s: %v", value, got, err)
			}
		}
		if got, ok := render("{{yaml .attr.v}}"); ok {
			back := map[string]string{}
			if err := yaml.Unmarshal([]byte("a: "+got+"\n"), &back); err != nil || back["a"] != value {
				t.Errorf("yaml of %q: %s: %q, %v", value, got, back["a"], err)
			}
		}
		if got, ok := render("{{sh .attr.v}}"); ok && (strings.ContainsAny(got, "\n\x00") ||
			strings.ReplaceAll(got, `'\''`, "") != "'"+strings.ReplaceAll(value, "'", "")+"'") {
			t.Errorf("sh of %q: %s", value, got)
		}
	})
}

// A real shell reads back what was quoted.
func TestTemplateShell(t *testing.T) {
	for _, value := range []string{
		"", "two words", "it's", "'", "''", "$(reboot)", "`x`", "\\", "\\'", "!", "*", "~", "a\tb", "ü", "-n",
	} {
		n := &Node{Attributes: map[string]string{"v": value}}
		script, err := parseAndRender("f", "printf %s {{sh .attr.v}}", n, "", "", 0)
		require.NoError(t, err)
		out, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output()
		require.NoError(t, err)
		require.Equal(t, value, string(out))
	}
}

// The parser of kickstart files splits lines where str.splitlines of Python does: no value may
// bring such a character.
func TestTemplateValuesStayOnTheirLine(t *testing.T) {
	for _, border := range "\n\v\f\r\x1c\x1d\x1e\u0085\u2028\u2029" {
		for _, escaper := range []string{"sh", "arg", "json", "yaml", "token"} {
			node := &Node{Name: "n1", Attributes: map[string]string{"motd": "a" + string(border) + "rootpw"}}
			got, err := parseAndRender("f", "{{"+escaper+" .attr.motd}}", node, "", "", 1000)
			if err == nil && strings.ContainsRune(got, border) {
				t.Errorf("%s lets %+q pass", escaper, border)
			}
		}
	}
}
