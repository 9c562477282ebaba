package kubetest

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// configMap is a ConfigMap with one value.
type configMap struct{ uid, version, value string }

func (c configMap) manifest(q kube.ObjectQuery) json.RawMessage {
	return fmt.Appendf(nil, `{"apiVersion":"v1","kind":"ConfigMap",`+
		`"metadata":{"name":%q,"uid":%q,"resourceVersion":%q},"data":{"value":%q}}`, q.Name, c.uid, c.version, c.value)
}

func (s *suite) createConfigMap() (kube.ObjectQuery, configMap) {
	q := kube.ObjectQuery{Version: "v1", Resource: "configmaps", Namespace: s.Namespace, Name: s.uniqueName("map")}
	s.assertNoError("CreateObject", s.API.CreateObject(s.Context(), q, configMap{value: "first"}.manifest(q)))
	return q, s.readConfigMap(q)
}

func (s *suite) readConfigMap(q kube.ObjectQuery) configMap {
	list, err := s.API.Objects(s.Context(), q)
	if err != nil || len(list) != 1 {
		s.Fatalf("Objects: %v, %v", list, err)
	}

	var object struct{ Data struct{ Value string } }
	s.assertNoError("the object's JSON", json.Unmarshal(list[0].JSON, &object))
	return configMap{list[0].UID, list[0].Version, object.Data.Value}
}

func testCreateAndDeleteObject(s *suite) {
	ctx := s.Context()
	q, created := s.createConfigMap()

	s.assertErrorKind("CreateObject again", s.API.CreateObject(ctx, q, configMap{}.manifest(q)), lifecycle.Conflict)
	s.assertErrorKind("DeleteObject without a UID", s.API.DeleteObject(ctx, q, ""), lifecycle.Invalid)
	s.assertErrorKind("DeleteObject with another UID", s.API.DeleteObject(ctx, q, "another"), lifecycle.Conflict)

	s.assertNoError("DeleteObject", s.API.DeleteObject(ctx, q, created.uid))
	s.assertErrorKind("DeleteObject again", s.API.DeleteObject(ctx, q, created.uid), lifecycle.NotFound)
}

func testUpdateObject(s *suite) {
	q, first := s.createConfigMap()
	update := func(uid, version, value string) error {
		return s.API.UpdateObject(s.Context(), q, configMap{uid, version, value}.manifest(q))
	}

	s.assertNoError("UpdateObject", update(first.uid, first.version, "second"))
	second := s.readConfigMap(q)
	if second.uid != first.uid || second.version == first.version || second.value != "second" {
		s.Errorf("UpdateObject of %+v: got %+v", first, second)
	}

	tooLong := strings.Repeat("x", 1<<20+1)
	s.assertErrorKind("UpdateObject without a version", update(first.uid, "", "x"), lifecycle.Invalid)
	s.assertErrorKind("UpdateObject with an old version", update(first.uid, first.version, "x"), lifecycle.Conflict)
	s.assertErrorKind("UpdateObject with another UID", update("another", second.version, "x"), lifecycle.Conflict)
	s.assertErrorKind("UpdateObject above 1 MiB", update(first.uid, second.version, tooLong), lifecycle.Invalid)
	s.assertNoError("UpdateObject without a change", update("", second.version, second.value))
	if got := s.readConfigMap(q); got != second {
		s.Errorf("after updates that change nothing: got %.40v, want %v", got, second)
	}

	s.assertNoError("DeleteObject", s.API.DeleteObject(s.Context(), q, first.uid))
	s.assertErrorKind("UpdateObject after the deletion", update("", second.version, "x"), lifecycle.NotFound)
	err := update(first.uid, second.version, "x")
	if kind := lifecycle.KindOf(err); kind != lifecycle.NotFound && kind != lifecycle.Conflict {
		s.Errorf("UpdateObject with a UID after the deletion: got %v, want NotFound or Conflict", err)
	}
}

func testContestedUpdate(s *suite) {
	q, first := s.createConfigMap()

	var errs [8]error
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			errs[i] = s.API.UpdateObject(s.Context(), q, configMap{first.uid, first.version, fmt.Sprint(i)}.manifest(q))
		})
	}
	wg.Wait()

	winner := s.readConfigMap(q).value
	if winner == first.value {
		s.Errorf("no update was stored: %v", errs)
	}
	for i, err := range errs {
		if fmt.Sprint(i) == winner {
			s.assertNoError("the stored update", err)
		} else {
			s.assertErrorKind("another update", err, lifecycle.Conflict)
		}
	}
	s.assertNoError("DeleteObject", s.API.DeleteObject(s.Context(), q, first.uid))
}
