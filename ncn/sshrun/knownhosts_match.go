package sshrun

import (
	"crypto/hmac"
	"crypto/sha1"
	"encoding/base64"
	"net"
	"path"
	"strings"
)

// hostPort is the host and port of a known_hosts pattern.
type hostPort struct{ host, port string }

// parseHostPortPattern ignores case, as OpenSSH does (match.c).
func parseHostPortPattern(pattern string) hostPort {
	pattern = strings.ToLower(pattern)
	host, port, err := net.SplitHostPort(pattern)
	if err != nil {
		return hostPort{pattern, "22"}
	}
	return hostPort{host, port}
}

// matchesHostPatterns applies the rule of sshd(8): a pattern must match, and no negated pattern may
// match.
func matchesHostPatterns(patterns []string, name string) bool {
	matched := false
	for _, pattern := range patterns {
		positive, negated := strings.CutPrefix(pattern, "!")
		want, have := parseHostPortPattern(positive), parseHostPortPattern(name)
		if positive == "" || !wildcardMatch(want.port, have.port) || !wildcardMatch(want.host, have.host) {
			continue
		}
		if negated {
			return false
		}
		matched = true
	}
	return matched
}

// wildcardMatch matches a host name or port against a pattern in which only * and ? are special.
func wildcardMatch(pattern, s string) bool {
	matches, _ := path.Match(strings.NewReplacer(`\`, `\\`, `[`, `\[`).Replace(pattern), s)
	return matches
}

// matchesHashedName reports whether hashed (|1|salt|HMAC-SHA1) is the hash of name.
func matchesHashedName(hashed, name string) bool {
	parts := strings.Split(hashed, "|")
	if len(parts) != 4 || parts[1] != "1" {
		return false
	}
	salt, err := base64.StdEncoding.DecodeString(parts[2])
	if err != nil {
		return false
	}
	mac := hmac.New(sha1.New, salt)
	mac.Write([]byte(name))
	return base64.StdEncoding.EncodeToString(mac.Sum(nil)) == parts[3]
}
