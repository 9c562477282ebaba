package kubemodel

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// Writable reports whether clients can create, update and delete objects of the resource.
func (r APIResource) Writable() bool {
	return r.Resource == "leases" || r.Resource == "configmaps" || r.Resource == "endpoints"
}

// CreateObject creates a pod, or an object of a writable resource. An existing name is a Conflict.
func (s Store) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if q.Group == "" && q.Resource == "pods" {
		return s.createPod(ctx, q, manifest)
	}

	return s.writeObject(ctx, OpCreateObject, q, func(c *Cluster, t *table) error {
		rec, err := c.parseManifest(t, q, manifest)
		switch {
		case err != nil:
			return err
		case t.findItem(q.Namespace, q.Name) != nil:
			return lifecycle.Conflict.Errorf("%s %q already exists", q.Resource, q.Name)
		case s.isDryRun:
			return nil
		}

		it := c.insertRecord(t, rec)
		for _, p := range c.patroni {
			p.handleSwitchoverRequest(it)
		}
		return nil
	})
}

// UpdateObject replaces a pod, or an object of a writable resource. An update that changes nothing
// keeps the version (GuaranteedUpdate in k8s.io/apiserver, pkg/storage/etcd3).
func (s Store) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	var head struct{ Metadata objectMetaJSON }
	if err := json.Unmarshal(manifest, &head); err != nil || head.Metadata.ResourceVersion == "" {
		return lifecycle.Invalid.Errorf("the manifest has no resourceVersion")
	}
	if q.Group == "" && q.Resource == "pods" {
		return s.replacePod(ctx, q, manifest)
	}

	return s.writeObject(ctx, OpUpdateObject, q, func(c *Cluster, t *table) error {
		rec, err := c.parseManifest(t, q, manifest)
		if err != nil {
			return err
		}
		it := t.findItem(q.Namespace, q.Name)
		if it == nil {
			return lifecycle.NotFound.Errorf("%s %q not found", q.Resource, q.Name)
		}

		old := it.rec.Object
		if err := checkUIDPrecondition(head.Metadata.UID, old.UID, q.Resource, q.Name, ""); err != nil {
			return err
		}
		if head.Metadata.ResourceVersion != old.Version {
			return lifecycle.Conflict.Errorf("%s %q: the object has been modified", q.Resource, q.Name)
		}

		isUnchanged := maps.EqualFunc(rec.body, it.rec.body, slices.Equal) &&
			maps.Equal(rec.Object.Labels, old.Labels) && maps.Equal(rec.Object.Annotations, old.Annotations)
		if isUnchanged || s.isDryRun {
			return nil
		}
		c.updateObject(it, func(r *record) {
			r.body = rec.body
			r.Object.Labels = rec.Object.Labels
			r.Object.Annotations = rec.Object.Annotations
		})
		return nil
	})
}

// parseManifest parses and validates an object that a client writes to t.
func (c *Cluster) parseManifest(t *table, q kube.ObjectQuery, manifest json.RawMessage) (*record, error) {
	kind, rec, err := c.parseObject(kube.Object{Meta: kube.Meta{Namespace: q.Namespace}, JSON: manifest})
	switch {
	case err != nil:
		return nil, err
	case kind != t || rec.objectMeta().Name != q.Name:
		return nil, lifecycle.Invalid.Errorf("the manifest does not describe the %s %q", t.Kind, q.Name)
	case t.Resource == "configmaps":
		return rec, cmp.Or(validateLabels(rec.Object.Labels), validateConfigMap(q.Name, manifest))
	}
	return rec, nil
}

// validateLabels refuses an empty key, like ValidateLabels in k8s.io/apimachinery,
// pkg/apis/meta/v1/validation.
func validateLabels(labels map[string]string) error {
	if _, has := labels[""]; has {
		return lifecycle.Invalid.Errorf(`metadata.labels: Invalid value: "": name part must be non-empty`)
	}
	return nil
}

// validateConfigMap limits the total size of the values, like ValidateConfigMap in Kubernetes,
// pkg/apis/core/validation.
func validateConfigMap(name string, manifest json.RawMessage) error {
	const maxSize = 1 << 20
	if len(manifest) <= maxSize {
		return nil
	}

	var configMap struct {
		Data       map[string]string
		BinaryData map[string][]byte
	}
	if err := json.Unmarshal(manifest, &configMap); err != nil {
		return lifecycle.Invalid.Errorf("ConfigMap %q is invalid: %w", name, err)
	}

	size := 0
	for _, value := range configMap.Data {
		size += len(value)
	}
	for _, value := range configMap.BinaryData {
		size += len(value)
	}
	if size > maxSize {
		return lifecycle.Invalid.Errorf("ConfigMap %q is invalid: Too long: must have at most %d bytes", name, maxSize)
	}
	return nil
}

// DeleteObject deletes an object of a writable resource. uid must be the object's UID.
func (s Store) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	if q.Name == "" || uid == "" {
		return lifecycle.Invalid.Errorf("the object's name or UID is empty")
	}

	return s.writeObject(ctx, OpDeleteObject, q, func(c *Cluster, t *table) error {
		it := t.findItem(q.Namespace, q.Name)
		if it == nil {
			return lifecycle.NotFound.Errorf("%s %q not found", q.Resource, q.Name)
		}
		if err := checkUIDPrecondition(uid, it.rec.objectMeta().UID, q.Resource, q.Name, ""); err != nil {
			return err
		}
		c.removeItem(it)
		return nil
	})
}

func (s Store) writeObject(
	ctx context.Context, op string, q kube.ObjectQuery, write func(*Cluster, *table) error,
) error {
	c := s.cluster
	// The node locks are bookkeeping, like the journal, so writing them does not count as a change.
	isLocks := q.Namespace == disruption.Namespace && q.Name == disruption.Name
	call := simenv.Call{Op: op, Name: q.Resource, Detail: q.Namespace + "/" + q.Name, Writes: !isLocks && !s.isDryRun}
	return c.env.RunCall(ctx, call, func(*simenv.Call) error {
		if err := c.checkAPIServerUp(""); err != nil {
			return err
		}
		t := c.findTable(q.Group, q.Resource)
		if t == nil || !t.Writable() || q.Namespace == "" {
			return unknownResourceError(Query{Group: q.Group, Resource: q.Resource})
		}
		return write(c, t)
	})
}
