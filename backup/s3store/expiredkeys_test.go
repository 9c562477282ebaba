package s3store_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/s3store"
)

type exampleToken struct{}

func (exampleToken) Token(context.Context, bool) (lifecycle.Secret, error) {
	return lifecycle.NewSecret("example-token"), nil
}

// Keys expire earlier than the client expects if its clock is more than a minute behind. AWS then
// responds with 400 ExpiredToken, which for a HEAD request has no body and so no error code.
func TestPutRenewsKeysThatHaveExpired(t *testing.T) {
	var issued, expired atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		refuse := func(status int, code string) {
			w.WriteHeader(status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code) // net/http drops it for HEAD
		}
		switch session := r.Header.Get("X-Amz-Security-Token"); {
		case r.Method == http.MethodPost:
			fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>id</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>session%d</SessionToken>
<Expiration>%s</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
				issued.Add(1), time.Now().Add(time.Hour).UTC().Format(time.RFC3339))
		case session == fmt.Sprint("session", expired.Load()):
			refuse(http.StatusBadRequest, "ExpiredToken")
		case session == "" || r.Method == http.MethodGet:
			refuse(http.StatusForbidden, "AccessDenied")
		case r.Method == http.MethodHead:
			refuse(http.StatusNotFound, "NoSuchKey")
		}
	}))
	defer server.Close()
	store := s3store.New(s3store.Config{
		Endpoint: server.URL, PlainHTTP: true, PathStyle: true, Bucket: "backups",
		WebIdentity: &s3store.WebIdentity{Tokens: exampleToken{}, RoleARN: "arn:aws:iam::123456789012:role/backups"},
	})
	require.NoError(t, store.Put(t.Context(), "nodes/first", strings.NewReader("data")))

	expired.Store(issued.Load())

	require.NoError(t, store.Put(t.Context(), "nodes/second", strings.NewReader("data")))
}
