package redfish

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"path"
	"strings"

	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/power/internal/bmcpeer"
)

const (
	maxDepth = 32
	maxPath  = 1024
)

// jsonObject is a JSON object as a BMC sent it. Names are case-sensitive; encoding/json would let
// "powerstate" overwrite "PowerState".
type jsonObject map[string]any

// parseStrictJSONObject reads one JSON object. Duplicate names and deep nesting are refused.
func parseStrictJSONObject(body []byte) (jsonObject, error) {
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.UseNumber()
	first, err := dec.Token()
	switch {
	case errors.Is(err, io.EOF):
		return nil, errors.New("the response is empty")
	case err != nil:
		return nil, errors.New("the response is not JSON")
	case first != json.Delim('{'):
		return nil, errors.New("the response is JSON, but not an object")
	}

	o, err := parseObject(dec, 1)
	if err != nil {
		return nil, err
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("the response has data after its JSON object")
	}
	return o, nil
}

func parseObject(dec *json.Decoder, depth int) (jsonObject, error) {
	o := jsonObject{}
	for dec.More() {
		name, err := dec.Token()
		if err != nil {
			return nil, errors.New("the response is not JSON")
		}
		key, _ := name.(string)
		if _, isDuplicate := o[key]; isDuplicate {
			return nil, fmt.Errorf("the response has %q twice", sanitizeLine(key))
		}

		o[key], err = parseValue(dec, depth)
		if err != nil {
			return nil, err
		}
	}
	return o, readClosingDelimiter(dec)
}

func parseValue(dec *json.Decoder, depth int) (any, error) {
	token, err := dec.Token()
	if err != nil {
		return nil, errors.New("the response is not JSON")
	}
	isNested := token == json.Delim('{') || token == json.Delim('[')
	if isNested && depth >= maxDepth {
		return nil, fmt.Errorf("the response is more than %d levels deep", maxDepth)
	}

	switch token {
	case json.Delim('{'):
		return parseObject(dec, depth+1)
	case json.Delim('['):
		var list []any
		for dec.More() {
			v, err := parseValue(dec, depth+1)
			if err != nil {
				return nil, err
			}
			list = append(list, v)
		}
		return list, readClosingDelimiter(dec)
	}
	return token, nil
}

// readClosingDelimiter reads the end of an object or array.
func readClosingDelimiter(dec *json.Decoder) error {
	if _, err := dec.Token(); err != nil {
		return errors.New("the response ends too early, or is not JSON")
	}
	return nil
}

// getObject returns the object of that name, or nil. A nil object is empty.
func (o jsonObject) getObject(name string) jsonObject {
	v, _ := o[name].(jsonObject)
	return v
}

// getString returns the string of that name, "" where there is none.
func (o jsonObject) getString(name string) string {
	v, _ := o[name].(string)
	return v
}

// getStrings returns the strings in the array of that name; known is false if there are none.
func (o jsonObject) getStrings(name string) (all []string, known bool) {
	list, _ := o[name].([]any)
	for _, v := range list {
		if s, ok := v.(string); ok {
			all = append(all, s)
		}
	}
	return all, len(all) > 0
}

// getObjects returns the objects in the array of that name. A lone object counts as an array of
// one.
func (o jsonObject) getObjects(name string) (all []jsonObject) {
	if lone := o.getObject(name); lone != nil {
		return []jsonObject{lone}
	}
	list, _ := o[name].([]any)
	for _, v := range list {
		if m, ok := v.(jsonObject); ok {
			all = append(all, m)
		}
	}
	return all
}

// resolveLocalLink returns the path of a link from the BMC at addr, if the link stays in that BMC's
// Redfish service.
func resolveLocalLink(link, addr string) (string, error) {
	errNotLocal := fmt.Errorf("the BMC's link %q leads out of its Redfish service: it is not followed",
		sanitizeLine(link))
	if link == "" || len(link) > maxPath || strings.ContainsAny(link, "\\\x00\r\n\t ") {
		return "", errNotLocal
	}

	u, err := url.Parse(link)
	if err != nil {
		return "", errNotLocal
	}
	hasExtraParts := u.Opaque != "" || u.User != nil || u.RawQuery != "" || u.ForceQuery || u.Fragment != ""
	if hasExtraParts || !isRedfishPath(u.Path) {
		return "", errNotLocal
	}
	if u.Scheme == "" && u.Host == "" {
		return u.EscapedPath(), nil
	}

	host, err := bmcpeer.JoinHostPort(u.Host, defaultPort)
	isSameBMC := err == nil && u.Scheme == "https" && host == addr
	if !isSameBMC {
		return "", errNotLocal
	}
	return u.EscapedPath(), nil
}

// isRedfishPath reports whether a path is one of the Redfish service.
func isRedfishPath(p string) bool {
	clean := strings.TrimSuffix(p, "/")
	isUnderRoot := clean == "/redfish/v1" || strings.HasPrefix(clean, "/redfish/v1/")
	return isUnderRoot && path.Clean(clean) == clean && !strings.Contains(p, "\\")
}

// sanitizeLine shortens text from a BMC to one printable line.
func sanitizeLine(s string) string { return printable.SanitizeLine(s, 300) }
