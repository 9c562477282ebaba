package lifecycle_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestErrorUnwrapsToCauseAndKind(t *testing.T) {
	err := fmt.Errorf("outer: %w", lifecycle.Wrap(lifecycle.NotFound.Errorf("missing: %w", io.EOF), "ncn-w001"))
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorIs(t, err, io.EOF)
	var e *lifecycle.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, "ncn-w001: missing: EOF", e.Error())
	require.NoError(t, lifecycle.Wrap(nil, ""))
}

func TestKindOf(t *testing.T) {
	for want, err := range map[lifecycle.Kind]error{
		"":                     nil,
		lifecycle.Invalid:      lifecycle.Invalid,
		lifecycle.Canceled:     context.Canceled,
		lifecycle.Timeout:      fmt.Errorf("x: %w", context.DeadlineExceeded),
		lifecycle.Internal:     io.EOF,
		lifecycle.Precondition: lifecycle.Wrap(lifecycle.Precondition.Errorf("b"), "d"),
	} {
		require.Equal(t, want, lifecycle.KindOf(err))
	}
}

// The text names the node once, however many layers name it.
func TestErrorNamesTheNodeOnce(t *testing.T) {
	err := lifecycle.Wrap(lifecycle.Timeout.Errorf("one pod is left"), "ncn-w001")
	err = lifecycle.Wrap(&lifecycle.StateError{Run: "r1", State: lifecycle.StateFailed, Err: err},
		"ncn-w001")
	err = lifecycle.Wrap(err, "ncn-w001")
	require.EqualError(t, err, "ncn-w001: job r1 failed: one pod is left")
	err = lifecycle.Wrap(lifecycle.Wrap(lifecycle.Timeout.Errorf("b"), "ncn-w002"), "ncn-w001")
	require.EqualError(t, err, "ncn-w001: ncn-w002: b", "another node is still named")
}

func TestHTTPStatus(t *testing.T) {
	for kind, want := range map[lifecycle.Kind]int{
		lifecycle.Invalid: 400, lifecycle.Unauthenticated: 401, lifecycle.Denied: 403, lifecycle.NotFound: 404,
		lifecycle.Conflict: 409, lifecycle.Precondition: 422, lifecycle.Unknown: 500, lifecycle.Unavailable: 503,
		lifecycle.Timeout: 504, lifecycle.Canceled: 500, lifecycle.Internal: 500,
	} {
		require.Equal(t, want, kind.HTTPStatus(), string(kind))
	}
}

// I13: no way of printing shows the value.
func TestSecretIsNeverShown(t *testing.T) {
	s := lifecycle.NewSecret("hunter2")
	c := lifecycle.Credential{Username: "root", Password: s}
	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("x", "s", s, "c", c)
	text, err := json.Marshal(c)
	require.NoError(t, err)
	hidden := struct{ c any }{c} // print functions call no methods of what is in an unexported field
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "hidden", hidden)
	for _, shown := range []string{
		fmt.Sprintf("%v %+v %#v %s %q %x %d", hidden, hidden, hidden, hidden, hidden, hidden, hidden),
		fmt.Sprint(s), fmt.Sprintf("%v %+v %#v %s %q %x %d", s, s, s, s, s, s, s), fmt.Sprintf("%v %+v %#v", c, c, c),
		log.String(), string(text), errors.Join(fmt.Errorf("%v", s)).Error(),
	} {
		require.NotContains(t, shown, "hunter2")
		require.NotContains(t, shown, fmt.Sprintf("%x", "hunter2"))
	}
	require.Equal(t, "hunter2", s.Reveal())
	require.True(t, s == lifecycle.NewSecret("hunter2") && s != lifecycle.NewSecret("hunter3"), "they can be compared")
	require.True(t, lifecycle.NewSecret("").IsZero())
	require.Empty(t, lifecycle.Secret{}.Reveal())
}

func TestCheckName(t *testing.T) {
	for _, ok := range []string{"ncn-w001", "a", "0", "nid001", "ip-10-0-0-1.ec2.internal"} {
		require.NoError(t, lifecycle.CheckName(ok))
	}
	for _, bad := range []string{
		"", "-a", "a-", "A", ".", "..", "a..b", ".a", "a.", "a.-b", "a b", "ncn-w001; rm -rf /", "$(x)",
		"-oProxyCommand=x", "a\n", "é", string(bytes.Repeat([]byte("a"), 64)),
	} {
		require.ErrorIs(t, lifecycle.CheckName(bad), lifecycle.Invalid, "%q", bad)
	}
}

func FuzzCheckName(f *testing.F) {
	f.Add("ncn-w001")
	f.Add("a\n")
	f.Fuzz(func(t *testing.T, name string) {
		if lifecycle.CheckName(name) != nil {
			return
		}
		for _, r := range name {
			if (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' && r != '.' {
				t.Fatalf("%q was accepted", name)
			}
		}
	})
}

func TestCommandCheck(t *testing.T) {
	ok := lifecycle.Command{Name: "x", Script: "true", Args: []string{"; rm -rf /", "$(x)", "é"}}
	require.NoError(t, ok.Check())
	for _, arg := range []string{"a\nb", "a\x00b"} {
		bad := ok
		bad.Args = []string{arg}
		require.ErrorIs(t, bad.Check(), lifecycle.Invalid)
	}
	require.ErrorIs(t, lifecycle.Command{Name: "x"}.Check(), lifecycle.Invalid)
}

func TestSecretRedactsQuotedForms(t *testing.T) {
	asJSON := func(s string) string {
		b, err := json.Marshal(s)
		require.NoError(t, err)
		return string(b)
	}
	for _, value := range []string{"plain", `can"ary`, `can\ary`, `can'ary`, "can<&>ary", "can\tary é", `$can"'\ary!`} {
		secret := lifecycle.NewSecret(value)
		for name, text := range map[string]string{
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
		} {
			got := secret.Redact("login with " + text + " failed")
			require.NotContains(t, got, "ary", "%s of %s", name, value)
			require.NotContains(t, got, "plain", "%s of %s", name, value)
			require.Contains(t, got, "login with ", name)
			require.Contains(t, got, "[redacted]", name)
		}
	}
	require.Equal(t, "text", lifecycle.Secret{}.Redact("text"))
}

func TestLockedErrorWithoutOwner(t *testing.T) {
	require.Equal(t, "ncn-w001 is held for run r", (&lifecycle.LockedError{Resource: "ncn-w001", Run: "r"}).Error())
}
