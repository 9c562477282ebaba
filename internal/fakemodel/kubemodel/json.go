package kubemodel

import (
	"cmp"
	"encoding/json"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// copyObject returns the record for a caller. The caller may change the structs, but not the maps
// in them.
func (c *Cluster) copyObject(r *record) AnyObject {
	o := r.AnyObject
	switch {
	case o.Node != nil:
		n := *o.Node
		o.Node = &n
	case o.Pod != nil:
		p := *o.Pod
		o.Pod = &p
	case o.Budget != nil:
		b := *o.Budget
		o.Budget = &b
	default:
		other := *o.Object
		other.JSON = c.objectJSON(r, other.Meta)
		o.Object = &other
	}
	return o
}

// objectJSON returns an object in the form of the API server.
func (c *Cluster) objectJSON(r *record, m kube.Meta) json.RawMessage {
	t := c.findTable(r.Group, r.Resource)
	apiVersion := r.Version
	if r.Group != "" {
		apiVersion = r.Group + "/" + r.Version
	}

	doc := map[string]any{"apiVersion": apiVersion, "kind": t.Kind, "metadata": toObjectMetaJSON(m)}
	for key, value := range r.body {
		doc[key] = value
	}
	data, _ := json.Marshal(doc)
	return data
}

// objectMetaJSON is ObjectMeta in JSON.
type objectMetaJSON struct {
	Name              string            `json:"name"`
	Namespace         string            `json:"namespace,omitempty"`
	UID               string            `json:"uid,omitempty"`
	ResourceVersion   string            `json:"resourceVersion,omitempty"`
	CreationTimestamp *time.Time        `json:"creationTimestamp,omitempty"`
	Labels            map[string]string `json:"labels,omitempty"`
	Annotations       map[string]string `json:"annotations,omitempty"`
	Finalizers        []string          `json:"finalizers,omitempty"`
	OwnerReferences   []ownerRefJSON    `json:"ownerReferences,omitempty"`
}

type ownerRefJSON struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Name       string `json:"name"`
	UID        string `json:"uid"`
	Controller bool   `json:"controller,omitempty"`
}

func toObjectMetaJSON(m kube.Meta) objectMetaJSON {
	created := m.Created.UTC().Truncate(time.Second)
	doc := objectMetaJSON{
		Name:              m.Name,
		Namespace:         m.Namespace,
		UID:               m.UID,
		ResourceVersion:   m.Version,
		CreationTimestamp: &created,
		Labels:            m.Labels,
		Annotations:       m.Annotations,
		Finalizers:        m.Finalizers,
	}
	for _, o := range m.Owners {
		doc.OwnerReferences = append(doc.OwnerReferences, ownerRefJSON(o))
	}
	return doc
}

// parseObject parses an object's JSON, and merges its metadata with those of o.
func (c *Cluster) parseObject(o kube.Object) (*table, *record, error) {
	var body map[string]json.RawMessage
	var head struct {
		APIVersion string         `json:"apiVersion"`
		Kind       string         `json:"kind"`
		Metadata   objectMetaJSON `json:"metadata"`
	}
	if err := json.Unmarshal(o.JSON, &body); err != nil {
		return nil, nil, lifecycle.Invalid.Errorf("the object's JSON: %w", err)
	}
	if err := json.Unmarshal(o.JSON, &head); err != nil || head.Kind == "" || head.APIVersion == "" {
		return nil, nil, lifecycle.Invalid.Errorf("the object's JSON needs apiVersion and kind (%v)", err)
	}

	o.Name = cmp.Or(o.Name, head.Metadata.Name)
	o.Namespace = cmp.Or(o.Namespace, head.Metadata.Namespace)
	if o.Labels == nil {
		o.Labels = head.Metadata.Labels
	}
	if o.Annotations == nil {
		o.Annotations = head.Metadata.Annotations
	}
	if o.Name == "" {
		return nil, nil, lifecycle.Invalid.Errorf("the object has no name")
	}

	for _, key := range []string{"apiVersion", "kind", "metadata"} {
		delete(body, key)
	}
	o.JSON = nil
	return c.getOrAddTable(head.APIVersion, head.Kind), &record{AnyObject: AnyObject{Object: &o}, body: body}, nil
}

// getOrAddTable returns the table of a kind. For a new kind, getOrAddTable adds a table, like a
// custom resource definition.
func (c *Cluster) getOrAddTable(apiVersion, kind string) *table {
	group, version, ok := strings.Cut(apiVersion, "/")
	if !ok {
		group, version = "", apiVersion
	}

	for _, t := range c.tables {
		if t.Group == group && t.Kind == kind {
			return t
		}
	}
	resource := strings.ToLower(kind) + "s"
	return c.addTable(APIResource{Group: group, Version: version, Resource: resource, Kind: kind, Namespaced: true})
}
