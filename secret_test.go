package lifecycle_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// I13: no way of printing shows the value.
func TestSecretIsNeverShown(t *testing.T) {
	const allFormats = "%[1]v %+[1]v %#[1]v %[1]s %[1]q %[1]x %[1]d"
	secret := lifecycle.NewSecret("hunter2")
	credential := lifecycle.Credential{Username: "root", Password: secret}
	hidden := struct{ c any }{credential} // fmt calls no methods on the value of an unexported field

	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("x", "s", secret, "c", credential)
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "hidden", hidden)
	text, err := json.Marshal(credential)
	require.NoError(t, err)
	outputs := map[string]string{
		"Sprint":           fmt.Sprint(secret),
		"Sprintf":          fmt.Sprintf(allFormats, secret),
		"exported field":   fmt.Sprintf("%[1]v %+[1]v %#[1]v", credential),
		"unexported field": fmt.Sprintf(allFormats, hidden),
		"log":              log.String(),
		"JSON":             string(text),
		"error":            errors.Join(fmt.Errorf("%v", secret)).Error(),
	}

	for name, output := range outputs {
		t.Run(name, func(t *testing.T) {
			require.NotContains(t, output, "hunter2")
			require.NotContains(t, output, fmt.Sprintf("%x", "hunter2"))
		})
	}

	require.Equal(t, "hunter2", secret.Reveal())
	isComparable := secret == lifecycle.NewSecret("hunter2") && secret != lifecycle.NewSecret("hunter3")
	require.True(t, isComparable)
	require.True(t, lifecycle.NewSecret("").IsZero())
	require.Empty(t, lifecycle.Secret{}.Reveal())
}

func TestSecretRedactsQuotedForms(t *testing.T) {
	asJSON := func(s string) string {
		b, err := json.Marshal(s)
		require.NoError(t, err)
		return string(b)
	}

	for _, value := range []string{"plain", `can"ary`, `can\ary`, `can'ary`, "can<&>ary", "can\tary é", `$can"'\ary!`} {
		secret := lifecycle.NewSecret(value)
		tests := map[string]string{
			"as it is":          value,
			"%q":                fmt.Sprintf("%q", value),
			"%+q":               fmt.Sprintf("%+q", value),
			"JSON":              asJSON(value),
			"JSON of %q":        asJSON(fmt.Sprintf("%q", value)),
			"%q of JSON":        fmt.Sprintf("%q", asJSON(value)),
			"shell, single":     "'" + strings.ReplaceAll(value, "'", `'\''`) + "'",
			"shell, the other":  "'" + strings.ReplaceAll(value, "'", `'"'"'`) + "'",
			"shell, in JSON":    asJSON("'" + strings.ReplaceAll(value, "'", `'\''`) + "'"),
			"several, in words": value + " and " + asJSON(value),
		}

		for name, text := range tests {
			t.Run(value+"/"+name, func(t *testing.T) {
				got := secret.Redact("login with " + text + " failed")

				require.NotContains(t, got, "ary")
				require.NotContains(t, got, "plain")
				require.Contains(t, got, "login with ")
				require.Contains(t, got, "[redacted]")
			})
		}
	}

	require.Equal(t, "text", lifecycle.Secret{}.Redact("text"))
}
