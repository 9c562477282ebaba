package kubetest

import (
	"fmt"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/kube"
)

func testCreateAndDeleteObject(s *suite) {
	ctx := s.Context()
	q := kube.ObjectQuery{
		Group: "coordination.k8s.io", Version: "v1", Resource: "leases", Namespace: kubelease.LockNamespace,
		Name: s.uniqueName("lease"),
	}
	manifest := fmt.Appendf(nil, `{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{"name":%q}}`,
		q.Name)
	s.assertNoError("CreateObject", s.API.CreateObject(ctx, q, manifest))
	s.assertErrorKind("CreateObject again", s.API.CreateObject(ctx, q, manifest), lifecycle.Conflict)
	s.assertErrorKind("DeleteObject without a UID", s.API.DeleteObject(ctx, q, ""), lifecycle.Invalid)
	s.assertErrorKind("DeleteObject with another UID", s.API.DeleteObject(ctx, q, "another"), lifecycle.Conflict)
	list, err := s.API.Objects(ctx, q)
	if err != nil || len(list) != 1 {
		s.Fatalf("Objects: %v, %v", list, err)
	}
	s.assertNoError("DeleteObject", s.API.DeleteObject(ctx, q, list[0].UID))
	s.assertErrorKind("DeleteObject again", s.API.DeleteObject(ctx, q, list[0].UID), lifecycle.NotFound)
}

func testContestedLock(s *suite) {
	ctx, name := s.Context(), s.uniqueName("lock")
	var seen [8]kubelease.Holder
	var errs [len(seen)]error
	var wg sync.WaitGroup
	for i := range seen {
		wg.Go(func() {
			seen[i], errs[i] = kubelease.TryLock(ctx, s.API, name,
				kubelease.Holder{Owner: fmt.Sprint("run-", i), Node: s.Node})
		})
	}
	wg.Wait()
	s.assertNoError("Unlock by another owner", kubelease.Unlock(ctx, s.API, name, "another"))
	holder, err := kubelease.ReadHolder(ctx, s.API, name)
	s.assertNoError("ReadLockHolder", err)
	for i, h := range seen {
		if errs[i] != nil || h != holder || h.Node != s.Node {
			s.Errorf("Lock: got %v, %v; the holder is %v", h, errs[i], holder)
		}
	}
	s.assertNoError("Unlock", kubelease.Unlock(ctx, s.API, name, holder.Owner))
	if h, err := kubelease.ReadHolder(ctx, s.API, name); err != nil || h != (kubelease.Holder{}) {
		s.Errorf("ReadLockHolder after Unlock: %v, %v", h, err)
	}
}
