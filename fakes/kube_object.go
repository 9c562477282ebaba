package fakes

import (
	"context"
	"encoding/json"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Writable reports whether clients can create and delete objects of the resource.
func (r KubeResource) Writable() bool {
	return r.Resource == "leases" || r.Resource == "configmaps" || r.Resource == "endpoints"
}

// CreateObject creates an object of a writable resource. An existing name is a Conflict.
func (s KubeStore) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	return s.writeObject(ctx, KubeCreateObject, q, func(k *kubeState, t *kubeTable) error {
		kind, rec, err := k.parseObject(kube.Object{Meta: kube.Meta{Namespace: q.Namespace}, JSON: manifest})
		switch {
		case err != nil:
			return err
		case kind != t || rec.objectMeta().Name != q.Name:
			return lifecycle.Errorf(lifecycle.Invalid, "fakes.Kube", "", "the manifest does not describe the %s %q", t.Kind, q.Name)
		case t.findItem(q.Namespace, q.Name) != nil:
			return lifecycle.Errorf(lifecycle.Conflict, "fakes.Kube", "", "%s %q already exists", q.Resource, q.Name)
		}
		it := k.insertRecord(t, rec)
		for _, p := range k.patroni {
			p.handleSwitchoverRequest(it)
		}
		return nil
	})
}

// DeleteObject deletes an object of a writable resource. uid must be the object's UID.
func (s KubeStore) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	if q.Name == "" || uid == "" {
		return lifecycle.Errorf(lifecycle.Invalid, "fakes.Kube", "", "the object's name or UID is empty")
	}
	return s.writeObject(ctx, KubeDeleteObject, q, func(k *kubeState, t *kubeTable) error {
		it := t.findItem(q.Namespace, q.Name)
		if it == nil {
			return lifecycle.Errorf(lifecycle.NotFound, "fakes.Kube", "", "%s %q not found", q.Resource, q.Name)
		}
		if err := checkUID(uid, it.rec.objectMeta().UID, q.Resource, q.Name, ""); err != nil {
			return err
		}
		k.removeItem(it)
		return nil
	})
}

func (s KubeStore) writeObject(ctx context.Context, op Op, q kube.ObjectQuery, write func(*kubeState, *kubeTable) error) error {
	k := s.c.kube
	return s.c.runCall(ctx, Call{Op: op, Name: q.Resource, Detail: q.Namespace + "/" + q.Name, Writes: true}, func(*Call) error {
		if err := k.checkReachable(""); err != nil {
			return err
		}
		t := k.findTable(q.Group, q.Resource)
		if t == nil || !t.Writable() || q.Namespace == "" {
			return unknownResourceError(KubeQuery{Group: q.Group, Resource: q.Resource})
		}
		return write(k, t)
	})
}
