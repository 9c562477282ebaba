package fakekube

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// handleList responds to a request for all objects of a kind, or for a chunk of them (Kubernetes
// API concepts, "Retrieving large results sets in chunks").
func (h *Handler) handleList(w http.ResponseWriter, req *request) error {
	selector, err := parseSelection(req.kind, req.query)
	if err != nil {
		return err
	}
	limit, err := parseIntParam(req, "limit")
	if err != nil {
		return err
	}

	chunk, err := h.readListPage(req, selector, limit)
	if err != nil {
		return err
	}

	if req.table {
		table, err := h.codec.buildTable(req, chunk.objects)
		if err != nil {
			return err
		}
		table.ListMeta = chunk.meta
		respondJSON(w, http.StatusOK, table)
		return nil
	}

	items, err := h.codec.encodeObjects(chunk.objects)
	if err != nil {
		return err
	}
	meta, err := json.Marshal(chunk.meta)
	if err != nil {
		return err
	}
	head := fmt.Appendf(nil, `{"kind":%q,"apiVersion":%q,"metadata":%s,"items":[`,
		req.kind.Kind+"List", apiVersion(req.kind), meta)
	respondRawJSON(w, http.StatusOK, head, bytes.Join(items, []byte{','}), []byte("]}\n"))
	return nil
}

// listChunk is the response to one request for a list.
type listChunk struct {
	objects []kubemodel.AnyObject
	meta    metav1.ListMeta
}

// readListPage reads a list, or the rest of one, and returns at most limit objects.
func (h *Handler) readListPage(req *request, selector objectSelector, limit int) (listChunk, error) {
	read := h.listAndCheckVersion
	token := req.query.Get("continue")
	if token != "" {
		read = h.continueList
	}
	all, version, err := read(req, selector)
	if err != nil {
		return listChunk{}, err
	}

	objects := all
	if at, err := parseContinueToken(token); err == nil {
		objects = objectsAfter(all, at.key)
	}

	chunk := listChunk{objects: objects, meta: metav1.ListMeta{ResourceVersion: strconv.FormatInt(version, 10)}}
	if limit > 0 && len(objects) > limit {
		chunk.objects = objects[:limit]
		chunk.meta.Continue = continueToken{version, sortKeyOf(objects[limit-1])}.String()
		if left := int64(len(objects) - limit); selector.matchesAll() {
			chunk.meta.RemainingItemCount = &left
		}
		h.pages.storeList(listKey{storeQuery(req), selector.String(), version}, all)
	}
	return chunk, nil
}

// listAndCheckVersion reads a list from the beginning, and checks the requested version.
func (h *Handler) listAndCheckVersion(req *request, selector objectSelector) ([]kubemodel.AnyObject, int64, error) {
	objects, version, err := h.listMatching(req, selector)
	if err != nil {
		return nil, 0, err
	}

	requested, err := parseIntParam(req, "resourceVersion")
	if err != nil {
		return nil, 0, err
	}
	switch match := req.query.Get("resourceVersionMatch"); {
	case int64(requested) > version:
		return nil, 0, versionTooLargeError(int64(requested), version)
	case match == "Exact" && requested != 0 && int64(requested) < version:
		return nil, 0, apierrors.NewResourceExpired(
			fmt.Sprintf("The resourceVersion for the provided list is too old: %d (%d)", requested, version))
	}
	return objects, version, nil
}

func (h *Handler) listMatching(req *request, selector objectSelector) ([]kubemodel.AnyObject, int64, error) {
	objects, version, err := h.readObjects(req, selector)
	if err != nil {
		return nil, 0, err
	}
	isUnselected := func(o kubemodel.AnyObject) bool { return !selector.matchesObject(&o) }
	return slices.DeleteFunc(objects, isUnselected), version, nil
}

