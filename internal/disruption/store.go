package disruption

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/kube"
)

// The ConfigMap of the lock table.
const (
	Namespace = "kube-system"
	Name      = "lifecycle-maintenance-locks"
	dataKey   = "locks.json"
)

// callTimeout limits a read or an update, so that a server that hangs does not use up a whole wait.
const callTimeout = 20 * time.Second

// Query names the ConfigMap.
func Query() kube.ObjectQuery {
	return kube.ObjectQuery{Version: "v1", Resource: "configmaps", Namespace: Namespace, Name: Name}
}

// Read returns the lock table. A cluster without the ConfigMap has an empty one.
//
// Errors: Precondition (the lock table is malformed), and those of the API.
func Read(ctx context.Context, api kube.Objects) (Table, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, _, err := read(ctx, api)
	return r, err
}

func read(ctx context.Context, api kube.Objects) (Table, kube.Meta, error) {
	objects, err := api.Objects(ctx, Query())
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return Table{}, kube.Meta{}, nil
	case err != nil:
		return Table{}, kube.Meta{}, fmt.Errorf("cannot read the lock table: %w", err)
	case len(objects) != 1:
		return Table{}, kube.Meta{}, lifecycle.Unavailable.Errorf("the API has not sent the lock table")
	}
	r, err := Decode(objects[0].JSON)
	r.UID = objects[0].UID
	return r, objects[0].Meta, err
}

// Decode reads the lock table from the JSON of its ConfigMap. Unknown fields are an error, because
// an update would drop them.
func Decode(manifest []byte) (r Table, err error) {
	var configMap struct{ Data map[string]string }
	if err = json.Unmarshal(manifest, &configMap); err == nil {
		decoder := json.NewDecoder(strings.NewReader(configMap.Data[dataKey]))
		decoder.DisallowUnknownFields()
		err = decoder.Decode(&r)
		if _, end := decoder.Token(); err == nil && !errors.Is(end, io.EOF) {
			err = errors.New("text follows its end")
		}
	}
	if err != nil {
		return Table{}, lifecycle.Precondition.Errorf("the lock table is damaged, or of a newer version (%v); "+
			"if no program can read it: kubectl -n %s delete configmap %s", err, Namespace, Name)
	}
	return r, nil
}

// Update applies a change, and returns the changed record. After a conflict or a lost response,
// change is called again, so a second call must be harmless. change must replace the slices within
// a lock, and not modify them. The name of the writer spreads the retries of several writers.
//
// Errors: those of change, of [Read] and of the API; Unavailable if no attempt has succeeded in
// time.
func Update(ctx context.Context, api kube.API, writer string, change func(*Table) error) (Table, error) {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, runenv.ReservationKey{}, writer), callTimeout)
	defer cancel()
	for attempt := 0; ; attempt++ {
		old, meta, err := read(ctx, api)
		if err != nil {
			return old, err
		}
		r := Table{Locks: slices.Clone(old.Locks), Reservations: slices.Clone(old.Reservations), UID: old.UID}
		r.Drains = slices.Clone(old.Drains)
		r.BrokenWorkloads = slices.Clone(old.BrokenWorkloads)
		if err := change(&r); err != nil || reflect.DeepEqual(r, old) {
			return r, err
		}
		switch err = write(ctx, api, meta, r); {
		case err == nil && r.UID != "":
			return r, nil
		case err == nil: // the next read has the UID
		case !isRaceOrLostResponse(err):
			return old, fmt.Errorf("cannot write the lock table: %w", err)
		case attempt > 0 && clock.Sleep(ctx, retryDelay(writer, attempt)) != nil:
			return old, lifecycle.Unavailable.Errorf("cannot write the lock table: %s", err.Error())
		}
	}
}

func isRaceOrLostResponse(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.Conflict || kind == lifecycle.NotFound || kind == lifecycle.Unknown
}

// retryDelay grows up to 2.5 s.
func retryDelay(writer string, attempt int) time.Duration {
	return jitter(fmt.Sprint(attempt, writer), 10*time.Millisecond<<min(attempt, 8))
}

// jitter returns a time below the ceiling. The time is a hash, so that simulations replay.
func jitter(key string, ceiling time.Duration) time.Duration {
	return time.Duration(crc32.ChecksumIEEE([]byte(key))) % ceiling
}

func write(ctx context.Context, api kube.ObjectWriter, old kube.Meta, r Table) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	type metadata struct {
		Name        string            `json:"name"`
		UID         string            `json:"uid,omitempty"`
		Version     string            `json:"resourceVersion,omitempty"`
		Labels      map[string]string `json:"labels,omitempty"`
		Annotations map[string]string `json:"annotations,omitempty"`
	}
	manifest, err := json.Marshal(map[string]any{
		"apiVersion": "v1",
		"kind":       "ConfigMap",
		"metadata":   metadata{Name, old.UID, old.Version, old.Labels, old.Annotations},
		"data":       map[string]string{dataKey: string(text)},
	})
	switch {
	case err != nil:
		return err
	case old.UID == "":
		err = api.CreateObject(ctx, Query(), manifest)
	default:
		err = api.UpdateObject(ctx, Query(), manifest)
	}
	if errors.Is(err, lifecycle.Denied) {
		return lifecycle.Denied.Errorf("the account needs the Role %s in %s: %w", Name, Namespace, err)
	}
	return err
}
