package bootsrv

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

const repositoryFile = "install/repo.json"

// handleRepo answers GET /install/repo with the repository configuration for another head node. The endpoint is public, so repo
// removes credentials.
func (s *Server) handleRepo(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}
	node, nodeErr := s.identifyAndAdmit(ctx, r)
	p, err := s.buildTextReply(ctx, r, repositoryFile, node, nodeErr)
	if err != nil {
		return nil, err
	}
	if p.file != nil {
		_ = p.file.Body.Close()
		return nil, lifecycle.Errorf(lifecycle.Precondition, "", "", "%s has more than %d bytes: make it shorter", repositoryFile, maxCachedFileBytes)
	}
	data, _, err := redactRepoConfig(p.body.data) // Lint reports the removed keys
	if err != nil {
		return nil, err
	}
	p.contentType, p.body = "application/json", newCachedBody(data)
	return p, nil
}

// redactRepoConfig returns the answer for a configuration without its credentials, and the keys of the removed ones.
func redactRepoConfig(text []byte) (data []byte, removed []string, err error) {
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	var config map[string]any
	err = dec.Decode(&config)
	if _, more := dec.Token(); err != nil || config == nil || more != io.EOF {
		return nil, nil, lifecycle.Errorf(lifecycle.Precondition, "", "", "%s is not one JSON object: correct the file", repositoryFile)
	}
	public, removed := redactJSON(config, "")
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(map[string]any{"success": true, "data": public}); err != nil {
		return nil, nil, lifecycle.Errorf(lifecycle.Precondition, "", "", "%s cannot be written as JSON: correct the file", repositoryFile)
	}
	return out.Bytes(), removed, nil
}

// redactJSON returns a JSON value without everything that looks like a credential, and the keys of the removed parts.
func redactJSON(v any, at string) (public any, removed []string) {
	switch v := v.(type) {
	case map[string]any:
		out := map[string]any{}
		for _, key := range slices.Sorted(maps.Keys(v)) {
			where := strings.TrimPrefix(at+"."+key, ".")
			if isCredential(key) {
				removed = append(removed, where)
				continue
			}
			part, gone := redactJSON(v[key], where)
			out[key], removed = part, append(removed, gone...)
		}
		return out, removed
	case []any:
		out := make([]any, len(v))
		for i := range v {
			part, gone := redactJSON(v[i], at+"["+strconv.Itoa(i)+"]")
			out[i], removed = part, append(removed, gone...)
		}
		return out, removed
	case string:
		if text := redactText(v); text != v {
			return text, []string{at}
		}
	}
	return v, nil
}

// credentialWords occur in the names of secret settings. The names gpgkey, sslcacert and keyfile are not secret.
const credentialWords = `pass|pwd|secret|token|credential|api[_-]?key|access[_-]?key|private[_-]?key|authorization|signature|cookie`

var (
	credentialName  = regexp.MustCompile(`(?i)` + credentialWords + `|^auth$|[_-]auth$|^auth[_-]`)
	credentialLine  = regexp.MustCompile(`(?im)^[ \t]*[\w.-]*(?:` + credentialWords + `)[\w.-]*[ \t]*[=:].*\n?`)
	credentialUser  = regexp.MustCompile(`([A-Za-z][A-Za-z0-9+.-]*://)[^/\s?#]*@`)
	credentialQuery = regexp.MustCompile(`(?i)([?&;][^=&;#\s]*(?:` + credentialWords + `|sig|key|auth)[^=&;#\s]*=)[^&;#\s"']*`)
)

func isCredential(key string) bool { return credentialName.MatchString(key) }

// redactText removes credentials from a text: in URLs, and in lines of .ini and .repo files.
func redactText(text string) string {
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
