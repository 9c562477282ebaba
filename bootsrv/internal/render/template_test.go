package render

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func newTestNode() *Node {
	return &Node{
		Name: "n1", UID: "uid-1", MACs: []string{"52:54:00:12:34:56", "52:54:00:12:34:57"},
		UUID:   "123e4567-e89b-12d3-a456-426614174000",
		Serial: "S1", Arch: "x86_64",
		Attributes: map[string]string{
			"_ignition": "a.ign",
			"token":     "abc:DEF/0.9_@+,=-",
			"space":     "hunter2 hunter3",
			"quote":     "hunter2'\"$(reboot)",
			"line":      "hunter2\nreboot",
			"empty":     "",
			"brace":     "hunter2}",
			"dash":      "#hunter2",
			"nul":       "hunter2\x00",
			"bytes":     "hunter2\xff",
			"separator": "hunter2\u2028%end\u2028rootpw owned",
			"unicode":   "ü\u2028\U0001F600\u007f\u0085",
		},
	}
}

func parseAndRender(text string, n *Node, vars Vars) (string, error) {
	t, err := Parse("f", []byte(text))
	if err != nil {
		return "", err
	}

	out, err := t.Render(nil, n, vars)
	return string(out), err
}

// templateDependencies names the inputs that the result of a template depends on.
func templateDependencies(text string) (string, error) {
	t, err := Parse("f", []byte(text))
	if err != nil {
		return "", err
	}

	var uses []string
	if t.PerNode {
		uses = append(uses, "node")
	}
	if t.PerAddr {
		uses = append(uses, "addr")
	}
	if t.PerBase {
		uses = append(uses, "base")
	}
	return strings.Join(uses, " "), nil
}

const templateBase = "http://10.0.0.1:8080"

func TestTemplate(t *testing.T) {
	tests := []struct{ text, want string }{
		{"no actions", "no actions"},
		{
			"{{.name}} {{.uid}} {{.mac}} {{.uuid}} {{.serial}} {{.arch}}",
			"n1 uid-1 52:54:00:12:34:56 123e4567-e89b-12d3-a456-426614174000 S1 x86_64",
		},
		{"{{.addr}} {{.base}}", "10.0.0.7 " + templateBase},
		{"{{.attr.token}} {{.attr._ignition}}", "abc:DEF/0.9_@+,=- a.ign"},
		{"[{{.attr.empty}}] [{{index .attr \"unset\"}}]", "[] []"},
		{"{{sh .attr.space}} {{.attr.quote | sh}}", `'hunter2 hunter3' 'hunter2'\''"$(reboot)'`},
		{"{{sh .attr.empty}}", "''"},
		{"{{arg .attr.token}}", "abc:DEF/0.9_@+,=-"},
		{"{{json .attr.line}} {{json .attr.quote}}", `"hunter2\nreboot" "hunter2'\"$(reboot)"`},
		{"{{yaml .attr.line}}", `"hunter2\nreboot"`},
		{`{{if eq .arch "x86_64"}}amd64{{else}}arm64{{end}}`, "amd64"},
		{`{{with .attr}}{{.token}}{{$.name}}{{end}}`, "abc:DEF/0.9_@+,=-n1"},
		{`{{$x := .attr.space}}{{sh $x}}`, "'hunter2 hunter3'"},
		{`{{define "part"}}{{sh .attr.space}}{{end}}{{template "part" .}}`, "'hunter2 hunter3'"},
		{`{{"{{"}} {{len .name}} {{eq .name "n1"}}`, "{{ 2 true"},
		{`{{range 3}}{{.}}{{end}}`, "012"},
		{`{{/* note */ -}} x`, "x"},
	}
	for _, tt := range tests {
		t.Run(tt.text, func(t *testing.T) {
			got, err := parseAndRender(tt.text, newTestNode(), Vars{Addr: "10.0.0.7", Base: templateBase, Limit: 1000})

			require.NoError(t, err)
			require.Equal(t, tt.want, got)
		})
	}
}

