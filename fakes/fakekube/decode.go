package fakekube

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

const (
	mediaJSON  = "application/json"
	mediaProto = "application/vnd.kubernetes.protobuf" // the default of client-go's typed clients
)

// requestBody is an object that clients send.
type requestBody interface {
	runtime.Object
	Unmarshal([]byte) error
}

// decodeBody reads the request's body, and checks that it is of that kind.
func (r *request) decodeBody(into requestBody, want schema.GroupVersionKind) error {
	if err := r.unmarshalBody(into, want.Kind); err != nil {
		return err
	}
	if got := into.GetObjectKind().GroupVersionKind(); got != want {
		return unknownKindError(got)
	}
	return nil
}

// decodeDeleteOptions reads DeleteOptions, whose apiVersion may have any value or be missing.
func (r *request) decodeDeleteOptions(into *metav1.DeleteOptions) error {
	const kind = "DeleteOptions"
	if err := r.unmarshalBody(into, kind); err != nil {
		return err
	}
	if got := into.GroupVersionKind(); got.Kind != "" && got.Kind != kind {
		return unknownKindError(got)
	}
	return nil
}

func unknownKindError(got schema.GroupVersionKind) error {
	return badRequestError(fmt.Sprintf("no kind %q is registered for version %q in the server's scheme", got.Kind,
		got.GroupVersion()))
}

func (r *request) unmarshalBody(into requestBody, kind string) error {
	media, err := checkContentType(r, mediaJSON, mediaProto)
	if err != nil {
		return err
	}

	if media == mediaProto {
		err = unmarshalProto(r.body, into)
	} else {
		err = json.Unmarshal(r.body, into)
	}
	if err != nil {
		return badRequestError(fmt.Sprintf("%s in version %q cannot be handled as a %s: %v", kind, "v1", kind, err))
	}
	return nil
}

// unmarshalProto decodes the envelope (Kubernetes API concepts, "Kubernetes Protobuf encoding") and
// its content.
func unmarshalProto(b []byte, into requestBody) error {
	raw, ok := bytes.CutPrefix(b, []byte("k8s\x00"))
	if !ok {
		return errors.New("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")
	}

	var envelope runtime.Unknown
	if err := envelope.Unmarshal(raw); err != nil {
		return err
	}
	if err := into.Unmarshal(envelope.Raw); err != nil {
		return err
	}
	into.GetObjectKind().SetGroupVersionKind(schema.FromAPIVersionAndKind(envelope.APIVersion, envelope.Kind))
	return nil
}
