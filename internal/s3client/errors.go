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

// ServerError is an error response of the server.
type ServerError struct {
	Status    int    // HTTP status
	Code      string // as the S3 API lists them: "AccessDenied"; may be empty
	Message   string // the server's message, cut at 300 bytes; secrets are redacted
	RequestID string // identifies the request in the server's logs; may be empty
}

// Error formats the response as one line.
func (e *ServerError) Error() string {
	text := fmt.Sprintf("the store returned %d", e.Status)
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

type errorClass struct {
	kind   lifecycle.Kind
	advice string
}

var (
	classBadKeys = errorClass{
		lifecycle.Unauthenticated, "check the credentials: the access key ID and the secret key, or the token",
	}
	classCorrupted = errorClass{
		lifecycle.Unavailable, "the data was damaged on the way, several times: check the network and proxies",
	}
	classBusy          = errorClass{lifecycle.Unavailable, "try again later, or look at the store"}
	classFull          = errorClass{lifecycle.Unavailable, "remove old backups, or raise the quota"}
	classExists        = errorClass{lifecycle.Conflict, "another process has written or changed the object"}
	classNoBucket      = errorClass{lifecycle.Invalid, "make the bucket, private, or correct Config.Bucket"}
	classWrongEndpoint = errorClass{
		lifecycle.Invalid, "correct Config.Region or Config.Endpoint: the bucket is elsewhere",
	}
	classNotFound = errorClass{lifecycle.NotFound, "check the key"}
	classDenied   = errorClass{
		lifecycle.Denied,
		"check the credentials and their permissions; without s3:ListBucket, missing objects are denied as well",
	}
	classUnsupported = errorClass{
		lifecycle.Invalid, "the server does not support the request: look at the store's version and configuration",
	}
)

// classByCode maps the error codes of servers to kinds and advice (S3 API reference, "Error
// responses"; STS, "Common errors"; extensions of versitygw, Ceph RGW and MinIO).
var classByCode = map[string]errorClass{
	"NoSuchKey":    classNotFound,
	"NotFound":     classNotFound,
	"NoSuchBucket": classNoBucket,
	"NoSuchUpload": {lifecycle.Unavailable, "somebody has aborted the upload: try again"},
	"InvalidPart": {
		lifecycle.Unavailable, "the store has lost a part of the upload: try again, and check the store's health",
	},

	"AccessDenied":      classDenied,
	"AllAccessDisabled": classDenied,
	"AccountProblem":    classDenied,

	"InvalidAccessKeyId":    classBadKeys,
	"XAdminUserNotFound":    classBadKeys,
	"SignatureDoesNotMatch": classBadKeys,
	"InvalidSecurity":       classBadKeys,
	"InvalidToken":          classBadKeys,
	"ExpiredToken":          classBadKeys,
	"ExpiredTokenException": classBadKeys,
	"TokenRefreshRequired":  classBadKeys,
	"InvalidClientTokenId":  classBadKeys,
	"InvalidIdentityToken":  classBadKeys,
	"IDPRejectedClaim":      classBadKeys,
	"AuthFailure":           classBadKeys,
	"RequestTimeTooSkewed": {
		lifecycle.Unauthenticated, "set the clocks: this machine's and the store's differ too much",
	},

	"PreconditionFailed":         classExists,
	"ConditionalRequestConflict": classExists,
	"OperationAborted":           classExists,

	"BadDigest":                 classCorrupted,
	"XAmzContentSHA256Mismatch": classCorrupted,
	"IncompleteBody":            classCorrupted,
	"InvalidDigest":             classCorrupted,

	"SlowDown":              classBusy,
	"ServiceUnavailable":    classBusy,
	"InternalError":         classBusy,
	"RequestTimeout":        classBusy,
	"Throttling":            classBusy,
	"TooManyRequests":       classBusy,
	"IDPCommunicationError": classBusy,

	"QuotaExceeded":        classFull,
	"InsufficientStorage":  classFull,
	"XMinioStorageFull":    classFull,
	"InsufficientCapacity": classFull,

	"PermanentRedirect":                  classWrongEndpoint,
	"TemporaryRedirect":                  classWrongEndpoint,
	"Redirect":                           classWrongEndpoint,
	"MovedPermanently":                   classWrongEndpoint,
	"AuthorizationHeaderMalformed":       classWrongEndpoint,
	"IllegalLocationConstraintException": classWrongEndpoint,
}

// errorClassForStatus maps the status to kind and advice if there is no code, or an unknown one.
func errorClassForStatus(status int) errorClass {
	switch {
	case status == http.StatusUnauthorized:
		return classBadKeys
	case status == http.StatusForbidden:
		return classDenied
	case status == http.StatusNotFound:
		return classNotFound
	case status == http.StatusConflict || status == http.StatusPreconditionFailed:
		return classExists
	case status == http.StatusRequestTimeout || status == http.StatusTooManyRequests:
		return classBusy
	case status >= 300 && status < 400:
		return classWrongEndpoint
	case status == http.StatusInsufficientStorage:
		return classFull
	case status == http.StatusNotImplemented, status >= 400 && status < 500:
		return classUnsupported
	}
	return classBusy
}

// ClassifyError adds a kind and the next thing to do to an error of the client, and removes URLs
// and secrets.
func ClassifyError(ctx context.Context, err error, secrets ...string) error {
	var known *lifecycle.Error
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return lifecycle.KindOf(ctx.Err()).Errorf("stopped while waiting for the store: %w", ctx.Err())
	case errors.As(err, &known): // from the idle timeout
		return known
	}

	if response := parseServerError(err, secrets); response != nil {
		class, ok := classByCode[response.Code]
		if !ok {
			class = errorClassForStatus(response.Status)
		}
		return class.kind.Errorf("%w; %s", response, class.advice)
	}

	var certificate *tls.CertificateVerificationError
	if errors.As(err, &certificate) {
		return lifecycle.Unavailable.Errorf(
			"the store's certificate is not trusted: %w; give Config.HTTP the site's CA bundle", certificate)
	}
	return lifecycle.Unavailable.Errorf("the store cannot be reached, or its response cannot be read: %w; check "+
		"Config.Endpoint and the network", unwrapTransportError(err))
}

