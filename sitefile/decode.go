package sitefile

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/spelling"
	"github.com/ncnkit/lifecycle/internal/yamlfile"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// decodeYAML fills f and returns the lines of its keys. It compares the file with the type File
// first, because the errors of encoding/json have no lines, name Go types and quote values.
func (f *File) decodeYAML(text []byte) (keyLines, error) {
	lines, err := readKeyLines(text)
	if err != nil {
		return nil, err
	}
	value, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return nil, yamlfile.ExplainSyntaxError(text, err)
	}
	if json.Unmarshal(value, new(map[string]json.RawMessage)) != nil {
		return nil, errors.New(`the file has no keys: write one per line, such as "cluster: lab"`)
	}

	var errs fieldErrors
	validateValue(&errs, "", "", value, reflect.TypeFor[File]())
	if err := lines.locate(errs); err != nil {
		return nil, err
	}
	return lines, json.Unmarshal(value, f)
}

// validateValue adds an error for each unknown key and each value of the wrong type. key is the
// last field name in path, and selects the example.
func validateValue(errs *fieldErrors, path, key string, value json.RawMessage, t reflect.Type) {
	var (
		items   []json.RawMessage
		entries map[string]json.RawMessage
		err     error
	)
	switch shapeOf(t) {
	case reflect.Pointer:
		validateValue(errs, path, key, value, t.Elem())
	case reflect.Slice:
		err = json.Unmarshal(value, &items)
		for i, item := range items {
			validateValue(errs, fmt.Sprintf("%s[%d]", path, i), key, item, t.Elem())
		}
	case reflect.Map:
		err = json.Unmarshal(value, &entries)
		for _, name := range slices.Sorted(maps.Keys(entries)) {
			validateValue(errs, joinPath(path, name), key, entries[name], t.Elem())
		}
	case reflect.Struct:
		err = json.Unmarshal(value, &entries)
		_, types := keysOf(t)
		for _, name := range slices.Sorted(maps.Keys(entries)) {
			if types[name] == nil {
				errs.add("%s is not a known key (%s)", joinPath(path, name), suggestKey(name, t))
				continue
			}
			validateValue(errs, joinPath(path, name), name, entries[name], types[name])
		}
	default:
		err = json.Unmarshal(value, reflect.New(t).Interface())
	}

	if err != nil {
		errs.add("%s %s", path, explainWrongType(key, value, t))
	}
}

// shapeOf returns the kind of t as it is written in the file. A type that parses itself is written
// as a string.
func shapeOf(t reflect.Type) reflect.Kind {
	switch reflect.New(t).Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return reflect.String
	}
	return t.Kind()
}

// keysOf returns the keys of a struct in the order of its fields, and their types.
func keysOf(t reflect.Type) (names []string, types map[string]reflect.Type) {
	types = map[string]reflect.Type{}
	for _, field := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		isInlined := field.Anonymous && name == ""
		if isInlined || !field.IsExported() || name == "-" {
			continue
		}
		name = cmp.Or(name, field.Name)
		names = append(names, name)
		types[name] = field.Type
	}
	return names, types
}

// explainWrongType says what a value of type t looks like.
func explainWrongType(key string, value json.RawMessage, t reflect.Type) string {
	example := exampleValue(key, t)
	isNumberOrBool := !strings.ContainsAny(string(value[:1]), `"[{`)
	switch shape := shapeOf(t); {
	case t == reflect.TypeFor[lifecycle.Duration]():
		if hours, ok := daysAsHours(value); ok {
			return "cannot be given in days: write " + hours
		}
		return "must be a duration with a unit (s, m or h), such as " + example
	case t == reflect.TypeFor[netip.Prefix]():
		return "must be a network in CIDR notation, such as " + example
	case shape == reflect.Slice:
		return "must be a list, such as " + example
	case shape == reflect.Map, shape == reflect.Struct:
		return "must be a mapping, such as " + example
	case shape == reflect.Bool:
		return "must be true or false"
	case shape != reflect.String:
		return "must be a whole number, such as " + example
	case isNumberOrBool:
		return fmt.Sprintf("must be a string, such as %s: put the value in quotes", example)
	}
	return "must be a string, such as " + example
}

