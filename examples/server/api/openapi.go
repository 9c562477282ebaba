package api

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/google/jsonschema-go/jsonschema"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
)

type object = map[string]any

// openAPI describes the contracts in OpenAPI 3.1, by the Go types that the handlers use.
func (s *Server) openAPI() any {
	paths := object{}
	for _, c := range append(s.Contracts(), bootTime()) {
		for _, r := range c.Routes {
			item, ok := paths[r.Path].(object)
			if !ok {
				item = object{"servers": []object{{"url": "/"}, {"url": "/" + strings.TrimPrefix(c.Prefix, "/")}}}
				paths[r.Path] = item
			}
			item[strings.ToLower(r.Method)] = c.operation(r)
		}
	}
	return object{
		"openapi": "3.1.0",
		"info":    object{"title": "lifecycle", "version": "1.0.0", "license": object{"name": "Apache-2.0", "identifier": "Apache-2.0"}},
		"paths":   paths,
		"components": object{"securitySchemes": object{"OAuth2Application": object{
			"type": "oauth2",
			"flows": object{"clientCredentials": object{"tokenUrl": s.Tokens.URL, "scopes": object{
				"admin": "Grants read and write access to administrative information", "read": "Grants read access",
			}}},
		}}},
	}
}

var parameter = regexp.MustCompile(`\{(\w+)\}`)

func (c *Contract) operation(r Route) object {
	op := object{"summary": r.Summary, "tags": []string{c.Title}}
	var parameters []object
	for _, m := range parameter.FindAllStringSubmatch(r.Path, -1) {
		parameters = append(parameters, object{"name": m[1], "in": "path", "required": true, "schema": object{"type": "string"}})
	}
	if parameters != nil {
		op["parameters"] = parameters
	}
	if r.Handler.request != nil {
		op["requestBody"] = object{"required": !r.Handler.optional, "content": content("application/json", r.Handler.request)}
	}
	responses := object{strconv.Itoa(r.Code): response(r.Code, "application/json", r.Handler.reply)}
	if r.Handler.later {
		responses["202"] = response(202, "application/json", r.Handler.reply)
	}
	_, problem := c.problem(lifecycle.Internal)
	for _, code := range append(slices.Collect(maps.Values(c.Codes)), http.StatusInternalServerError) {
		responses[strconv.Itoa(code)] = response(code, c.problemType(), reflect.TypeOf(problem))
	}
	op["responses"] = responses
	if len(r.Scopes) > 0 {
		var either []object
		for _, scope := range r.Scopes {
			either = append(either, object{"OAuth2Application": []string{scope}})
		}
		op["security"] = either
	}
	return op
}

func response(code int, media string, body reflect.Type) object {
	r := object{"description": http.StatusText(code)}
	if body != nil {
		r["content"] = content(media, body)
	}
	return r
}

func content(media string, body reflect.Type) object {
	schema, err := jsonschema.ForType(body, &jsonschema.ForOptions{TypeSchemas: map[reflect.Type]*jsonschema.Schema{
		reflect.TypeFor[maintenance.Time](): {Type: "string"},
		reflect.TypeFor[json.RawMessage]():  {Type: "object"},
		reflect.TypeFor[rollout.Amount]():   {Types: []string{"integer", "string"}},
	}})
	if err != nil {
		panic(err) // a type that no JSON can have is a fault of the program, which each test of the document finds
	}
	return object{media: object{"schema": schema}}
}