// Errors name an invalid value, and do not contain it.
func TestTemplateRefuses(t *testing.T) {
	tests := []struct{ text, want string }{
		{"{{.attr.space}}", "line 1: .attr.space has characters"},
		{"\n\n{{.attr.line}}", "line 3: .attr.line has characters"},
		{"{{sh .attr.line}}", ".attr.line has a line break"},
		{"{{sh .attr.nul}}", ".attr.nul has a line break or another control"},
		{"{{sh .attr.separator}}", ".attr.separator has a line break or another control"},
		{"{{arg .attr.space}}", ".attr.space is not one kernel argument"},
		{"{{arg .attr.quote}}", ".attr.quote is not one kernel argument"},
		{"{{arg .attr.line}}", ".attr.line is not one kernel argument"},
		{"{{arg .attr.dash}}", ".attr.dash is not one kernel argument"},
		{"{{arg .attr.unicode}}", ".attr.unicode is not one kernel argument"},
		{"{{arg .attr.brace}}", ".attr.brace is not one kernel argument"}, // GRUB ends a menu entry there
		{"{{json .attr.bytes}}", ".attr.bytes is not UTF-8"},
		{"{{yaml .attr.bytes}}", ".attr.bytes is not UTF-8"},
		{"{{.attr.unset}}", "line 1: .attr.unset is not set"},
		{"{{sh .attr.a_very_long_name_that_is_not_set}}", ".attr.a_very_long_name_that_is_not_set is not set"},
		{"{{.unset}}", ".unset is not set"},
		{"{{with .attr}}{{.unset}}{{end}}", ".unset is not set"},
		{"{{if .attr.unset}}{{end}}", ".attr.unset is not set"},
		{"{{.attr}}", ".attr is not one value"},
		{"{{sh .}}", ". is not one value"},
		{"{{sh .attr.space | printf \"%s\"}}", ".attr.space has characters"},
		{"{{(sh .attr.space)}}", ".attr.space has characters"},
		{"{{print .attr.space}}", ".attr.space has characters"},
		{"{{$x := .attr.space}}{{$x}}", "$x has characters"},
		{"{{range $k, $v := .attr}}{{$v}}{{end}}", "$v has characters"},
		{`{{define "part"}}{{.attr.space}}{{end}}{{template "part" .}}`, ".attr.space has characters"},
		{"{{range .attr.space}}{{end}}", "line 1: the action fails"},
		{"{{slice .attr.space 99}}", "line 1: the action fails"},
		{"{{.attr.space.more}}", "line 1: the action fails"},
		{"{{template .attr.space}}", "invalid template"},
		{"{{sh}}", "line 1: the action fails"},
		{"{{nosuch .name}}", "invalid template"},
		{"{{", "invalid template"},
		{"{{range 100}}1234567890+{{end}}", "exceeds 1000 bytes"},
	}
	for _, tt := range tests {
		t.Run(tt.text, func(t *testing.T) {
			_, err := parseAndRender(tt.text, newTestNode(), Vars{Addr: "10.0.0.7", Base: templateBase, Limit: 1000})

			require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err), "%s: %v", tt.text, err)
			require.ErrorContains(t, err, tt.want)
			require.NotContains(t, err.Error(), "hunter")
		})
	}
}

func TestTemplateWithoutNode(t *testing.T) {
	got, err := parseAndRender("{{.addr}} {{.base}}", nil, Vars{Addr: "10.0.0.7", Base: templateBase})
	require.NoError(t, err)
	require.Equal(t, "10.0.0.7 "+templateBase, got)

	for _, text := range []string{"{{.name}}", "{{with .}}{{.name}}{{end}}", "{{$.name}}", "{{(.attr).x}}"} {
		t.Run(text, func(t *testing.T) {
			_, err = parseAndRender(text, nil, Vars{Addr: "10.0.0.7", Base: templateBase})
			require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), "%s: %v", text, err)
		})
	}
}

// Nodes share a rendered config only if all values that it depends on are equal.
func TestTemplateTracksUsedVariables(t *testing.T) {
	tests := map[string]string{
		"x":                            "",
		"{{.name}}":                    "node",
		"{{.attr.x}}":                  "node",
		"{{.addr}}":                    "addr",
		"{{sh .base}}":                 "base",
		"{{$.uid}}":                    "node",
		"{{if .base}}{{.addr}}{{end}}": "addr base",
		"{{with .attr}}x{{else}}{{.addr}}{{end}}": "node addr",
		"{{json .}}":                    "node addr base",
		"{{$x := .}}":                   "node addr base",
		"{{range $k, $v := $}}x{{end}}": "node addr base",
		`{{define "p"}}{{.name}}{{end}}{{template "p" .}}`: "node",
		`{{define "p"}}x{{end}}{{template "p" .name}}`:     "node",
		`{{index . "addr"}}`:                               "node addr base",
		`{{(index .attr "x")}}`:                            "node",
		`{{(print .base).x}}`:                              "base",
		`{{"text"}}`:                                       "",
		`{{block "b" .}}{{.addr}}{{end}}`:                  "addr",
		`{{eq "a" (print .uid)}}`:                          "node",
	}
	for text, want := range tests {
		t.Run(text, func(t *testing.T) {
			got, err := templateDependencies(text)

			require.NoError(t, err)
			require.Equal(t, want, got)
		})
	}
}

func FuzzTemplate(f *testing.F) {
	f.Add("{{.name}}{{range .attr}}{{.}}{{end}}")
	f.Add(`{{define "x"}}{{template "x" .}}{{end}}{{template "x" .}}`)
	f.Add("{{with $x := .attr.space}}{{sh $x | json}}{{break}}{{end}}")

	f.Fuzz(func(t *testing.T, text string) {
		got, err := parseAndRender(text, newTestNode(), Vars{Addr: "10.0.0.7", Base: templateBase, Limit: 10_000})

		if err != nil && strings.Contains(err.Error(), "hunter2") && !strings.Contains(text, "hunter2") {
			t.Errorf("%q: the error repeats a value: %v", text, err)
		}
		if len(got) > 10_000 {
			t.Errorf("%q: %d bytes", text, len(got))
		}
	})
}
