package lab

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// bucketName is the bucket in which CSM keeps its own backups.
const bucketName = "config-data"

// roleARN is the role that a gateway token can assume in a secured lab's S3 service.
const roleARN = "arn:aws:iam:::role/lab"

// fakeBucket serves a store as a private, path-style bucket, following the Amazon S3 API reference.
// It also implements the STS action AssumeRoleWithWebIdentity.
type fakeBucket struct {
	store      backup.Store
	gateway    http.Handler // knows which tokens are valid
	user, role credential
}

func newBucket(store backup.Store, gateway http.Handler) *fakeBucket {
	return &fakeBucket{
		store:   store,
		gateway: gateway,
		user:    credential{Username: randomHex(10), Password: randomHex(20)},
		role:    credential{Username: randomHex(10), Password: randomHex(20)},
	}
}

func (b *fakeBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	query := r.URL.Query()
	query.Del("x-id") // names the operation, for logs

	switch {
	case name == "" && r.PostFormValue("Action") == "AssumeRoleWithWebIdentity":
		b.assumeRole(w, r)
	case r.Header.Get("Authorization") == "":
		writeS3Error(w, http.StatusForbidden, "AccessDenied")
	case !hasValidSigV4(r, b.user) && !hasValidSigV4(r, b.role):
		writeS3Error(w, http.StatusForbidden, "SignatureDoesNotMatch")
	case name != bucketName:
		writeS3Error(w, http.StatusNotFound, "NoSuchBucket")
	case key == "" && query.Has("list-type"):
		b.listObjects(w, r)
	case key == "" || len(query) > 0:
		writeS3Error(w, http.StatusNotImplemented, "NotImplemented")
	default:
		switch err := b.serveObject(w, r, key); lifecycle.KindOf(err) {
		case "":
		case lifecycle.NotFound:
			writeS3Error(w, http.StatusNotFound, "NoSuchKey")
		case lifecycle.Conflict:
			writeS3Error(w, http.StatusPreconditionFailed, "PreconditionFailed")
		default:
			writeS3Error(w, http.StatusInternalServerError, "InternalError")
		}
	}
}

func (b *fakeBucket) serveObject(w http.ResponseWriter, r *http.Request, key string) error {
	key = strings.ReplaceAll(key, "~", "_") // S3 allows more characters than a store
	switch r.Method {
	case http.MethodPut:
		return b.store.Put(r.Context(), key, r.Body)
	case http.MethodDelete:
		if err := b.store.Delete(r.Context(), key); err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	object, err := b.store.Get(r.Context(), key)
	if err != nil {
		return err
	}
	defer object.Close()
	data, err := io.ReadAll(object)
	if err != nil {
		return err
	}
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
	return nil
}

func (b *fakeBucket) listObjects(w http.ResponseWriter, r *http.Request) {
	objects, err := b.store.List(r.Context(), r.URL.Query().Get("prefix"))
	if err != nil {
		writeS3Error(w, http.StatusInternalServerError, "InternalError")
		return
	}

	type entry struct {
		Key          string
		Size         int64
		LastModified time.Time
	}
	var result struct {
		XMLName  xml.Name `xml:"ListBucketResult"`
		Contents []entry
	}
	for _, o := range objects {
		result.Contents = append(result.Contents, entry{o.Key, o.Size, o.Modified.UTC()})
	}
	_ = xml.NewEncoder(w).Encode(result)
}

func (b *fakeBucket) assumeRole(w http.ResponseWriter, r *http.Request) {
	probe := httptest.NewRequestWithContext(r.Context(), http.MethodGet, "/apis/sls/", nil)
	response := httptest.NewRecorder()
	probe.Header.Set("Authorization", "Bearer "+r.PostFormValue("WebIdentityToken"))
	b.gateway.ServeHTTP(response, probe)

	isTokenRejected := response.Code == http.StatusUnauthorized || response.Code == http.StatusForbidden
	if isTokenRejected || r.PostFormValue("RoleArn") != roleARN {
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>")
		return
	}

	fmt.Fprintf(w, "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>"+
		"<AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey><SessionToken>lab</SessionToken>"+
		"</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>",
		b.role.Username, b.role.Password)
}

func writeS3Error(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

var signatureV4 = regexp.MustCompile(
	`^AWS4-HMAC-SHA256 Credential=([^/]+)/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)$`)

// hasValidSigV4 verifies a request's Signature Version 4, but neither its time nor the hash of its
// body.
func hasValidSigV4(r *http.Request, keys credential) bool {
	match := signatureV4.FindStringSubmatch(r.Header.Get("Authorization"))
	if match == nil || match[1] != keys.Username {
		return false
	}
	scope, signedHeaders, signature := match[2], match[3], match[4]

	headers := r.Header.Clone()
	headers.Set("Host", r.Host)
	headers.Set("Content-Length", strconv.FormatInt(r.ContentLength, 10))
	canonical := []string{r.Method, r.URL.EscapedPath(), strings.ReplaceAll(r.URL.Query().Encode(), "+", "%20")}
	for name := range strings.SplitSeq(signedHeaders, ";") {
		canonical = append(canonical, name+":"+strings.Join(headers.Values(name), ","))
	}
	canonical = append(canonical, "", signedHeaders, headers.Get("X-Amz-Content-Sha256"))

	toSign := fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x",
		headers.Get("X-Amz-Date"), scope, sha256.Sum256([]byte(strings.Join(canonical, "\n"))))
	key := []byte("AWS4" + keys.Password)
	for _, part := range append(strings.Split(scope, "/"), toSign) {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(part))
		key = mac.Sum(nil)
	}
	return hmac.Equal([]byte(hex.EncodeToString(key)), []byte(signature))
}

// recordS3Requests records each request to next before the response is sent.
func (r *eventRecorder) recordS3Requests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		response := httptest.NewRecorder()
		next.ServeHTTP(response, req)
		detail := &wirelog.HTTPDetail{Method: req.Method, Path: req.URL.RequestURI(), Status: response.Code}
		r.recordEvent(wireEvent{Source: S3, What: "request", HTTP: detail})

		for name, values := range response.Header() {
			w.Header()[name] = values
		}
		w.WriteHeader(response.Code)
		_, _ = response.Body.WriteTo(w)
	})
}
