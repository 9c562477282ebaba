package bootsrv

import (
	"bytes"
	"context"
	"encoding/json"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/redact"
	"github.com/ncnkit/lifecycle/internal/safejson"
)

const scriptContentType = "text/x-shellscript; charset=utf-8"

// handleInstallHead responds to GET /install/head/{scyld-install,cw-install}, the old and the new
// name of one script. If install/ has only one of the two files, that file is served under both
// names.
func (s *Server) handleInstallHead(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}

	other := "scyld-install"
	if r.name == other {
		other = "cw-install"
	}

	node, nodeErr := s.identifyAndAdmit(ctx, r)
	rep, err := s.buildFileOrTemplateReply(ctx, r, "install/"+r.name, node, nodeErr)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		fallback, fallbackErr := s.buildFileOrTemplateReply(ctx, r, "install/"+other, node, nodeErr)
		if lifecycle.KindOf(fallbackErr) != lifecycle.NotFound {
			rep, err = fallback, fallbackErr
		}
	}
	if err != nil {
		return nil, err
	}

	rep.contentType = scriptContentType
	return rep, nil
}

const repositoryFile = "install/repo.json"

// handleRepo responds to GET /install/repo with the repository configuration for another head node.
// The endpoint is public, so handleRepo removes credentials.
func (s *Server) handleRepo(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}

	node, nodeErr := s.identifyAndAdmit(ctx, r)
	rep, err := s.buildFileOrTemplateReply(ctx, r, repositoryFile, node, nodeErr)
	if err != nil {
		return nil, err
	}
	if rep.file != nil {
		_ = rep.file.Body.Close()
		return nil, lifecycle.Precondition.Errorf("%s exceeds the size limit of %d bytes", repositoryFile,
			maxCachedFileBytes)
	}

	data, _, err := redactRepoConfig(rep.body.data) // Lint reports the removed keys
	if err != nil {
		return nil, err
	}
	rep.contentType = "application/json"
	rep.body = newCachedBody(data)
	return rep, nil
}

// redactRepoConfig returns the response for a configuration without its credentials, and the keys
// of the removed ones.
func redactRepoConfig(text []byte) (data []byte, removed []string, err error) {
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	var config map[string]any
	err = dec.Decode(&config)
	_, trailingErr := dec.Token()
	if err != nil || config == nil || trailingErr != io.EOF {
		return nil, nil, lifecycle.Precondition.Errorf("%s is not one JSON object: correct the file", repositoryFile)
	}

	public, removed := redact.JSON(config, "")
	var out bytes.Buffer
	enc := json.NewEncoder(safejson.NewWriter(&out))
	enc.SetEscapeHTML(false)
	if err := enc.Encode(map[string]any{"success": true, "data": public}); err != nil {
		return nil, nil, lifecycle.Precondition.Errorf("%s cannot be written as JSON: correct the file", repositoryFile)
	}
	return out.Bytes(), removed, nil
}
