package s3client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// ServerError is an error answer of the server.
type ServerError struct {
	Status    int    // of HTTP
	Code      string // as the S3 API lists them: "AccessDenied"; may be empty
	Message   string // the server's own words, cut at 300 bytes, without secrets
	RequestID string // identifies the request in the server's logs; may be empty
}

// Error formats the answer as one line.
func (e *ServerError) Error() string {
	text := fmt.Sprintf("the store answered %d", e.Status)
	if e.Code != "" {
		text += " " + e.Code
	}
	if e.Message != "" {
		text += ": " + e.Message
	}
	if e.RequestID != "" {
		text += " (request " + e.RequestID + ")"
	}
	return text
}

type verdict struct {
	kind   lifecycle.Kind
	advice string
}

var (
	badKeys   = verdict{lifecycle.Unauthenticated, "check the credentials: the access key ID and the secret key, or the token"}
	damaged   = verdict{lifecycle.Unavailable, "the data was damaged on the way, several times: check the network and proxies"}
	busy      = verdict{lifecycle.Unavailable, "try again later, or look at the store"}
	full      = verdict{lifecycle.Unavailable, "remove old backups, or raise the quota"}
	exists    = verdict{lifecycle.Conflict, "another process has written or changed the object"}
	noBucket  = verdict{lifecycle.Invalid, "make the bucket, private, or correct Config.Bucket"}
	elsewhere = verdict{lifecycle.Invalid, "correct Config.Region or Config.Endpoint: the bucket is elsewhere"}
	notThere  = verdict{lifecycle.NotFound, "check the key"}
	notYours  = verdict{lifecycle.Denied, "check the credentials and their rights; without s3:ListBucket, missing objects are denied as well"}
	strange   = verdict{lifecycle.Invalid, "the server does not support the request: look at the store's version and configuration"}
)

// byCode maps the error codes of servers to kinds and advice (S3 API reference, "Error responses"; STS, "Common errors"; what
// versitygw, Ceph RGW and MinIO add).
var byCode = map[string]verdict{
	"NoSuchKey": notThere, "NotFound": notThere,
	"NoSuchBucket": noBucket,
	"NoSuchUpload": {lifecycle.Unavailable, "somebody has aborted the upload: try again"},
	"InvalidPart":  {lifecycle.Unavailable, "the store has lost a part of the upload: try again, and check the store's health"},

	"AccessDenied": notYours, "AllAccessDisabled": notYours, "AccountProblem": notYours,
	"InvalidAccessKeyId": badKeys, "XAdminUserNotFound": badKeys, "SignatureDoesNotMatch": badKeys, "InvalidSecurity": badKeys,
	"InvalidToken": badKeys, "ExpiredToken": badKeys, "ExpiredTokenException": badKeys, "TokenRefreshRequired": badKeys,
	"InvalidClientTokenId": badKeys, "InvalidIdentityToken": badKeys, "IDPRejectedClaim": badKeys, "AuthFailure": badKeys,
	"RequestTimeTooSkewed": {lifecycle.Unauthenticated, "set the clocks: this machine's and the store's differ too much"},

	"PreconditionFailed": exists, "ConditionalRequestConflict": exists, "OperationAborted": exists,

	"BadDigest": damaged, "XAmzContentSHA256Mismatch": damaged, "IncompleteBody": damaged, "InvalidDigest": damaged,
	"SlowDown": busy, "ServiceUnavailable": busy, "InternalError": busy, "RequestTimeout": busy, "Throttling": busy,
	"TooManyRequests": busy, "IDPCommunicationError": busy,
	"QuotaExceeded": full, "InsufficientStorage": full, "XMinioStorageFull": full, "InsufficientCapacity": full,

	"PermanentRedirect": elsewhere, "TemporaryRedirect": elsewhere, "Redirect": elsewhere, "MovedPermanently": elsewhere,
	"AuthorizationHeaderMalformed": elsewhere, "IllegalLocationConstraintException": elsewhere,
}

