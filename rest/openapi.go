package rest

import (
	"cmp"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

type object = map[string]any

// securityScheme is the scheme's name in the NCN lifecycle API specification.
const securityScheme = "OAuth2Application"

// buildOpenAPIDocument describes the server's routes.
func (s *Server) buildOpenAPIDocument() object {
	configured := slices.DeleteFunc(s.contracts(), s.isMissingKind)
	document := contractsToOpenAPI("lifecycle", object{"url": cmp.Or(s.BasePath, "/")}, configured...)

	scheme := object{"type": "http", "scheme": "bearer"}
	if s.TokenURL != "" {
		scheme = object{"type": "oauth2", "flows": object{"clientCredentials": object{
			"tokenUrl": s.TokenURL,
			"scopes": object{
				Admin: "Call every route, including those that change nodes and jobs",
				Read:  "View jobs and sessions, and validate nodes",
			},
		}}}
	}
	document["components"].(object)["securitySchemes"] = object{securityScheme: scheme}
	return document
}

// contractsToOpenAPI returns an OpenAPI document, derived from the Go types that the handlers use.
// It uses version 3.0, because several client generators cannot read 3.1.
func contractsToOpenAPI(title string, server object, contracts ...contract) object {
	paths := map[string]object{}
	named := schemaRegistry{}
	var tags []object
	for _, c := range contracts {
		description := c.Description
		if len(c.Prefixes) > 0 {
			description += " Also served under " + strings.Join(c.Prefixes, " and ") + "."
		}
		tags = append(tags, object{"name": c.Title, "description": description})

		for _, r := range c.Routes {
			if paths[r.Path] == nil {
				paths[r.Path] = object{}
			}
			paths[r.Path][strings.ToLower(r.Method)] = c.openAPIOperation(r, named)
		}
	}

	license := object{"name": "Apache-2.0", "url": "https://www.apache.org/licenses/LICENSE-2.0"}
	return object{
		"openapi": "3.0.3", "info": object{"title": title, "version": "1.0.0", "license": license},
		"servers": []object{server}, "tags": tags, "paths": paths, "components": object{"schemas": named},
	}
}

func (c *contract) openAPIOperation(r route, named schemaRegistry) object {
	security := []object{}
	for _, scope := range r.Scopes {
		security = append(security, object{securityScheme: []string{scope}})
	}
	op := object{
		"operationId": r.ID, "summary": r.Summary, "tags": []string{c.Title}, "security": security,
		"parameters": openAPIParameters(r), "responses": c.openAPIResponses(r, named),
	}

	if h := r.Handler; h.request != nil {
		schema := named.schemaForType(h.request)
		if h.requestSchema != nil {
			schema = h.requestSchema(named)
		}
		op["requestBody"] = object{"required": !h.optional, "content": openAPIContent("application/json", schema)}
	}
	return op
}

// parameter is a path or query parameter of a route.
type parameter struct {
	name, description string
	schema            object
}

var pathParameter = regexp.MustCompile(`\{(\w+)\}`)

func openAPIParameters(r route) []object {
	all := []object{}
	declared := slices.Clone(r.Handler.parameters)
	add := func(in string, p parameter) {
		all = append(all, object{
			"name": p.name, "in": in, "required": in == "path", "description": p.description, "schema": p.schema,
		})
	}

	for _, match := range pathParameter.FindAllStringSubmatch(r.Path, -1) {
		p := parameter{name: match[1], schema: stringSchema()}
		if i := slices.IndexFunc(declared, func(d parameter) bool { return d.name == p.name }); i >= 0 {
			p = declared[i]
			declared = slices.Delete(declared, i, i+1)
		}
		add("path", p)
	}
	for _, p := range declared {
		add("query", p)
	}

	if r.Handler.submitsJob {
		const text = "The job ID to use, so that retries are safe. It is ignored without the admin scope."
		add("header", parameter{idempotencyKey, text, stringSchema()})
	}
	if r.Handler.allowsAsync {
		add("header", parameter{"Prefer", "Respond immediately with 202.", stringSchema("respond-async")})
	}
	if len(r.Scopes) > 0 {
		add("header", parameter{"X-Request-Id", "Identifies the request in logs and the journal.", stringSchema()})
	}
	return all
}

func (c *contract) openAPIResponses(r route, named schemaRegistry) object {
	all := object{}
	for _, code := range []int{r.Code, cmp.Or(r.Handler.otherCode, r.Code)} {
		response := object{"description": http.StatusText(code)}
		if r.Handler.reply == fileType {
			response["content"] = openAPIContent("*/*", object{"type": "string", "format": "binary"})
		} else if r.Handler.reply != nil {
			response["content"] = openAPIContent("application/json", named.schemaForType(r.Handler.reply))
		}

		headers := object{}
		if len(r.Scopes) > 0 {
			headers["X-Request-Id"] = object{"description": "The ID of the request.", "schema": stringSchema()}
		}
		if code == http.StatusAccepted {
			headers["Location"] = object{
				"description": "The path at which to poll the job's state.", "schema": stringSchema(),
			}
		}
		response["headers"] = headers
		all[strconv.Itoa(code)] = response
	}

	_, problem := c.errorResponse(lifecycle.Internal)
	for _, code := range append(slices.Collect(maps.Values(c.Codes)), http.StatusInternalServerError) {
		all[strconv.Itoa(code)] = object{
			"description": http.StatusText(code),
			"content":     openAPIContent(c.errorContentType(), named.schemaForValue(problem)),
		}
	}
	return all
}

func openAPIContent(mediaType string, schema object) object {
	return object{mediaType: object{"schema": schema}}
}
