package fakekube

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"sync"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// cacheBytes is the size of each of the codec's two caches.
const cacheBytes = 16 << 20

// codec encodes objects and caches the results, so that a change is encoded only once for all
// watches and lists.
type codec struct {
	limit     int
	nodeAddrs map[string]string // InternalIP by node name

	mu                sync.Mutex
	size              int // bytes in current
	current, previous map[cacheKey][]byte
}

// cacheKey is the cache key of an encoded object.
type cacheKey struct{ resource, uid, version string }

func newCodec(limit int, nodeAddrs map[string]string) *codec {
	return &codec{limit: limit, nodeAddrs: nodeAddrs, current: map[cacheKey][]byte{}}
}

// encodeObject returns the object as JSON. Callers must not change the result.
func (c *codec) encodeObject(o kubemodel.AnyObject) ([]byte, error) {
	meta := o.Meta()
	id := cacheKey{o.Group + "/" + o.Resource, meta.UID, meta.Version}
	cacheable := meta.UID != "" && meta.Version != ""
	if cacheable {
		if b, ok := c.getCached(id); ok {
			return b, nil
		}
	}

	converted, err := c.toAPIObject(o)
	if err != nil {
		return nil, err
	}
	b, err := marshalJSON(converted)
	if err != nil {
		return nil, err
	}

	if cacheable {
		c.putCached(id, b)
	}
	return b, nil
}

// encodeObjects returns the objects as JSON.
func (c *codec) encodeObjects(list []kubemodel.AnyObject) ([][]byte, error) {
	all := make([][]byte, 0, len(list))
	for _, o := range list {
		b, err := c.encodeObject(o)
		if err != nil {
			return nil, err
		}
		all = append(all, b)
	}
	return all, nil
}

func (c *codec) getCached(id cacheKey) ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if b, ok := c.current[id]; ok {
		return b, true
	}
	b, ok := c.previous[id]
	if ok {
		c.putCachedLocked(id, b)
	}
	return b, ok
}

func (c *codec) putCached(id cacheKey, b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putCachedLocked(id, b)
}

// putCachedLocked caches b. When the newer cache is full, the older one is dropped.
func (c *codec) putCachedLocked(id cacheKey, b []byte) {
	if c.size+len(b) > c.limit {
		c.previous, c.current = c.current, map[cacheKey][]byte{}
		c.size = 0
	}
	c.current[id] = b
	c.size += len(b)
}

// withResourceVersion returns the object with another version, for events of deletions.
func withResourceVersion(o kubemodel.AnyObject, version int64) kubemodel.AnyObject {
	v := strconv.FormatInt(version, 10)
	switch {
	case o.Node != nil:
		n := *o.Node
		n.Version = v
		o.Node = &n
	case o.Pod != nil:
		p := *o.Pod
		p.Version = v
		o.Pod = &p
	case o.Budget != nil:
		b := *o.Budget
		b.Version = v
		o.Budget = &b
	case o.Object != nil:
		x := *o.Object
		x.Version = v
		o.Object = &x
	}
	return o
}

// toAPIObject returns the object in the form of the API: a typed object, or JSON.
func (c *codec) toAPIObject(o kubemodel.AnyObject) (any, error) {
	switch {
	case o.Node != nil:
		return toAPINode(*o.Node, c.nodeAddrs[o.Node.Name]), nil
	case o.Pod != nil:
		return toAPIPod(*o.Pod), nil
	case o.Budget != nil:
		return toPodDisruptionBudget(*o.Budget), nil
	case o.Object != nil:
		return jsonWithCurrentMetadata(*o.Object)
	}
	return nil, fmt.Errorf("an object of %s has no content", o.Resource)
}

// jsonWithCurrentMetadata returns the object's JSON with its current metadata.
func jsonWithCurrentMetadata(o kube.Object) (json.RawMessage, error) {
	all := map[string]json.RawMessage{}
	if len(o.JSON) > 0 {
		if err := json.Unmarshal(o.JSON, &all); err != nil {
			return nil, fmt.Errorf("object %s/%s is not a JSON object: %w", o.Namespace, o.Name, err)
		}
	}

	kept := map[string]json.RawMessage{}
	if raw, ok := all["metadata"]; ok {
		if err := json.Unmarshal(raw, &kept); err != nil {
			return nil, fmt.Errorf("the metadata of %s/%s is not a JSON object: %w", o.Namespace, o.Name, err)
		}
	}

	fresh, err := json.Marshal(toAPIObjectMeta(o.Meta, 0))
	if err != nil {
		return nil, err
	}
	for _, field := range []string{"labels", "annotations", "finalizers", "ownerReferences", "deletionTimestamp"} {
		delete(kept, field)
	}
	if err := json.Unmarshal(fresh, &kept); err != nil {
		return nil, err
	}

	all["metadata"], err = json.Marshal(kept)
	if err != nil {
		return nil, err
	}
	return json.Marshal(all)
}

// jsonStringField returns a field of a JSON object, or "".
func jsonStringField(object json.RawMessage, name string) string {
	var all map[string]json.RawMessage
	var value string
	if json.Unmarshal(object, &all) != nil || json.Unmarshal(all[name], &value) != nil {
		return ""
	}
	return value
}

// appendJSON writes an object as JSON.
func appendJSON(b *bytes.Buffer, object any) error {
	e := json.NewEncoder(b)
	e.SetEscapeHTML(false)
	return e.Encode(object)
}

// marshalJSON returns an object as JSON, without an end of line.
func marshalJSON(object any) ([]byte, error) {
	var b bytes.Buffer
	if err := appendJSON(&b, object); err != nil {
		return nil, err
	}
	return bytes.Clone(bytes.TrimSuffix(b.Bytes(), []byte{'\n'})), nil
}
