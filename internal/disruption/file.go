package disruption

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// File is a [Store] at a path on a local file system. It has the same format as the ConfigMap.
type File string

type fileManifest struct {
	Metadata struct {
		UID     string `json:"uid"`
		Version string `json:"resourceVersion"`
	} `json:"metadata"`
	contents
}

// load returns the zero Object if the file does not exist.
func (f File) load() (kube.Object, error) {
	text, err := os.ReadFile(string(f))
	if errors.Is(err, fs.ErrNotExist) {
		return kube.Object{}, nil
	}
	if err != nil {
		return kube.Object{}, lifecycle.Unavailable.Errorf("%w", err)
	}
	var m fileManifest
	if json.Unmarshal(text, &m) != nil || m.Metadata.UID == "" {
		return kube.Object{}, lifecycle.Precondition.Errorf("%s is damaged; check all nodes, then delete it", f)
	}
	return kube.Object{Meta: kube.Meta{UID: m.Metadata.UID, Version: m.Metadata.Version}, JSON: text}, nil
}

// Objects implements [Store].
func (f File) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	object, err := f.load()
	if err == nil && object.UID == "" {
		return nil, lifecycle.NotFound
	}
	return []kube.Object{object}, err
}

// CreateObject implements [Store]. A new manifest has no version, and neither has a missing file.
func (f File) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	return f.UpdateObject(ctx, q, manifest)
}

// UpdateObject implements [Store].
func (f File) UpdateObject(_ context.Context, _ kube.ObjectQuery, manifest json.RawMessage) error {
	var m fileManifest
	if err := json.Unmarshal(manifest, &m); err != nil {
		return err
	}
	return f.replace(func() ([]byte, error) {
		old, err := f.load()
		if err != nil {
			return nil, err
		}
		if old.Version != m.Metadata.Version {
			return nil, lifecycle.Conflict.Errorf("%s has changed", f)
		}
		m.Metadata.UID, m.Metadata.Version = cmp.Or(old.UID, rand.Text()), rand.Text()
		return json.Marshal(m)
	})
}
