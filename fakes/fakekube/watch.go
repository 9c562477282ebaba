package fakekube

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

const (
	watchTimeout     = 30 * time.Minute // the API server's --min-request-timeout
	bookmarkInterval = time.Minute
)

// handleWatch sends changes until the client disconnects, the timeout ends, or the server is closed
// (Kubernetes API concepts, "Efficient detection of changes").
func (h *Handler) handleWatch(w http.ResponseWriter, req *request) error {
	selector, err := parseSelection(req.kind, req.query)
	if err != nil {
		return err
	}
	from, err := h.resolveWatchStart(req, selector)
	if err != nil {
		return err
	}

	serving := h.serverShutdownContext(req.http)
	if serving.Err() != nil {
		return apierrors.NewServiceUnavailable("the server is shutting down")
	}
	ctx, cancel := context.WithTimeout(req.http.Context(), from.life)
	defer cancel()
	defer context.AfterFunc(serving, cancel)()

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-cache, private")
	w.WriteHeader(http.StatusOK)
	req.event.Status = http.StatusOK
	h.reportEvent(req)

	out := &watchStream{
		handler: h, req: req, selector: selector, w: w, flush: http.NewResponseController(w), version: from.version,
	}
	if err := out.sendInitialEvents(from); err != nil {
		return nil // the client went away
	}
	if req.query.Get("allowWatchBookmarks") == "true" {
		defer out.startPeriodicBookmarks()()
	}
	out.sendFinalError(h.watchStore(ctx, req, selector, from.version, out.sendChange))
	return nil
}

// watchStore calls on for each change after version.
func (h *Handler) watchStore(
	ctx context.Context, req *request, selector objectSelector, version int64, on func(kubemodel.Change) error,
) error {
	query := storeQuery(req)
	if query.Name == "" {
		query.Name = selector.requiredFieldValue("metadata.name")
	}
	query.Node = selector.requiredFieldValue("spec.nodeName")
	return h.store.Watch(ctx, query, version, query.Node, on)
}

// watchStart has the start version and the first objects of a watch.
type watchStart struct {
	version int64
	objects []kubemodel.AnyObject // sent first
	listed  bool                  // a bookmark marks the end of the objects
	life    time.Duration
}

// resolveWatchStart returns the start version of the watch, and the objects to send first.
func (h *Handler) resolveWatchStart(req *request, selector objectSelector) (watchStart, error) {
	start := watchStart{life: watchTimeout}
	seconds, err := parseIntParam(req, "timeoutSeconds")
	if err != nil {
		return start, err
	}
	if seconds > 0 {
		start.life = time.Duration(seconds) * time.Second
	}

	version, err := parseIntParam(req, "resourceVersion")
	if err != nil {
		return start, err
	}
	start.version = int64(version)

	streamed := req.query.Has("sendInitialEvents")
	if streamed {
		if err := h.validateWatchList(req); err != nil {
			return start, err
		}
		start.listed = req.query.Get("sendInitialEvents") == "true"
	}

	if start.listed || start.version == 0 {
		objects, current, err := h.listMatching(req, selector)
		if err != nil {
			return start, err
		}
		if start.version > current {
			return start, versionTooLargeError(start.version, current)
		}
		start.version = current
		if start.listed || !streamed {
			start.objects = objects
		}
	}
	return start, nil
}

// validateWatchList checks the parameters of a streamed list.
func (h *Handler) validateWatchList(req *request) error {
	var errs field.ErrorList
	if h.cfg.NoWatchList {
		errs = append(errs, field.Forbidden(field.NewPath("sendInitialEvents"),
			"sendInitialEvents is forbidden for watch unless the WatchList feature gate is enabled"))
	} else if req.query.Get("resourceVersionMatch") != "NotOlderThan" {
		errs = append(errs, field.Forbidden(field.NewPath("resourceVersionMatch"),
			"sendInitialEvents requires setting resourceVersionMatch to NotOlderThan"))
	}
	if len(errs) == 0 {
		return nil
	}
	return apierrors.NewInvalid(schema.GroupKind{Group: "meta.k8s.io", Kind: "ListOptions"}, "", errs)
}