var daysPattern = regexp.MustCompile(`^"(\d{1,4})d(?:(\d{1,4})h)?"$`)

// daysAsHours converts "90d" or "1d12h" to hours. Days are not accepted, so that durations have the
// same syntax here as in flags and in the REST API.
func daysAsHours(value json.RawMessage) (string, bool) {
	m := daysPattern.FindStringSubmatch(string(value))
	if m == nil {
		return "", false
	}
	days, _ := strconv.Atoi(m[1])
	hours, _ := strconv.Atoi(m[2]) // 0 if absent
	return fmt.Sprintf("%dh", 24*days+hours), true
}

// exampleStrings has a typical string for keys, or for the items of their lists.
var exampleStrings = map[string]string{
	"addr": "192.0.2.21", "bmc": "198.51.100.21", "bmcs": "x3000c0s1b0", "protocols": "redfish",
	"role": "worker", "roles": "worker", "op": "reboot", "operations": "reboot", "phase": "drained",
	"cluster": "lab", "inventory": "kubernetes", "namespace": "default", "name": "my-name",
	"etcd": `"https://192.0.2.11:2379"`, "endpoints": `"https://192.0.2.11:2379"`,
	"endpoint": `"https://s3.example"`, "gateway": `"https://api-gw.example"`, "url": `"http://192.0.2.1:8080"`,
	"from": "downloads.example.com", "listen": `":8080"`, "config": "~/.ssh/config", "key": "~/.ssh/id_ed25519",
	"paths": "/etc/motd", "require": "/etc/motd", "linksTo": "/opt",
	"disposable": "/opt/agent", "recipients": "age1...", "authorizedKeys": `"ssh-ed25519 AAAA..."`,
	"run": "./script", "program": "./script", "check": "./check", "arm": "./arm", "status": "./status",
	"disarm": "./disarm", "mustFinish": "app=batch", "action": "skip", "reboot": `'scontrol reboot "$NODE"'`,
}

// exampleValue returns a value of type t in YAML's flow style.
func exampleValue(key string, t reflect.Type) string {
	switch t {
	case reflect.TypeFor[lifecycle.Duration]():
		return "30m"
	case reflect.TypeFor[netip.Prefix]():
		return "10.0.0.0/8"
	case reflect.TypeFor[rollout.IntOrPercent]():
		return `"25%"`
	case reflect.TypeFor[time.Time]():
		return `"2030-01-31T22:00:00Z"`
	}

	switch shapeOf(t) {
	case reflect.Pointer:
		return exampleValue(key, t.Elem())
	case reflect.Slice:
		return "[" + exampleValue(key, t.Elem()) + "]"
	case reflect.Map:
		return "{NAME: " + exampleValue(key, t.Elem()) + "}"
	case reflect.Struct:
		names, types := keysOf(t)
		return "{" + names[0] + ": " + exampleValue(names[0], types[names[0]]) + "}"
	case reflect.String:
		return cmp.Or(exampleStrings[key], `"text"`)
	case reflect.Bool:
		return "true"
	default:
		return "2"
	}
}

// suggestKey returns advice for a key that the struct t does not have.
func suggestKey(unknown string, t reflect.Type) string {
	names, types := keysOf(t)
	distance := func(name string) int { return spelling.Distance(strings.ToLower(unknown), strings.ToLower(name)) }
	nearest := slices.MinFunc(names, func(a, b string) int { return distance(a) - distance(b) })
	if distance(nearest) <= 1 {
		return fmt.Sprintf("did you mean %q?", nearest)
	}

	for _, section := range names { // the key may only lack its indentation
		if shapeOf(types[section]) != reflect.Struct {
			continue
		}
		if _, inner := keysOf(types[section]); inner[unknown] != nil {
			return fmt.Sprintf("did you mean %q?", joinPath(section, unknown))
		}
	}

	const maxListed = 10
	switch {
	case 2*distance(nearest) < max(len(unknown), len(nearest)): // less than half of the name differs
		return fmt.Sprintf("did you mean %q?", nearest)
	case len(names) <= maxListed:
		return "valid keys: " + strings.Join(names, ", ")
	}
	return "docs/reference/site-file.md lists the keys"
}
