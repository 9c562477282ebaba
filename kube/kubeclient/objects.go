package kubeclient

import (
	"context"
	"encoding/json"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/kube"
)

// Objects returns the objects that match the query. The error is NotFound if the query names an
// object that does not exist, or a resource that the server does not serve.
func (c *client) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	p, err := objectPath(q)
	if err != nil {
		return nil, invalidError("", "%w", err)
	}

	r := request{action: "read " + q.Resource, method: http.MethodGet, path: p, mayBeUnserved: true}
	if q.Name != "" {
		r.action += " " + q.Namespace + "/" + q.Name
		var raw json.RawMessage
		if err := c.doRequest(ctx, r, &raw); err != nil {
			return nil, err
		}
		return []kube.Object{convertObject(raw)}, nil
	}

	r.params = map[string]string{"labelSelector": q.Labels}
	r.isPaged = true
	all, _, err := listAllPages(ctx, c, r, convertObject)
	return all, err
}

// CreateObject creates an object from its JSON manifest. The error is Conflict if the name is
// already in use, and NotFound if the namespace does not exist.
func (c *client) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	p, err := resourceRef{group: q.Group, version: q.Version, namespace: q.Namespace, resource: q.Resource}.urlPath()
	if err != nil {
		return invalidError("", "%w", err)
	}
	if err := checkManifestName(q, convertObject(manifest)); err != nil {
		return err
	}

	return c.doRequest(ctx, request{
		action: "create " + q.Resource + " " + q.Namespace + "/" + q.Name,
		method: http.MethodPost, path: p, body: manifest, params: map[string]string{"fieldManager": kube.FieldManager},
	}, nil)
}

// UpdateObject replaces an object, provided that its resourceVersion still matches the manifest's.
func (c *client) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	p, err := objectPath(q)
	if err != nil {
		return invalidError("", "%w", err)
	}

	object := convertObject(manifest)
	if err := checkManifestName(q, object); err != nil {
		return err
	}
	if object.Version == "" || object.Version == "0" { // the server would overwrite any version
		return invalidError("", "the manifest has no resourceVersion: read the object and pass its version")
	}

	return c.doRequest(ctx, request{
		action: "update " + q.Resource + " " + q.Namespace + "/" + q.Name,
		method: http.MethodPut, path: p, body: manifest, params: map[string]string{"fieldManager": kube.FieldManager},
	}, nil)
}

// DeleteObject deletes the object with the given UID. The error is Invalid for an empty name or
// UID, NotFound if no object has that name, and Conflict if the object has a different UID.
func (c *client) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	p, err := objectPath(q)
	if err != nil {
		return invalidError("", "%w", err)
	}
	if q.Name == "" || uid == "" {
		return invalidError("", "the object's name or UID is empty: read the object and pass both")
	}

	return c.doRequest(ctx, request{
		action: "delete " + q.Resource + " " + q.Namespace + "/" + q.Name,
		method: http.MethodDelete, path: p, body: c.newDeleteOptions(uid, nil),
	}, nil)
}

// objectPath returns the URL path of the named object or, without a name, of its collection.
func objectPath(q kube.ObjectQuery) (string, error) {
	ref := resourceRef{group: q.Group, version: q.Version, namespace: q.Namespace, resource: q.Resource, name: q.Name}
	return ref.urlPath()
}

// checkManifestName returns an error unless the query and the manifest name the same object.
func checkManifestName(q kube.ObjectQuery, manifest kube.Object) error {
	if q.Name == "" || manifest.Name != q.Name {
		return invalidError("", "the query names %q and the manifest names %q: set both to the same name",
			q.Name, manifest.Name)
	}
	return nil
}

// convertObject returns an object with its metadata, which is empty if it cannot be read.
func convertObject(raw json.RawMessage) kube.Object {
	var o struct {
		Metadata metav1.ObjectMeta `json:"metadata"`
	}
	_ = json.Unmarshal(raw, &o)
	return kube.Object{Meta: convertMeta(o.Metadata), JSON: raw}
}
