package fakehttp

import (
	"bytes"
	"encoding/json"
	"fmt"
	"mime"
	"net/url"
	"regexp"
)

const redacted = "[redacted]"

var secretKey = regexp.MustCompile(`(?i)secret|passw|token|private|credential|assertion|jwt|deputy`)

// redactBody returns the body of a request without possible secrets. A body that cannot be parsed
// is left out completely.
func redactBody(contentType string, body []byte) string {
	if len(body) == 0 {
		return ""
	}
	if mediaType, _, _ := mime.ParseMediaType(contentType); mediaType == "application/x-www-form-urlencoded" {
		return redactForm(body)
	}
	return redactJSON(body)
}

func redactForm(body []byte) string {
	form, err := url.ParseQuery(string(body))
	if err != nil {
		return unparsedBodyPlaceholder(body)
	}

	for key := range form {
		if secretKey.MatchString(key) {
			form.Set(key, redacted)
		}
	}
	return form.Encode()
}

func redactJSON(body []byte) string {
	var v any
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.UseNumber()
	if dec.Decode(&v) != nil || dec.More() {
		return unparsedBodyPlaceholder(body)
	}

	if !redactSecretsInPlace(v) {
		return string(body)
	}
	text, _ := json.Marshal(v) // it came from JSON
	return string(text)
}

func unparsedBodyPlaceholder(body []byte) string {
	return fmt.Sprintf("[%d bytes that cannot be parsed]", len(body))
}

// redactSecretsInPlace replaces secrets in place, and reports whether there were any.
func redactSecretsInPlace(v any) (found bool) {
	switch v := v.(type) {
	case map[string]any:
		for key, member := range v {
			if secretKey.MatchString(key) {
				v[key] = redacted
				found = true
			} else {
				found = redactSecretsInPlace(member) || found
			}
		}
	case []any:
		for _, element := range v {
			found = redactSecretsInPlace(element) || found
		}
	}
	return found
}
