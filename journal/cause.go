package journal

import (
	"bytes"
	"cmp"
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Cause is the stored form of a [lifecycle.DurableError]. Causes are listed in the order in which
// [errors.As] visits the errors.
type Cause struct {
	Type   string          `json:"type"`   // such as "ncn.ConsentError"
	Fields json.RawMessage `json:"fields"` // a JSON object; a non-struct error has the single field "value"
	// Err is the text of the error's Err field, unless the outermost message hides that text. The
	// next Wraps causes of the list belong to Err.
	Err   string `json:"err,omitempty"`
	Wraps int    `json:"wraps,omitempty"`
}

// maxFieldsSize keeps a record within the limits of every journal.
const maxFieldsSize = 256 << 10

// CausesOf returns the durable errors in err's tree, without the kind of err itself. An error is
// omitted if its fields cannot be written as JSON, or exceed 256 KiB.
func CausesOf(err error) []Cause {
	if err == nil {
		return nil
	}

	list := causeList{message: err.Error(), kinds: []lifecycle.Kind{lifecycle.KindOf(err)}}
	list.addTree(err)
	return list.causes
}

// Err returns the error described by the record's Kind, Message and Causes. Call Err only for a
// failure record.
func (r Record) Err() error {
	return &restoredError{kind: cmp.Or(r.Kind, lifecycle.Internal), message: r.Message, causes: r.Causes}
}

// causeList collects the causes of one error.
type causeList struct {
	message string           // text of the outermost error
	kinds   []lifecycle.Kind // already known
	causes  []Cause
}

// addTree adds err and the errors that it wraps, depth first.
//
//nolint:errorlint // each error of the tree is visited by itself
func (l *causeList) addTree(err error) {
	switch e := err.(type) {
	case *restoredError:
		l.addKind(e.kind)
		// The causes were checked when they were stored, against a message that still had the host.
		isHidden := !l.isShown(e.message)
		for _, cause := range e.causes {
			if isHidden {
				cause = l.withoutHiddenText(cause)
			}
			l.causes = append(l.causes, cause)
		}
	case *lifecycle.Error: // the outermost kind comes first
		l.addKind(e.Kind)
	case lifecycle.Kind:
		l.addKind(e)
	case lifecycle.DurableError:
		if hasAddedErr := l.addCause(e); hasAddedErr {
			return
		}
	}

	switch e := err.(type) {
	case *lifecycle.StateError: // its Unwrap may hide the tree
		l.addTree(e.Err)
	case interface{ Unwrap() error }:
		l.addTree(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, wrapped := range e.Unwrap() {
			l.addTree(wrapped)
		}
	}
}

// isShown reports whether the outermost message contains text. Other texts are not stored, because
// a wrapper may have hidden a secret.
func (l *causeList) isShown(text string) bool {
	parts := strings.Split(strings.TrimSpace(text), ": ") // a lifecycle.Error drops a repeated host
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(l.message, part) })
}

func (l *causeList) withoutHiddenText(cause Cause) Cause {
	if !l.isShown(cause.Err) {
		cause.Err = "the cause is not recorded"
	}

	var exit lifecycle.ExitError
	if cause.Type == exit.ErrorType() && json.Unmarshal(cause.Fields, &exit) == nil {
		for _, text := range []*string{&exit.Command, &exit.Stderr} {
			if !l.isShown(*text) {
				*text = ""
			}
		}
		cause.Fields, _ = json.Marshal(exit) // strings and a number
	}
	return cause
}

func (l *causeList) addKind(kind lifecycle.Kind) {
	if kind != "" && !slices.Contains(l.kinds, kind) {
		l.kinds = append(l.kinds, kind)
		l.addCause(kind)
	}
}

// addCause adds err, and the tree of its field Err, if that is set.
func (l *causeList) addCause(err lifecycle.DurableError) (hasAddedErr bool) {
	fields, marshalErr := json.Marshal(asObject(err))
	if marshalErr != nil || len(fields) > maxFieldsSize {
		return false
	}

	cause := Cause{Type: err.ErrorType(), Fields: fields}
	inner := causeList{message: l.message}
	if field, ok := findErrField(reflect.ValueOf(err)); ok && !field.IsNil() {
		wrapped := field.Interface().(error)
		inner.addTree(wrapped)
		cause.Err = wrapped.Error()
		cause.Wraps = len(inner.causes)
	}

	l.causes = append(l.causes, l.withoutHiddenText(cause))
	l.causes = append(l.causes, inner.causes...)
	return cause.Err != ""
}

// asObject returns a value whose JSON is an object, to encode or decode v.
func asObject(v any) any {
	t := reflect.TypeOf(v)
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() == reflect.Struct {
		return v
	}

	return &struct {
		Value any `json:"value"`
	}{v}
}

// findErrField returns the field Err of a struct, or of a pointer to a struct.
func findErrField(v reflect.Value) (reflect.Value, bool) {
	if v = reflect.Indirect(v); v.Kind() == reflect.Struct {
		for field, value := range v.Fields() {
			if field.Name == "Err" && field.Type == reflect.TypeFor[error]() {
				return value, true
			}
		}
	}
	return reflect.Value{}, false
}

// restoredError is an error read from the journal. The caller of [errors.As] supplies the type to
// decode into, so no type has to be registered.
type restoredError struct {
	kind    lifecycle.Kind // empty in a field Err, whose kinds are among the causes
	message string
	causes  []Cause
}

func (e *restoredError) Error() string { return e.message }

// Is reports whether target is the error's kind, or equals one of the causes.
func (e *restoredError) Is(target error) bool {
	durable, ok := target.(lifecycle.DurableError)
	if !ok {
		return false
	}

	fields, _ := json.Marshal(asObject(durable)) // no cause has empty fields
	return target == error(e.kind) || slices.ContainsFunc(e.causes, func(c Cause) bool {
		return c.Type == durable.ErrorType() && bytes.Equal(c.Fields, fields)
	})
}

// As decodes the first cause that has the type of target.
func (e *restoredError) As(target any) bool {
	if kind, ok := target.(*lifecycle.Kind); ok && e.kind != "" {
		*kind = e.kind
		return true
	}

	wanted := reflect.TypeOf(target).Elem()
	value := reflect.New(wanted).Elem()
	if wanted.Kind() == reflect.Pointer {
		value.Set(reflect.New(wanted.Elem()))
	}
	durable, ok := value.Interface().(lifecycle.DurableError)
	if !ok {
		return false
	}

	i := slices.IndexFunc(e.causes, func(c Cause) bool { return c.Type == durable.ErrorType() })
	if i < 0 || json.Unmarshal(e.causes[i].Fields, asObject(value.Addr().Interface())) != nil {
		return false
	}

	cause, later := e.causes[i], e.causes[i+1:]
	if field, ok := findErrField(value); ok && cause.Err != "" {
		wrapped := later[:min(max(cause.Wraps, 0), len(later))]
		field.Set(reflect.ValueOf(&restoredError{message: cause.Err, causes: wrapped}))
	}

	reflect.ValueOf(target).Elem().Set(value)
	return true
}
