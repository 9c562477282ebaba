package lifecycle_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestCommandCheck(t *testing.T) {
	tests := map[string]struct {
		script string
		args   []string
		want   error
	}{
		"shell syntax in arguments": {script: "true", args: []string{"; rm -rf /", "$(x)", "é"}},
		"newline in an argument":    {script: "true", args: []string{"a\nb"}, want: lifecycle.Invalid},
		"NUL in an argument":        {script: "true", args: []string{"a\x00b"}, want: lifecycle.Invalid},
		"no script":                 {want: lifecycle.Invalid},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			command := lifecycle.Command{Name: "x", Script: tt.script, Args: tt.args}
			require.ErrorIs(t, command.Check(), tt.want)
		})
	}
}
