package fakekube

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"

	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// objectSelector has the label and field selectors of a list or a watch.
type objectSelector struct {
	labels labels.Selector
	fields fields.Selector
}

func (s objectSelector) String() string { return s.labels.String() + ";" + s.fields.String() }

// selectableFields returns the selectable fields of a resource, besides metadata.name and
// metadata.namespace (Kubernetes concepts, "Field Selectors").
func selectableFields(kind kubemodel.APIResource) []string {
	switch kind.Resource {
	case "nodes":
		return []string{"spec.unschedulable"}
	case "pods":
		return []string{"spec.nodeName", "status.phase"}
	case "secrets":
		return []string{"type"}
	case "events":
		return []string{"involvedObject.kind", "involvedObject.namespace", "involvedObject.name", "involvedObject.uid",
			"involvedObject.apiVersion", "involvedObject.resourceVersion", "involvedObject.fieldPath", "reason",
			"source", "type"}
	}
	return nil
}

// parseSelection reads labelSelector and fieldSelector.
func parseSelection(kind kubemodel.APIResource, query url.Values) (objectSelector, error) {
	byLabel, err := labels.Parse(query.Get("labelSelector"))
	if err != nil {
		return objectSelector{}, badRequestError(fmt.Sprintf("unable to parse requirement: %v", err))
	}
	byField, err := fields.ParseSelector(query.Get("fieldSelector"))
	if err != nil {
		return objectSelector{}, badRequestError(err.Error())
	}

	known := append(selectableFields(kind), "metadata.name")
	if kind.Namespaced {
		known = append(known, "metadata.namespace")
	}
	for _, r := range byField.Requirements() {
		if !slices.Contains(known, r.Field) {
			return objectSelector{}, badRequestError(fmt.Sprintf(
				"Unable to find %q that match label selector %q, field selector %q: field label not supported: %s",
				kind.Group+"/"+kind.Version+", Resource="+kind.Resource, query.Get("labelSelector"),
				query.Get("fieldSelector"), r.Field))
		}
	}
	return objectSelector{byLabel, byField}, nil
}

// requiredFieldValue returns the value that the field must have, or "".
func (s objectSelector) requiredFieldValue(field string) string {
	value, _ := s.fields.RequiresExactMatch(field)
	return value
}

// matchesAll reports whether the selection matches all objects.
func (s objectSelector) matchesAll() bool { return s.labels.Empty() && s.fields.Empty() }

// matchesObject reports whether the object is selected.
func (s objectSelector) matchesObject(o *kubemodel.AnyObject) bool {
	if o == nil {
		return false
	}
	if !s.labels.Empty() && !s.labels.Matches(labels.Set(o.Meta().Labels)) {
		return false
	}
	return s.fields.Empty() || s.fields.Matches(objectFields{o})
}

// objectFields gives selectors access to the fields of an object.
type objectFields struct{ o *kubemodel.AnyObject }

// Has implements [fields.Fields].
func (objectFields) Has(string) bool { return true }

// Get implements [fields.Fields].
func (f objectFields) Get(field string) string {
	meta := f.o.Meta()
	switch field {
	case "metadata.name":
		return meta.Name
	case "metadata.namespace":
		return meta.Namespace
	}

	switch {
	case f.o.Pod != nil && field == "spec.nodeName":
		return f.o.Pod.Node
	case f.o.Pod != nil && field == "status.phase":
		return string(f.o.Pod.Phase)
	case f.o.Node != nil && field == "spec.unschedulable":
		return strconv.FormatBool(f.o.Node.Unschedulable)
	case f.o.Object != nil && field == "type":
		return jsonStringField(f.o.Object.JSON, "type")
	}
	return ""
}