func parseServerError(err error, secrets []string) *ServerError {
	var resp *smithyhttp.ResponseError
	if !errors.As(err, &resp) || resp.HTTPStatusCode() == 0 {
		return nil
	}
	var broken *smithy.DeserializationError
	if resp.HTTPStatusCode() < 300 && errors.As(err, &broken) {
		return nil // a truncated response
	}

	clean := func(text string, limit int) string {
		for _, secret := range secrets {
			text = lifecycle.NewSecret(secret).Redact(text)
		}
		return printable.SanitizeLine(text, limit)
	}
	response := &ServerError{Status: resp.HTTPStatusCode()}
	var api smithy.APIError
	if errors.As(err, &api) {
		response.Code = clean(api.ErrorCode(), 80)
		response.Message = clean(api.ErrorMessage(), 300)
	}
	var request *awshttp.ResponseError
	if errors.As(err, &request) {
		response.RequestID = clean(request.ServiceRequestID(), 80)
	}
	return response
}

// unwrapTransportError unwraps an error of the transport, because the outer errors contain the URL.
func unwrapTransportError(err error) error {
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

// ErrorCode returns the server's error code.
func ErrorCode(err error) string {
	var response *ServerError
	if errors.As(err, &response) {
		return response.Code
	}
	return ""
}

// HTTPStatusOf returns the HTTP status of an error response, or 0.
func HTTPStatusOf(err error) int {
	var response *ServerError
	if errors.As(err, &response) {
		return response.Status
	}
	return 0
}

// isRetryable reports more errors as retryable than the client does: damaged bodies and truncated
// responses.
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
		switch classByCode[api.ErrorCode()] {
		case classCorrupted:
			return aws.TrueTernary
		case classBadKeys: // Only CallWithKeyRefresh can renew them.
			return aws.FalseTernary
		default:
			return aws.UnknownTernary
		}
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return aws.TrueTernary
	}
	return aws.UnknownTernary
}

// IsKnownErrorCode reports whether [ClassifyError] has a rule for an error code.
func IsKnownErrorCode(code string) bool { return classByCode[code] != errorClass{} }
