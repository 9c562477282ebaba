package s3content_test

import (
	"cmp"
	"crypto/md5"
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// storedObject is an object in the fake's bucket.
type storedObject struct {
	data     []byte
	etag     string
	modified time.Time
}

// fakeS3 is the part of S3 that a content uses, in memory (Amazon S3 API reference: GetObject,
// HeadObject, PutObject, ListObjectsV2). It does not check signatures.
type fakeS3 struct {
	mu      sync.Mutex
	objects map[string]storedObject
	page    int // keys per page of a listing. Default: 1000
	log     []string
	before  interceptor // may be nil
}

// interceptor sees each request before the fake does, and returns true if it has responded.
type interceptor func(w http.ResponseWriter, r *http.Request, key string) bool

// failWith returns an interceptor that fails every request with an S3 error.
func failWith(status int, code string) interceptor {
	return func(w http.ResponseWriter, _ *http.Request, _ string) bool {
		writeS3Error(w, status, code)
		return true
	}
}

const bucket = "boot-content"

func newFakeS3() *fakeS3 { return &fakeS3{objects: map[string]storedObject{}} }

func (s *fakeS3) putObject(key, data string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := md5.Sum([]byte(data))
	s.objects[key] = storedObject{[]byte(data), `"` + hex.EncodeToString(sum[:]) + `"`, time.Now()}
}

func (s *fakeS3) removeObject(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, key)
}

func (s *fakeS3) getObject(key string) (string, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, ok := s.objects[key]
	return string(o.data), ok
}

// takeRequests returns the method and key of each request since its last call.
func (s *fakeS3) takeRequests() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	log := s.log
	s.log = nil
	return log
}

func (s *fakeS3) setInterceptor(f interceptor) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.before = f
}

func writeS3Error(w http.ResponseWriter, status int, code string) {
	w.Header().Set("X-Amz-Request-Id", "request-1")
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, canary)
}

func (s *fakeS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	s.mu.Lock()
	s.log = append(s.log, r.Method+" "+key)
	before := s.before
	s.mu.Unlock()

	switch {
	case before != nil && before(w, r, key):
	case name != bucket:
		writeS3Error(w, http.StatusNotFound, "NoSuchBucket")
	case r.Method == http.MethodPut:
		s.handlePut(w, r, key)
	case key == "":
		s.handleList(w, r.URL.Query())
	default:
		s.handleGet(w, r, key)
	}
}

func (s *fakeS3) handleGet(w http.ResponseWriter, r *http.Request, key string) {
	s.mu.Lock()
	o, ok := s.objects[key]
	s.mu.Unlock()
	if !ok {
		writeS3Error(w, http.StatusNotFound, "NoSuchKey")
		return
	}

	w.Header().Set("ETag", o.etag)
	w.Header().Set("Last-Modified", o.modified.UTC().Format(http.TimeFormat))
	if r.Header.Get("If-None-Match") == o.etag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	if want := r.Header.Get("If-Match"); want != "" && want != o.etag {
		writeS3Error(w, http.StatusPreconditionFailed, "PreconditionFailed")
		return
	}

	data, status := o.data, http.StatusOK
	if from, ok := strings.CutPrefix(r.Header.Get("Range"), "bytes="); ok {
		at, err := strconv.Atoi(strings.TrimSuffix(from, "-"))
		if err != nil || at >= len(data) {
			writeS3Error(w, http.StatusRequestedRangeNotSatisfiable, "InvalidRange")
			return
		}
		w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", at, len(data)-1, len(data)))
		data, status = data[at:], http.StatusPartialContent
	}

	w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	w.WriteHeader(status)
	if r.Method == http.MethodGet {
		_, _ = w.Write(data)
	}
}

func (s *fakeS3) handlePut(w http.ResponseWriter, r *http.Request, key string) {
	data, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}

	_, exists := s.getObject(key)
	if exists && r.Header.Get("If-None-Match") == "*" {
		writeS3Error(w, http.StatusPreconditionFailed, "PreconditionFailed")
		return
	}
	s.putObject(key, string(data))
}

func (s *fakeS3) handleList(w http.ResponseWriter, q url.Values) {
	s.mu.Lock()
	defer s.mu.Unlock()
	type object struct{ Key string }
	type listing struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		IsTruncated           bool
		NextContinuationToken string
		EncodingType          string
		Contents              []object
	}

	var keys []string
	for key := range s.objects {
		rest, ok := strings.CutPrefix(key, q.Get("prefix"))
		if ok && !strings.Contains(rest, "/") && key > q.Get("continuation-token") {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)

	page := cmp.Or(s.page, 1000)
	out := listing{EncodingType: "url"}
	if len(keys) > page {
		keys = keys[:page]
		out.IsTruncated, out.NextContinuationToken = true, keys[page-1]
	}
	for _, key := range keys {
		out.Contents = append(out.Contents, object{url.QueryEscape(key)})
	}
	_ = xml.NewEncoder(w).Encode(out)
}
