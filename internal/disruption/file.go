package disruption

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/sharedir"
	"github.com/ncnkit/lifecycle/kube"
)

// File is a [Store] at a path on a local file system, for sites without Kubernetes. It holds the
// same manifest as the ConfigMap. The first write creates the file and its directory.
type File string

type fileManifest struct {
	Metadata struct {
		UID     string `json:"uid"`
		Version string `json:"resourceVersion"`
	} `json:"metadata"`
	contents
}

// Objects implements [Store].
func (f File) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	object, err := f.load()
	if err != nil {
		return nil, err
	}
	if object.UID == "" {
		return nil, lifecycle.NotFound
	}
	return []kube.Object{object}, nil
}

// load returns the zero Object if the file does not exist.
func (f File) load() (kube.Object, error) {
	text, err := os.ReadFile(string(f))
	if errors.Is(err, fs.ErrNotExist) {
		return kube.Object{}, nil
	}
	if err != nil {
		return kube.Object{}, classifyFileError(err)
	}

	_, decodeErr := Decode(text)
	if errors.Is(decodeErr, ErrNewerFormat) {
		return kube.Object{}, decodeErr
	}
	var m fileManifest
	isValid := decodeErr == nil && json.Unmarshal(text, &m) == nil && m.Metadata.UID != ""
	if !isValid {
		return kube.Object{}, lifecycle.Precondition.Errorf(
			"%s is damaged, or is not a lock file; if the path is right, check all nodes and delete the file", f)
	}
	return kube.Object{Meta: kube.Meta{UID: m.Metadata.UID, Version: m.Metadata.Version}, JSON: text}, nil
}

// CreateObject implements [Store]. It is an update from the empty version, which matches only a
// missing file.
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

		m.Metadata.UID = cmp.Or(old.UID, rand.Text())
		m.Metadata.Version = rand.Text()
		return json.Marshal(m)
	})
}

// CheckPermissions returns an error unless this process can read and replace the file. It changes
// nothing.
func (f File) CheckPermissions() error {
	if _, err := sharedir.Check(filepath.Dir(string(f))); err != nil {
		return err
	}
	if _, err := f.load(); err != nil {
		return err
	}
	return f.checkMayReplace()
}

func classifyFileError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrPermission):
		return lifecycle.Denied.Errorf("%w; use an account that owns or shares the lock file's directory", err)
	}
	return lifecycle.Unavailable.Errorf("%w", err)
}
