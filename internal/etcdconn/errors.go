package etcdconn

import (
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ncnkit/lifecycle"
)

var errorKinds = []struct {
	err  error
	kind lifecycle.Kind
}{
	{rpctypes.ErrMemberNotFound, lifecycle.NotFound},
	{rpctypes.ErrMemberExist, lifecycle.Conflict},
	{rpctypes.ErrPeerURLExist, lifecycle.Conflict},
	{rpctypes.ErrMemberNotEnoughStarted, lifecycle.Precondition},
	{rpctypes.ErrUnhealthy, lifecycle.Precondition},
	{rpctypes.ErrMemberBadURLs, lifecycle.Invalid},
	{rpctypes.ErrPermissionDenied, lifecycle.Denied},
	{rpctypes.ErrUserEmpty, lifecycle.Unauthenticated},
	{rpctypes.ErrAuthFailed, lifecycle.Unauthenticated},
	{rpctypes.ErrInvalidAuthToken, lifecycle.Unauthenticated},
}

// ClassifyError adds a kind to an error of the client. A connection error is Unavailable; after a
// write, the caller must treat it as Unknown.
func (l Login) ClassifyError(err error) error {
	if err == nil {
		return nil
	}
	if lifecycle.KindOf(err) != lifecycle.Internal { // already classified
		return err
	}
	for _, k := range errorKinds {
		if errors.Is(err, k.err) {
			return k.kind.Errorf("%w", err)
		}
	}

	text := err.Error()
	if s, ok := status.FromError(err); ok {
		text = s.Message()
	}
	switch code := GRPCCode(err); {
	case strings.Contains(text, "x509: "):
		return lifecycle.Denied.Errorf(
			"the server's certificate is not accepted; check the credential %q and the endpoint's name: %s", l.CA, text)
	case strings.Contains(text, "remote error: tls: "):
		return lifecycle.Unauthenticated.Errorf("the server does not accept the credential %q: %s", l.Client, text)
	case code == codes.Unavailable, code == codes.DeadlineExceeded, code == codes.Canceled:
		return lifecycle.Unavailable.Errorf("%s", text)
	}
	return err
}

// GRPCCode returns the gRPC code of an error of the client.
func GRPCCode(err error) codes.Code {
	if e := (rpctypes.EtcdError{}); errors.As(err, &e) {
		return e.Code()
	}
	return status.Code(err)
}
