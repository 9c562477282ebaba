package rest_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/rest"
)

func loadOpenAPI(t *testing.T, h http.Handler, path string) (doc *openapi3.T, text string) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	doc, err := openapi3.NewLoader().LoadFromData(w.Body.Bytes())
	require.NoError(t, err)
	return doc, w.Body.String()
}

// checkAgainstOpenAPI fails the test for each reply, and each accepted request, that differs from
// the handler's own document.
func checkAgainstOpenAPI(t *testing.T, h http.Handler) http.Handler {
	doc, _ := loadOpenAPI(t, h, "/openapi.json")
	check := func(what string, content openapi3.Content, mediaType string, body []byte) {
		media := content.Get(mediaType)
		if !assert.NotNil(t, media, "%s: %s is not documented", what, mediaType) {
			return
		}
		var value any
		if assert.NoError(t, json.Unmarshal(body, &value), what) {
			assert.NoError(t, media.Schema.Value.VisitJSON(value), what)
		}
	}

	mux := http.NewServeMux()
	mux.Handle("/", h)
	for path, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			mux.HandleFunc(method+" "+path, func(w http.ResponseWriter, r *http.Request) {
				sent, _ := io.ReadAll(r.Body)
				r.Body = io.NopCloser(bytes.NewReader(sent))
				reply := httptest.NewRecorder()
				h.ServeHTTP(reply, r)

				if op.RequestBody != nil && reply.Code < 300 && len(sent) > 0 {
					check("request of "+op.OperationID, op.RequestBody.Value.Content, "application/json", sent)
				}
				response := op.Responses.Status(reply.Code)
				if assert.NotNil(t, response, "%s returns %d", op.OperationID, reply.Code) && reply.Body.Len() > 0 {
					mediaType := reply.Header().Get("Content-Type")
					check("reply of "+op.OperationID, response.Value.Content, mediaType, reply.Body.Bytes())
				}

				maps.Copy(w.Header(), reply.Header())
				w.WriteHeader(reply.Code)
				_, _ = w.Write(reply.Body.Bytes())
			})
		}
	}
	return mux
}

// inlineSchemas replaces each reference in an OpenAPI document by its schema.
func inlineSchemas(t require.TestingT, document string) []byte {
	var root any
	var named struct {
		Components struct{ Schemas map[string]any }
	}
	require.NoError(t, errors.Join(json.Unmarshal([]byte(document), &root), json.Unmarshal([]byte(document), &named)))

	var inline func(any) any
	inline = func(v any) any {
		fields, _ := v.(map[string]any)
		if ref, ok := fields["$ref"].(string); ok {
			return inline(named.Components.Schemas[path.Base(ref)])
		}
		for key, field := range fields {
			fields[key] = inline(field)
		}
		return v
	}

	text, err := json.Marshal(inline(root))
	require.NoError(t, err)
	return text
}

// Each document is valid, and has exactly the routes of its listener.
func TestOpenAPI(t *testing.T) {
	server := newIssuer(t).server
	doc, _ := loadOpenAPI(t, server.Handler(), "/openapi.json")
	require.NoError(t, doc.Validate(t.Context()))

	var served, described []string
	for _, c := range server.Contracts() {
		for _, r := range c.Routes {
			served = append(served, r.Method+" "+r.Path)
		}
	}
	for path, item := range doc.Paths.Map() {
		for method := range item.Operations() {
			described = append(described, method+" "+path)
		}
	}
	require.ElementsMatch(t, served, described)

	boot, _ := loadOpenAPI(t, server.Handler(), "/openapi-boot.json")
	require.NoError(t, boot.Validate(t.Context()))
	require.Equal(t, 11, boot.Paths.Len())
}

func TestOpenAPIServesAGeneratedClient(t *testing.T) {
	srv := newEmbeddedServer(t, fakes.Layout{Workers: 3})
	doc, text := loadOpenAPI(t, srv.Handler(), "/openapi.json")
	boot, bootText := loadOpenAPI(t, srv.Handler(), "/openapi-boot.json")

	t.Run("operations and schemas have names", func(t *testing.T) {
		for _, d := range []*openapi3.T{doc, boot} {
			for path, item := range d.Paths.Map() {
				for method, op := range item.Operations() {
					assert.NotEmpty(t, op.OperationID, "%s %s", method, path)
				}
			}
			assert.NotEmpty(t, d.Components.Schemas, "named schemas")
		}
	})

	t.Run("headers, values and the base path are documented", func(t *testing.T) {
		for _, word := range []string{"Prefer", "Location", "UPDATING", "MAINTENANCE_DONE"} {
			assert.Contains(t, text, `"`+word+`"`)
		}
		for _, word := range []string{"cpu", "admin_pass"} {
			assert.Contains(t, bootText, `"`+word+`"`)
		}
		assert.Equal(t, "/lifecycle", doc.Servers[0].URL)
	})

	t.Run("downloads are optional", func(t *testing.T) {
		session := doc.Paths.Find("/v1/maintenance").Post.RequestBody.Value.Content["application/json"].Schema.Value
		assert.NotContains(t, session.Required, "download", "optional in seed 002, and for the server")
	})

	t.Run("the status of a dry run is documented", func(t *testing.T) {
		dry := srv.sendRequest(rest.Admin, "POST", "/lifecycle/ncn/reboot", `{"hosts":["ncn-w001"],"dryRun":true}`).Code
		assert.Equal(t, http.StatusOK, dry)
		assert.NotNil(t, doc.Paths.Find("/ncn/reboot").Post.Responses.Status(dry), "a dry run returns %d", dry)
	})
}

func TestOpenAPIDescribesEveryFieldOfASpec(t *testing.T) {
	doc, _ := loadOpenAPI(t, newEmbeddedServer(t, fakes.Layout{Workers: 1}).Handler(), "/openapi.json")
	fields := func(schema string) openapi3.Schemas { return doc.Components.Schemas[schema].Value.Properties }

	for name, field := range fields("NcnSpec") {
		assert.NotEmpty(t, field.Value.Description, name)
	}
	roles := fields("NcnSpec")["role"].Value.Enum
	assert.ElementsMatch(t, []any{"master", "worker", "storage", "standalone", "any"}, roles)
	for _, schema := range []string{"JobStatus", "JobSummary"} {
		assert.Contains(t, fields(schema)["activity"].Value.Enum, "paused", schema)
	}
}
