package gitsource

import (
	"io/fs"
	"net/url"
	"path"
	"strings"

	"github.com/go-git/go-git/v5/plumbing"

	"github.com/ncnkit/lifecycle"
)

// gitFileURL is a parsed URL.
type gitFileURL struct {
	scheme string // "https", "http", "ssh"
	user   string // the SSH user; may be empty
	host   string
	port   string // may be empty
	repo   string // path on the server, escaped as in the URL
	file   string // in the repository
	ref    string // empty means HEAD
}

const maxURL = 4096 // bytes

func invalidErrorf(format string, args ...any) error {
	return lifecycle.Invalid.Errorf(format, args...)
}

// parseGitFileURL parses a URL. The errors do not quote the URL, because a malformed URL may have a
// password anywhere.
func parseGitFileURL(raw string) (gitFileURL, error) {
	if len(raw) > maxURL {
		return gitFileURL{}, invalidErrorf("the URL is too long")
	}
	u, err := url.Parse(raw)
	if err != nil || u.Opaque != "" || u.Host == "" || u.Fragment != "" {
		return gitFileURL{}, invalidErrorf(
			"the URL is not of the form git+https://host/repository.git//file?ref=branch")
	}

	scheme, ok := strings.CutPrefix(u.Scheme, "git+")
	isSupported := scheme == "https" || scheme == "http" || scheme == "ssh"
	if !ok || !isSupported {
		return gitFileURL{}, invalidErrorf("the URL is neither git+https:// nor git+ssh://")
	}
	user, err := parseSSHUser(u, scheme)
	if err != nil {
		return gitFileURL{}, err
	}

	repo, file, ok := strings.Cut(u.EscapedPath(), "//")
	if !ok || !isSafeRepoPath(repo) {
		return gitFileURL{}, invalidErrorf("the URL does not name a repository, two slashes, and a file in it")
	}
	file, err = url.PathUnescape(file)
	if err != nil || !isSafeFilePath(file) {
		return gitFileURL{}, invalidErrorf("the URL does not name a file in the repository after two slashes")
	}

	ref, err := parseRefQueryParam(u)
	return gitFileURL{
		scheme: scheme, user: user, host: u.Hostname(), port: u.Port(), repo: repo, file: file, ref: ref,
	}, err
}

func parseSSHUser(u *url.URL, scheme string) (string, error) {
	if u.User == nil {
		return "", nil
	}

	_, password := u.User.Password()
	if scheme != "ssh" || password || strings.Trim(u.User.Username(), letters+digits+"._-") != "" {
		return "", invalidErrorf("the URL contains credentials, which anyone who sees the URL can read: remove them" +
			" (in Go, use Config.Credentials or Config.SSH)")
	}
	return u.User.Username(), nil
}

const (
	letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	digits  = "0123456789"
)

// isSafeRepoPath reports whether p is a safe path of a repository. The rules are strict, because
// SSH passes the path to a shell.
func isSafeRepoPath(p string) bool {
	return len(p) > 1 && p[0] == '/' && strings.Trim(p, letters+digits+"/._~+-") == "" && fs.ValidPath(p[1:])
}

// isSafeFilePath reports whether p can be the path of a file in a repository. Git never stores a
// path with an element ".git".
func isSafeFilePath(p string) bool {
	if !fs.ValidPath(p) || p == "." || strings.ContainsAny(p, "\x00\\") {
		return false
	}
	for part := range strings.SplitSeq(strings.ToLower(p), "/") {
		if part == ".git" {
			return false
		}
	}
	return true
}

func parseRefQueryParam(u *url.URL) (string, error) {
	q, err := url.ParseQuery(u.RawQuery)
	hasOnlyRef := len(q) == 1 && len(q["ref"]) == 1
	isValid := len(q) == 0 || hasOnlyRef
	if err != nil || !isValid {
		return "", invalidErrorf("the URL's query must be a single ref=<branch, tag or commit>")
	}

	ref := q.Get("ref")
	if ref == "" {
		return "", nil
	}

	full := ref
	if !strings.HasPrefix(ref, "refs/") {
		full = "refs/heads/" + ref
	}
	if ref[0] == '-' || plumbing.ReferenceName(full).Validate() != nil {
		return "", invalidErrorf("%.100q is not a valid branch, tag or commit", ref)
	}
	return ref, nil
}

func (u gitFileURL) fileName() string { return path.Base(u.file) }

// redactedURL returns the repository's URL for messages, without user, file and query.
func (u gitFileURL) redactedURL() string { return u.scheme + "://" + hostPort(u, "") + u.repo }
