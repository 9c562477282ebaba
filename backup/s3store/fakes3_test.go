package s3store_test

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

const bucket = "config-data"

// dialect holds the differences between S3 servers.
type dialect struct {
	ignoresPrecondition bool
	refusesPrecondition bool // 501, as some do with headers that they do not know
	acceptsChecksums    bool // of newer clients, in headers and trailers
	ignoresMD5          bool
	oddETag             bool   // not the MD5, as with encryption
	noETag              bool   // of parts
	policy, acl, block  string // "public", "private", "none", "denied", "unknown", "failing"; block also "all"
	unsignedStatus      int    // status of an unsigned read of an object; 0 means 403
	publicPrefix        string // of the keys that an unsigned read gets
	page                int    // entries of a listing; 0 means 1000
	skew                time.Duration

	// Google Cloud Storage and some proxies change Accept-Encoding before the signature is checked
	// (siderolabs/talos-backup, issue 64; aws/aws-sdk-go-v2, issue 1816).
	rewritesAcceptEncoding bool

	usesTLS bool
}

// fault replaces a response. Calling effect executes the request and writes the normal response.
type fault func(w http.ResponseWriter, r *http.Request, effect func(http.ResponseWriter))

type storedObject struct {
	data     []byte
	marker   string
	etag     string
	modified time.Time
}

type pendingUpload struct {
	key, marker string
	parts       map[int][]byte
	began       time.Time
}

// fakeS3 is a small S3: one bucket in memory, path style, no signatures.
type fakeS3 struct {
	dialect
	*httptest.Server
	known func(accessKey string) bool // nil accepts every key

	mu      sync.Mutex
	objects map[string]storedObject
	uploads map[string]*pendingUpload
	faults  map[string][]fault // by operation, used up one by one
	seen    []*http.Request    // without bodies
	ops     []string
	ids     int
}

func newFakeS3(t *testing.T, d dialect) *fakeS3 {
	t.Helper()
	s := &fakeS3{
		dialect: d, objects: map[string]storedObject{}, uploads: map[string]*pendingUpload{},
		faults: map[string][]fault{},
	}
	if d.usesTLS {
		s.Server = httptest.NewTLSServer(s)
	} else {
		s.Server = httptest.NewServer(s)
	}
	t.Cleanup(s.Close)
	return s
}

// injectFaults queues faults, one for each of the next requests for an operation.
func (s *fakeS3) injectFaults(op string, faults ...fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[op] = append(s.faults[op], faults...)
}

// requestCount returns the number of requests for an operation.
func (s *fakeS3) requestCount(op string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for _, o := range s.ops {
		if o == op {
			n++
		}
	}
	return n
}

// countObjectsAndUploads counts the objects and unfinished uploads in the bucket.
func (s *fakeS3) countObjectsAndUploads() (objects, uploads int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.objects), len(s.uploads)
}

func operationName(r *http.Request, key string) string {
	q := r.URL.Query()
	switch {
	case r.URL.Path == "/":
		return "AssumeRole"
	case strings.Contains(key, "~"): // named separately, so that faults and counts ignore probes
		return strings.ToUpper(r.Method[:1]) + strings.ToLower(r.Method[1:]) + "Probe"
	case key == "" && q.Has("policyStatus"):
		return "GetBucketPolicyStatus"
	case key == "" && q.Has("acl"):
		return "GetBucketAcl"
	case key == "" && q.Has("publicAccessBlock"):
		return "GetPublicAccessBlock"
	case key == "" && q.Has("versioning"):
		return "GetBucketVersioning"
	case key == "" && q.Has("uploads"):
		return "ListMultipartUploads"
	case key == "":
		return "ListObjectsV2"
	case r.Method == http.MethodPost && q.Has("uploads"):
		return "CreateMultipartUpload"
	case r.Method == http.MethodPost:
		return "CompleteMultipartUpload"
	case q.Has("uploadId") && r.Method == http.MethodPut:
		return "UploadPart"
	case q.Has("uploadId") && r.Method == http.MethodDelete:
		return "AbortMultipartUpload"
	}
	return strings.ToUpper(r.Method[:1]) + strings.ToLower(r.Method[1:]) + "Object"
}

func (s *fakeS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/"+bucket), "/")
	op := operationName(r, key)

	s.mu.Lock()
	s.ops = append(s.ops, op)
	s.seen = append(s.seen, r.Clone(r.Context()))
	var f fault
	if queue := s.faults[op]; len(queue) > 0 {
		f, s.faults[op] = queue[0], queue[1:]
	}
	s.mu.Unlock()

	effect := func(w http.ResponseWriter) { s.handleOperation(w, r, op, key) }
	w.Header().Set("Date", time.Now().Add(s.skew).UTC().Format(http.TimeFormat))
	if f != nil {
		f(w, r, effect)
		return
	}
	effect(w)
}