// watchStream is the response to a watch.
type watchStream struct {
	handler  *Handler
	req      *request
	selector objectSelector
	flush    *http.ResponseController

	mu      sync.Mutex
	w       http.ResponseWriter
	version int64 // resourceVersion of the last sent change
	table   bool  // the column definitions were sent
}

// sendInitialEvents sends the first objects of the watch.
func (s *watchStream) sendInitialEvents(from watchStart) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, object := range from.objects {
		if err := s.writeObjectEvent("ADDED", object); err != nil {
			return err
		}
	}
	if from.listed {
		endMark := fmt.Sprintf(`,"annotations":{%q:"true"}`, metav1.InitialEventsAnnotationKey)
		if err := s.sendBookmark(endMark); err != nil {
			return err
		}
	}
	return s.flush.Flush()
}

// sendChange sends a change if it concerns the selection. Objects that begin to match are sent as
// ADDED, and those that no longer match as DELETED.
func (s *watchStream) sendChange(c kubemodel.Change) error {
	wasSelected, isSelected := s.selector.matchesObject(c.Old), s.selector.matchesObject(c.New)

	s.mu.Lock()
	defer s.mu.Unlock()

	s.version = c.Version
	if !wasSelected && !isSelected {
		return nil
	}

	var err error
	switch {
	case !wasSelected:
		err = s.writeObjectEvent("ADDED", *c.New)
	case isSelected:
		err = s.writeObjectEvent("MODIFIED", *c.New)
	default:
		err = s.writeObjectEvent("DELETED", withResourceVersion(*c.Old, c.Version))
	}
	if err != nil {
		return err
	}
	return s.flush.Flush()
}

// writeObjectEvent writes one event. The encoded object usually comes from the codec's cache.
func (s *watchStream) writeObjectEvent(kind string, object kubemodel.AnyObject) error {
	var encoded []byte
	var err error
	if s.req.table {
		encoded, err = s.handler.codec.encodeTableRow(s.req, object, !s.table)
		s.table = true
	} else {
		encoded, err = s.handler.codec.encodeObject(object)
	}
	if err != nil {
		return err
	}
	return s.writeRawEvent(kind, encoded)
}

func (s *watchStream) writeRawEvent(kind string, encoded []byte) error {
	for _, part := range [][]byte{[]byte(`{"type":"` + kind + `","object":`), encoded, []byte("}\n")} {
		if _, err := s.w.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// startPeriodicBookmarks sends periodic bookmarks, and returns a function that stops them.
func (s *watchStream) startPeriodicBookmarks() (stop func()) {
	ticker := time.NewTicker(bookmarkInterval)
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-ticker.C:
				s.mu.Lock()
				if s.sendBookmark("") == nil {
					_ = s.flush.Flush()
				}
				s.mu.Unlock()
			case <-done:
				return
			}
		}
	}()

	return func() {
		ticker.Stop()
		close(done)
		<-ended
	}
}

// sendBookmark sends the current version. annotations is appended to the metadata's JSON fields.
func (s *watchStream) sendBookmark(annotations string) error {
	return s.writeRawEvent("BOOKMARK",
		fmt.Appendf(nil, `{"kind":%q,"apiVersion":%q,"metadata":{"resourceVersion":%q,"creationTimestamp":null%s}}`,
			s.req.kind.Kind, apiVersion(s.req.kind), strconv.FormatInt(s.version, 10), annotations))
}

// sendFinalError sends the error that ends a watch early.
func (s *watchStream) sendFinalError(err error) {
	if err == nil || s.req.http.Context().Err() != nil {
		return
	}
	status := toStatusError(s.req, err)
	if status == nil {
		return
	}
	status.ErrStatus.TypeMeta = metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}

	s.mu.Lock()
	defer s.mu.Unlock()
	if encoded, err := marshalJSON(status.ErrStatus); err == nil && s.writeRawEvent("ERROR", encoded) == nil {
		_ = s.flush.Flush()
	}
}