// continueList returns the list that a client has read in part. If the list is no longer stored,
// the error is 410, with a token to read the rest of the current list.
func (h *Handler) continueList(req *request, selector objectSelector) ([]kubemodel.AnyObject, int64, error) {
	at, err := parseContinueToken(req.query.Get("continue"))
	if err != nil {
		return nil, 0, err
	}
	if version := req.query.Get("resourceVersion"); version != "" && version != "0" {
		return nil, 0, badRequestError("specifying resource version is not allowed when using continue")
	}

	if at.version < 0 {
		return h.listMatching(req, selector)
	}
	if objects, ok := h.pages.loadList(listKey{storeQuery(req), selector.String(), at.version}); ok {
		return objects, at.version, nil
	}

	expired := apierrors.NewResourceExpired(expiredContinueMessage)
	expired.ErrStatus.Continue = continueToken{-1, at.key}.String()
	return nil, 0, expired
}

const expiredContinueMessage = "The provided continue parameter is too old to display a consistent list result. " +
	"You can start a new list without the continue parameter, or use the continue token in this response to " +
	"retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - " +
	"objects that were created, modified, or deleted between the time the first chunk was returned and now may " +
	"show up in the list."

// versionTooLargeError returns the error for a version in the future.
func versionTooLargeError(requested, current int64) error {
	err := apierrors.NewTimeoutError(fmt.Sprintf("Too large resource version: %d, current: %d", requested, current), 1)
	err.ErrStatus.Details.Causes = []metav1.StatusCause{
		{Type: metav1.CauseTypeResourceVersionTooLarge, Message: "Too large resource version"},
	}
	return err
}

// parseIntParam reads a parameter that is a number.
func parseIntParam(req *request, name string) (int, error) {
	text := req.query.Get(name)
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 62)
	if err != nil {
		return 0, badRequestError(fmt.Sprintf("%s: invalid value %q", name, text))
	}
	return int(n), nil
}

// sortKey is the sort key of an object in a list.
type sortKey struct{ Namespace, Name string }

func sortKeyOf(o kubemodel.AnyObject) sortKey {
	meta := o.Meta()
	return sortKey{meta.Namespace, meta.Name}
}

func (k sortKey) isAfter(other sortKey) bool {
	if k.Namespace != other.Namespace {
		return k.Namespace > other.Namespace
	}
	return k.Name > other.Name
}

// objectsAfter returns the objects that follow key.
func objectsAfter(objects []kubemodel.AnyObject, key sortKey) []kubemodel.AnyObject {
	for i, o := range objects {
		if sortKeyOf(o).isAfter(key) {
			return objects[i:]
		}
	}
	return nil
}

// continueToken marks the end of a chunk. Clients receive it as the opaque continue token.
type continueToken struct {
	version int64 // resourceVersion of the list; -1 continues with the current list
	key     sortKey
}

func (t continueToken) String() string {
	b, _ := json.Marshal(struct {
		V, Namespace, Name string
		RV                 int64
	}{"meta.k8s.io/v1", t.key.Namespace, t.key.Name, t.version})
	return base64.RawURLEncoding.EncodeToString(b)
}

func parseContinueToken(token string) (continueToken, error) {
	var p struct {
		V, Namespace, Name string
		RV                 int64
	}
	b, err := base64.RawURLEncoding.DecodeString(token)
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	isValid := err == nil && p.V == "meta.k8s.io/v1"
	if !isValid {
		return continueToken{}, badRequestError("continue key is not valid: " + token)
	}
	return continueToken{p.RV, sortKey{p.Namespace, p.Name}}, nil
}

// listKey identifies a list that a client reads in chunks.
type listKey struct {
	query   kubemodel.Query
	where   string
	version int64
}

// listCache stores the last few lists that clients read in chunks, so that all chunks are of the
// same version.
type listCache struct {
	mu    sync.Mutex
	order []listKey
	lists map[listKey][]kubemodel.AnyObject
}

const maxCachedLists = 8

func (c *listCache) storeList(name listKey, list []kubemodel.AnyObject) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.lists == nil {
		c.lists = map[listKey][]kubemodel.AnyObject{}
	}
	if _, kept := c.lists[name]; kept {
		return
	}

	if len(c.order) == maxCachedLists {
		delete(c.lists, c.order[0])
		c.order = c.order[1:]
	}
	c.order = append(c.order, name)
	c.lists[name] = list
}

func (c *listCache) loadList(name listKey) ([]kubemodel.AnyObject, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	list, ok := c.lists[name]
	return list, ok
}
