package rest

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"reflect"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// handler implements one operation by calling the library. Create one with handle.
type handler struct {
	request, reply reflect.Type // nil: no body
	allowsAsync    bool         // returns 202 to a client that sends "Prefer: respond-async"
	submitsJob     bool         // reads the header Idempotency-Key
	optional       bool         // a missing body means {}
	otherCode      int          // a second status code with the same body type; 0 means none
	parameters     []parameter  // those that are not in the route's path are in the query
	call           func(*apiCall) (any, error)

	requestSchema func(schemaRegistry) object // default: the schema of the request type
}

// withParameters documents parameters.
func (h handler) withParameters(parameters ...parameter) handler {
	h.parameters = parameters
	return h
}

// withExtraSuccessCode documents a second success status code.
func (h handler) withExtraSuccessCode(code int) handler {
	h.otherCode = code
	return h
}

// none is the type for requests and replies without a body.
type none struct{}

// handle returns the handler that decodes a request, calls f, and encodes its result. Unknown
// fields and a missing body are rejected as [lifecycle.Invalid].
func handle[In, Out any](f func(*apiCall, In) (Out, error)) handler {
	body := func(t reflect.Type) reflect.Type {
		if t == reflect.TypeFor[none]() {
			return nil
		}
		return t
	}

	h := handler{request: body(reflect.TypeFor[In]()), reply: body(reflect.TypeFor[Out]())}
	h.call = func(c *apiCall) (any, error) {
		var in In
		if h.request != nil {
			if err := decodeJSONBody(c.Request, &in); err != nil {
				return nil, err
			}
		}
		return f(c, in)
	}
	return h
}

// newOptionalBodyHandler returns a handler for requests whose body may be missing, which means {}.
func newOptionalBodyHandler[In, Out any](f func(*apiCall, In) (Out, error)) handler {
	h := handle(f)
	h.optional = true
	call := h.call
	h.call = func(c *apiCall) (any, error) {
		if c.ContentLength == 0 {
			c.Body = io.NopCloser(strings.NewReader("{}"))
		}
		return call(c)
	}
	return h
}

// Limits on request bodies.
const (
	bodyLimit       = 1 << 20 // bytes
	bodyReadTimeout = time.Minute
)

func decodeJSONBody(r *http.Request, in any) error {
	text, err := io.ReadAll(io.LimitReader(r.Body, bodyLimit+1))
	switch {
	case err != nil:
		return lifecycle.Invalid.Errorf("the body cannot be read: %w", err)
	case len(text) > bodyLimit:
		return lifecycle.Invalid.Errorf("the body is longer than %d bytes", bodyLimit)
	case len(bytes.TrimSpace(text)) == 0:
		return lifecycle.Invalid.Errorf("the body is missing: send JSON as described in /openapi.json")
	}
	return decodeJSON(text, in)
}

func decodeJSON(text []byte, in any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	d.UseNumber() // a plug-in must not get the version 1.1 for 1.10
	if err := d.Decode(in); err != nil {
		return lifecycle.Invalid.Errorf("the body does not match /openapi.json: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return lifecycle.Invalid.Errorf("the body has more than one JSON value")
	}
	return nil
}
