// Package redact removes credentials from URLs, repository configurations and errors.
package redact

import (
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// credentialWords occur in the names of secret settings. The names gpgkey, sslcacert and keyfile
// are not secret.
const credentialWords = `pass|pwd|secret|token|credential|api[_-]?key|access[_-]?key|private[_-]?key|authorization|signature|cookie`

var (
	credentialName  = regexp.MustCompile(`(?i)` + credentialWords + `|^auth$|[_-]auth$|^auth[_-]`)
	credentialLine  = regexp.MustCompile(`(?im)^[ \t]*[\w.-]*(?:` + credentialWords + `)[\w.-]*[ \t]*[=:].*\n?`)
	credentialUser  = regexp.MustCompile(`([A-Za-z][A-Za-z0-9+.-]*://)[^/\s?#]*@`)
	credentialQuery = regexp.MustCompile(
		`(?i)([?&;][^=&;#\s]*(?:` + credentialWords + `|sig|key|auth)[^=&;#\s]*=)[^&;#\s"']*`)
)

func isCredentialKey(key string) bool { return credentialName.MatchString(key) }

// JSON returns a JSON value without everything that looks like a credential, and the keys of the
// removed parts.
func JSON(v any, at string) (public any, removed []string) {
	switch v := v.(type) {
	case map[string]any:
		out := map[string]any{}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			where := strings.TrimPrefix(at+"."+key, ".")
			if isCredentialKey(key) {
				removed = append(removed, where)
				continue
			}

			part, gone := JSON(v[key], where)
			out[key] = part
			removed = append(removed, gone...)
		}
		return out, removed

	case []any:
		out := make([]any, len(v))
		for i := range v {
			part, gone := JSON(v[i], at+"["+strconv.Itoa(i)+"]")
			out[i] = part
			removed = append(removed, gone...)
		}
		return out, removed

	case string:
		if text := Text(v); text != v {
			return text, []string{at}
		}
	}
	return v, nil
}

// Text removes credentials from a text: in URLs, and in lines of .ini and .repo files.
func Text(text string) string {
	text = credentialLine.ReplaceAllString(text, "")
	text = credentialUser.ReplaceAllString(text, "$1")
	text = credentialQuery.ReplaceAllString(text, "$1")

	if strings.Contains(text, "://") && !strings.ContainsAny(text, " \t\n") {
		if _, err := url.Parse(text); err != nil {
			return "" // the end of the credentials is unknown
		}
	}
	return text
}

// RawURL returns a URL without its possibly secret parts: user, query and fragment.
func RawURL(text string) string {
	text, _, _ = strings.Cut(text, "#")
	text, _, _ = strings.Cut(text, "?")
	return Text(text)
}

// URL returns a URL without its possibly secret parts: user, password, query, fragment.
func URL(u *url.URL) string {
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path, RawPath: u.RawPath}).String()
}

// SecretsOfURL returns the parts of a URL that messages must not contain.
func SecretsOfURL(raw string, u *url.URL) []string {
	secret := []string{raw}
	if u.RawQuery != "" {
		secret = append(secret, u.RawQuery)
	}
	if u.User != nil {
		secret = append(secret, u.User.String())
		if password, ok := u.User.Password(); ok && password != "" {
			secret = append(secret, password)
		}
	}
	return secret
}

// Error returns err with the secrets removed from its text. The result unwraps to err.
func Error(err error, secrets []string) error { return &redactedError{err, secrets} }

// redactedError is an error with the secrets of a URL removed from its text.
type redactedError struct {
	err    error
	secret []string
}

func (e *redactedError) Error() string {
	text := e.err.Error()
	for _, s := range e.secret {
		text = lifecycle.NewSecret(s).Redact(text)
	}
	return text
}

func (e *redactedError) Unwrap() error { return e.err }