func errorResponseFault(status int, code string) fault {
	return func(w http.ResponseWriter, r *http.Request, _ func(http.ResponseWriter)) {
		_, _ = io.Copy(io.Discard, r.Body)
		writeS3Error(w, status, code)
	}
}

// disconnectMidRequest ends the connection after half of the request.
func disconnectMidRequest(_ http.ResponseWriter, r *http.Request, _ func(http.ResponseWriter)) {
	_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/2)
	panic(http.ErrAbortHandler)
}

// dropResponse executes the request, and closes the connection without a response.
func dropResponse(_ http.ResponseWriter, _ *http.Request, effect func(http.ResponseWriter)) {
	effect(httptest.NewRecorder())
	panic(http.ErrAbortHandler)
}

// truncateResponse responds with half of a body.
func truncateResponse(w http.ResponseWriter, _ *http.Request, effect func(http.ResponseWriter)) {
	rec := httptest.NewRecorder()
	effect(rec)
	w.Header().Set("Content-Length", strconv.Itoa(rec.Body.Len()))
	_, _ = w.Write(rec.Body.Bytes()[:rec.Body.Len()/2])
	_ = http.NewResponseController(w).Flush()
	panic(http.ErrAbortHandler)
}

// hangUntilDisconnect blocks until the client disconnects.
func hangUntilDisconnect(_ http.ResponseWriter, r *http.Request, _ func(http.ResponseWriter)) {
	_, _ = io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func writeS3Error(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/xml")
	w.Header().Set("X-Amz-Request-Id", "REQ1")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>words of the server</Message></Error>", code)
}

func writeXML(w http.ResponseWriter, body any) {
	w.Header().Set("Content-Type", "application/xml")
	_ = xml.NewEncoder(w).Encode(body)
}

func (s *fakeS3) handleOperation(w http.ResponseWriter, r *http.Request, op, key string) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.checkAccess(w, r, op, key) || !s.checkBodyIntegrity(w, r, body) {
		return
	}

	switch strings.Replace(op, "Probe", "Object", 1) {
	case "GetBucketPolicyStatus", "GetBucketAcl", "GetPublicAccessBlock", "GetBucketVersioning":
		s.handleBucketConfig(w, op)
	case "ListObjectsV2":
		s.listObjects(w, r.URL.Query())
	case "ListMultipartUploads":
		s.listUploads(w, r.URL.Query())
	case "PutObject":
		s.handlePut(w, r, key, body)
	case "GetObject", "HeadObject":
		s.handleGet(w, key)
	case "DeleteObject":
		delete(s.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case "CreateMultipartUpload":
		s.ids++
		id := fmt.Sprintf("upload-%06d", s.ids)
		s.uploads[id] = &pendingUpload{
			key: key, marker: r.Header.Get(markerHeader), parts: map[int][]byte{}, began: time.Now().Add(s.skew),
		}
		writeXML(w, struct {
			XMLName xml.Name `xml:"InitiateMultipartUploadResult"`
			ID      string   `xml:"UploadId"`
		}{ID: id})
	default:
		s.handleUpload(w, r, op, body)
	}
}

// checkAccess reports whether a request may proceed. Otherwise, it has written the response.
func (s *fakeS3) checkAccess(w http.ResponseWriter, r *http.Request, op, key string) bool {
	authorization := r.Header.Get("Authorization")
	switch {
	case s.rewritesAcceptEncoding && strings.Contains(authorization, "accept-encoding"):
		writeS3Error(w, 403, "SignatureDoesNotMatch") // the header is among the SignedHeaders
	case op == "AssumeRole":
		return true
	case authorization == "":
		s.handleUnsignedRead(w, key)
	case s.known != nil && !s.known(accessKey(r)):
		writeS3Error(w, 403, "InvalidAccessKeyId")
	case !strings.HasPrefix(r.URL.Path, "/"+bucket):
		writeS3Error(w, 404, "NoSuchBucket")
	default:
		return true
	}
	return false
}

func (s *fakeS3) handleUnsignedRead(w http.ResponseWriter, key string) {
	_, exists := s.objects[key]
	switch {
	case exists && s.unsignedStatus == 200 && strings.HasPrefix(key, s.publicPrefix):
		s.handleGet(w, key)
	case s.unsignedStatus > 200:
		writeS3Error(w, s.unsignedStatus, "")
	default:
		writeS3Error(w, 403, "AccessDenied")
	}
}

const markerHeader = "X-Amz-Meta-Lifecycle-Put"

func accessKey(r *http.Request) string {
	_, rest, _ := strings.Cut(r.Header.Get("Authorization"), "Credential=")
	id, _, _ := strings.Cut(rest, "/")
	return id
}

// checkBodyIntegrity checks the digests of a request like a strict server.
func (s *fakeS3) checkBodyIntegrity(w http.ResponseWriter, r *http.Request, body []byte) bool {
	for name := range r.Header {
		isNewChecksum := strings.HasPrefix(name, "X-Amz-Checksum-") || name == "X-Amz-Trailer" ||
			name == "X-Amz-Sdk-Checksum-Algorithm" || name == "Content-Encoding"
		if isNewChecksum && !s.acceptsChecksums {
			writeS3Error(w, 501, "NotImplemented")
			return false
		}
	}

	sum := md5.Sum(body)
	sent := r.Header.Get("Content-Md5")
	isDamaged := sent != "" && sent != base64.StdEncoding.EncodeToString(sum[:])
	if isDamaged && !s.ignoresMD5 {
		writeS3Error(w, 400, "BadDigest")
		return false
	}
	return true
}

func (s *fakeS3) handleBucketConfig(w http.ResponseWriter, op string) {
	setting := map[string]string{
		"GetBucketPolicyStatus": s.policy, "GetBucketAcl": s.acl, "GetPublicAccessBlock": s.block,
	}[op]
	isUnset := setting == "" || setting == "none"

	switch {
	case op == "GetBucketVersioning":
		_, _ = io.WriteString(w, "<VersioningConfiguration/>")
	case setting == "denied":
		writeS3Error(w, 403, "AccessDenied")
	case setting == "unknown":
		writeS3Error(w, 501, "NotImplemented")
	case setting == "failing":
		writeS3Error(w, 500, "InternalError")
	case op == "GetPublicAccessBlock" && setting != "all":
		writeS3Error(w, 404, "NoSuchPublicAccessBlockConfiguration")
	case op == "GetPublicAccessBlock":
		_, _ = io.WriteString(w, "<PublicAccessBlockConfiguration><IgnorePublicAcls>true</IgnorePublicAcls>"+
			"<RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>")
	case op == "GetBucketPolicyStatus" && isUnset:
		writeS3Error(w, 404, "NoSuchBucketPolicy")
	case op == "GetBucketPolicyStatus":
		fmt.Fprintf(w, "<PolicyStatus><IsPublic>%t</IsPublic></PolicyStatus>", setting == "public")
	default:
		public := ""
		if setting == "public" {
			public = `<Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="Group">` +
				`<URI>http://acs.amazonaws.com/groups/global/AllUsers</URI></Grantee><Permission>READ</Permission></Grant>`
		}
		fmt.Fprintf(w, `<AccessControlPolicy><Owner><ID>o</ID></Owner><AccessControlList><Grant><Grantee `+
			`xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser"><ID>o</ID></Grantee>`+
			`<Permission>FULL_CONTROL</Permission></Grant>%s</AccessControlList></AccessControlPolicy>`, public)
	}
}

// checkPrecondition evaluates If-None-Match.
func (s *fakeS3) checkPrecondition(w http.ResponseWriter, r *http.Request, key string) bool {
	if r.Header.Get("If-None-Match") == "" || s.ignoresPrecondition {
		return true
	}
	if s.refusesPrecondition {
		writeS3Error(w, 501, "NotImplemented")
		return false
	}
	if _, ok := s.objects[key]; ok {
		writeS3Error(w, 412, "PreconditionFailed")
		return false
	}
	return true
}

func (s *fakeS3) computeETag(data []byte) string {
	sum := md5.Sum(data)
	if s.oddETag {
		sum = md5.Sum(sum[:])
	}
	return `"` + hex.EncodeToString(sum[:]) + `"`
}

func (s *fakeS3) handlePut(w http.ResponseWriter, r *http.Request, key string, body []byte) {
	if !s.checkPrecondition(w, r, key) {
		return
	}
	s.objects[key] = storedObject{body, r.Header.Get(markerHeader), s.computeETag(body), time.Now()}
	w.Header().Set("ETag", s.computeETag(body))
}

func (s *fakeS3) handleGet(w http.ResponseWriter, key string) {
	o, ok := s.objects[key]
	if !ok {
		writeS3Error(w, 404, "NoSuchKey")
		return
	}

	w.Header().Set("ETag", o.etag)
	w.Header().Set(markerHeader, o.marker)
	w.Header().Set("Content-Length", strconv.Itoa(len(o.data)))
	_, _ = w.Write(o.data)
}

func (s *fakeS3) handleUpload(w http.ResponseWriter, r *http.Request, op string, body []byte) {
	id := r.URL.Query().Get("uploadId")
	u, ok := s.uploads[id]
	if !ok {
		writeS3Error(w, 404, "NoSuchUpload")
		return
	}

	switch op {
	case "UploadPart":
		n, _ := strconv.Atoi(r.URL.Query().Get("partNumber"))
		u.parts[n] = body
		if !s.noETag {
			w.Header().Set("ETag", s.computeETag(body))
		}
	case "AbortMultipartUpload":
		delete(s.uploads, id)
		w.WriteHeader(http.StatusNoContent)
	case "CompleteMultipartUpload":
		s.handleCompleteUpload(w, r, id, u, body)
	}
}

func (s *fakeS3) handleCompleteUpload(
	w http.ResponseWriter, r *http.Request, id string, u *pendingUpload, body []byte,
) {
	if !s.checkPrecondition(w, r, u.key) {
		return
	}

	var want struct {
		Part []struct {
			PartNumber int
			ETag       string
		}
	}
	if err := xml.Unmarshal(body, &want); err != nil {
		writeS3Error(w, 400, "MalformedXML")
		return
	}

	var data []byte
	for i, p := range want.Part {
		part, ok := u.parts[p.PartNumber]
		isTooSmall := i+1 < len(want.Part) && len(part) < 5<<20 // only the last part may be smaller
		if !ok || p.ETag != s.computeETag(part) || isTooSmall {
			writeS3Error(w, 400, "InvalidPart")
			return
		}
		data = append(data, part...)
	}

	s.objects[u.key] = storedObject{data, u.marker, `"composite-1"`, time.Now()}
	delete(s.uploads, id)
	writeXML(w, struct {
		XMLName xml.Name `xml:"CompleteMultipartUploadResult"`
		ETag    string
	}{ETag: `"composite-1"`})
}

// paginateNames cuts sorted names to a page.
func (s *fakeS3) paginateNames(names []string, after string) (page []string, more bool) {
	slices.Sort(names)
	i, found := slices.BinarySearch(names, after)
	if found {
		i++
	}

	size := s.page
	if size == 0 {
		size = 1000
	}
	names = names[i:]
	if len(names) > size {
		return names[:size], true
	}
	return names, false
}

func (s *fakeS3) listObjects(w http.ResponseWriter, q url.Values) {
	var names []string
	for key := range s.objects {
		if strings.HasPrefix(key, q.Get("prefix")) {
			names = append(names, key)
		}
	}
	page, more := s.paginateNames(names, q.Get("continuation-token"))

	var b bytes.Buffer
	fmt.Fprintf(&b, "<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>%t</IsTruncated>", more)
	for _, key := range page {
		o := s.objects[key]
		fmt.Fprintf(&b, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>",
			url.QueryEscape(key), len(o.data), o.modified.UTC().Format(time.RFC3339))
	}
	if more {
		fmt.Fprintf(&b, "<NextContinuationToken>%s</NextContinuationToken>", page[len(page)-1])
	}
	b.WriteString("</ListBucketResult>")
	_, _ = w.Write(b.Bytes())
}

func (s *fakeS3) listUploads(w http.ResponseWriter, q url.Values) {
	var names []string
	for id, u := range s.uploads {
		if strings.HasPrefix(u.key, q.Get("prefix")) {
			names = append(names, u.key+" "+id)
		}
	}
	after := ""
	if q.Has("key-marker") {
		after = q.Get("key-marker") + " " + q.Get("upload-id-marker")
	}
	page, more := s.paginateNames(names, after)

	var b bytes.Buffer
	fmt.Fprintf(&b, "<ListMultipartUploadsResult><EncodingType>url</EncodingType><IsTruncated>%t</IsTruncated>", more)
	for _, name := range page {
		key, id, _ := strings.Cut(name, " ")
		fmt.Fprintf(&b, "<Upload><Key>%s</Key><UploadId>%s</UploadId><Initiated>%s</Initiated></Upload>",
			url.QueryEscape(key), id, s.uploads[id].began.UTC().Format("2006-01-02T15:04:05.000Z"))
	}
	if more {
		key, id, _ := strings.Cut(page[len(page)-1], " ")
		fmt.Fprintf(&b, "<NextKeyMarker>%s</NextKeyMarker><NextUploadIdMarker>%s</NextUploadIdMarker>",
			url.QueryEscape(key), id)
	}
	b.WriteString("</ListMultipartUploadsResult>")
	_, _ = w.Write(b.Bytes())
}