// byStatus maps the status to kind and advice if there is no code, or an unknown one.
func byStatus(status int) verdict {
	switch {
	case status == http.StatusUnauthorized:
		return badKeys
	case status == http.StatusForbidden:
		return notYours
	case status == http.StatusNotFound:
		return notThere
	case status == http.StatusConflict || status == http.StatusPreconditionFailed:
		return exists
	case status == http.StatusRequestTimeout || status == http.StatusTooManyRequests:
		return busy
	case status >= 300 && status < 400:
		return elsewhere
	case status == http.StatusInsufficientStorage:
		return full
	case status == http.StatusNotImplemented || status >= 400 && status < 500:
		return strange
	}
	return busy
}

// Classify adds a kind and the next thing to do to an error of the client, and removes URLs and secrets.
func Classify(ctx context.Context, err error, secrets ...string) error {
	var known *lifecycle.Error
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return lifecycle.Errorf(lifecycle.KindOf(ctx.Err()), "", "", "stopped while waiting for the store: %w", ctx.Err())
	case errors.As(err, &known): // of the watchdog
		return known
	}
	if answer := serverError(err, secrets); answer != nil {
		v, ok := byCode[answer.Code]
		if !ok {
			v = byStatus(answer.Status)
		}
		return lifecycle.Errorf(v.kind, "", "", "%w; %s", answer, v.advice)
	}
	var certificate *tls.CertificateVerificationError
	if errors.As(err, &certificate) {
		return lifecycle.Errorf(lifecycle.Unavailable, "", "",
			"the store's certificate is not trusted: %w; give Config.HTTP the site's CA bundle", certificate)
	}
	return lifecycle.Errorf(lifecycle.Unavailable, "", "",
		"the store cannot be reached, or its answer cannot be read: %w; check Config.Endpoint and the network", bare(err))
}

func serverError(err error, secrets []string) *ServerError {
	var api smithy.APIError
	var resp *smithyhttp.ResponseError
	if !errors.As(err, &resp) || resp.HTTPStatusCode() == 0 {
		return nil
	}
	var broken *smithy.DeserializationError
	if resp.HTTPStatusCode() < 300 && errors.As(err, &broken) {
		return nil // an answer that was cut
	}
	clean := func(text string, limit int) string {
		for _, secret := range secrets {
			text = lifecycle.NewSecret(secret).Redact(text)
		}
		return printable.Line(text, limit)
	}
	answer := &ServerError{Status: resp.HTTPStatusCode()}
	if errors.As(err, &api) {
		answer.Code, answer.Message = clean(api.ErrorCode(), 80), clean(api.ErrorMessage(), 300)
	}
	var request *awshttp.ResponseError
	if errors.As(err, &request) {
		answer.RequestID = clean(request.ServiceRequestID(), 80)
	}
	return answer
}

// bare unwraps an error of the transport, because the outer errors contain the URL.
func bare(err error) error {
	var sent *smithyhttp.RequestSendError
	if errors.As(err, &sent) {
		err = sent.Err
	}
	var broken *smithy.DeserializationError
	if errors.As(err, &broken) {
		err = broken.Err
	}
	var address *url.Error
	if errors.As(err, &address) {
		err = address.Err
	}
	return err
}

// Code returns the server's error code.
func Code(err error) string {
	var answer *ServerError
	if errors.As(err, &answer) {
		return answer.Code
	}
	return ""
}

// Status returns the HTTP status of an error answer, or 0.
func Status(err error) int {
	var answer *ServerError
	if errors.As(err, &answer) {
		return answer.Status
	}
	return 0
}

// isRetryable reports more errors as retryable than the client does: damaged bodies and truncated answers.
func isRetryable(err error) aws.Ternary {
	var certificate *tls.CertificateVerificationError
	if errors.As(err, &certificate) {
		return aws.FalseTernary
	}
	var resp *smithyhttp.ResponseError
	if errors.As(err, &resp) && resp.HTTPStatusCode() == http.StatusTooManyRequests {
		return aws.TrueTernary
	}
	var api smithy.APIError
	if errors.As(err, &api) {
		if byCode[api.ErrorCode()] == damaged {
			return aws.TrueTernary
		}
		return aws.UnknownTernary
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return aws.TrueTernary
	}
	return aws.UnknownTernary
}

// IsKnownCode reports whether Classify has a rule for an error code.
func IsKnownCode(code string) bool { return byCode[code] != verdict{} }
