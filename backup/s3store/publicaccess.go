package s3store

import (
	"context"
	"crypto/rand"
	"maps"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

const bucketCheckInterval = 10 * time.Minute

// checkPrivateAndSweepUploads checks the bucket before the first Put into a top-level directory,
// and again every ten minutes. A public bucket is refused, because backups contain keys and tokens.
// It also removes uploads of killed processes, which take space but appear in no listing.
func (s *Store) checkPrivateAndSweepUploads(ctx context.Context, key string) error {
	topDir := key[:strings.IndexByte(key, '/')+1]
	s.checked.Lock()
	maps.DeleteFunc(s.checked.at, func(_ string, at time.Time) bool { return time.Since(at) >= bucketCheckInterval })
	_, recent := s.checked.at[topDir]
	s.checked.Unlock()
	if recent {
		return nil
	}

	if err := s.checkBucketNotPublic(ctx, key); err != nil {
		return err
	}

	sweepCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	_, _ = s.abortStaleUploads(sweepCtx, abandonedAge)

	s.checked.Lock()
	s.checked.at[topDir] = time.Now()
	s.checked.Unlock()
	return nil
}

func (s *Store) newPublicBucketError(why string) error {
	return lifecycle.Precondition.Errorf("the bucket %s is public (%s), but backups contain secrets: nothing was "+
		"stored; remove the public access, or name another bucket",
		s.cfg.Bucket, why)
}

// checkBucketNotPublic refuses a bucket in which anybody could read key. An unsigned read decides,
// because servers misjudge their own policies: Ceph RGW 16 calls a policy for one user public, and
// stores RestrictPublicBuckets without obeying it. The server's judgment counts only if the read is
// inconclusive. The ACL shows what no unsigned read can: grants to every account of the service.
func (s *Store) checkBucketNotPublic(ctx context.Context, key string) error {
	block, err := s.getPublicAccessBlock(ctx)
	if err != nil {
		return err
	}
	if !aws.ToBool(block.IgnorePublicAcls) {
		if err := s.checkACLNotPublic(ctx); err != nil {
			return err
		}
	}

	denied, err := s.probeUnsignedRead(ctx, key)
	if err != nil {
		return err
	}
	if denied {
		return nil
	}
	return s.checkPolicyNotPublic(ctx)
}

// probeName begins the name of a probe. backup.CheckKey refuses the "~", so no listing shows a
// probe that could not be deleted.
const probeName = "public-access-probe~"

// probeUnsignedRead writes a harmless object next to key, reads it without credentials, and deletes
// it. A missing object would prove nothing: without list permission, it is denied to everybody. The
// result is inconclusive (false, nil) if the probe may not be written, or if the server does not
// find the bucket without credentials, as for a tenant of RGW.
func (s *Store) probeUnsignedRead(ctx context.Context, key string) (denied bool, err error) {
	probe := s.addKeyPrefix(key[:strings.LastIndexByte(key, '/')+1] + probeName + rand.Text())
	if len(probe) > maxKeyLen {
		return false, nil
	}

	defer func() {
		ctx, cancel := newCleanupContext(ctx)
		defer cancel()
		_, _ = s3client.CallWithKeyRefresh(ctx, s.client, func(ctx context.Context) (*s3.DeleteObjectOutput, error) {
			return s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.cfg.Bucket, Key: &probe})
		})
	}()
	switch err := s.putSinglePart(ctx, probe, []byte("This object may be deleted.\n")); lifecycle.KindOf(err) {
	case "":
		return s.readWithoutCredentials(ctx, probe)
	case lifecycle.Denied:
		return false, nil
	case lifecycle.Unknown: // only the probe's outcome is unknown; the caller's object was not stored
		return false, lifecycle.Unavailable.Errorf("cannot check whether the bucket is public: %s", err.Error())
	default:
		return false, err
	}
}

// readWithoutCredentials returns an error if anyone can read the probe object.
func (s *Store) readWithoutCredentials(ctx context.Context, probe string) (denied bool, err error) {
	unsigned := func(o *s3.Options) { o.Credentials = nil }
	out, err := s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &s.cfg.Bucket, Key: &probe}, unsigned)
	if err == nil {
		_ = out.Body.Close()
		return false, s.newPublicBucketError("an object could be read without credentials")
	}

	err = s3client.ClassifyError(ctx, err)
	switch lifecycle.KindOf(err) {
	case lifecycle.Denied, lifecycle.Unauthenticated:
		return true, nil
	case lifecycle.NotFound, lifecycle.Invalid:
		return false, nil
	}
	return false, err
}

// isUnsupportedOrDenied reports whether an error means that the server does not support or permit
// the query, and not that the server is failing.
func isUnsupportedOrDenied(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Denied, lifecycle.NotFound, lifecycle.Conflict:
		return true
	case lifecycle.Invalid: // MethodNotAllowed or NotImplemented, but not a missing or moved bucket
		return s3client.HTTPStatusOf(err) >= 400 && !s3client.IsKnownErrorCode(s3client.ErrorCode(err))
	}
	return s3client.HTTPStatusOf(err) == 200 // the server ignored the query and treated it as another request
}

func (s *Store) getPublicAccessBlock(ctx context.Context) (types.PublicAccessBlockConfiguration, error) {
	out, err := s3client.CallWithKeyRefresh(ctx, s.client,
		func(ctx context.Context) (*s3.GetPublicAccessBlockOutput, error) {
			return s.client.GetPublicAccessBlock(ctx, &s3.GetPublicAccessBlockInput{Bucket: &s.cfg.Bucket})
		})
	switch {
	case err != nil && isUnsupportedOrDenied(err):
		return types.PublicAccessBlockConfiguration{}, nil
	case err != nil:
		return types.PublicAccessBlockConfiguration{}, err
	case out.PublicAccessBlockConfiguration == nil:
		return types.PublicAccessBlockConfiguration{}, nil
	}
	return *out.PublicAccessBlockConfiguration, nil
}

func (s *Store) checkPolicyNotPublic(ctx context.Context) error {
	out, err := s3client.CallWithKeyRefresh(ctx, s.client,
		func(ctx context.Context) (*s3.GetBucketPolicyStatusOutput, error) {
			return s.client.GetBucketPolicyStatus(ctx, &s3.GetBucketPolicyStatusInput{Bucket: &s.cfg.Bucket})
		})
	switch {
	case s3client.ErrorCode(err) == "NoSuchBucketPolicy", err != nil && isUnsupportedOrDenied(err):
		return nil
	case err != nil:
		return err
	case out.PolicyStatus != nil && aws.ToBool(out.PolicyStatus.IsPublic):
		return s.newPublicBucketError("by its policy")
	}
	return nil
}

func (s *Store) checkACLNotPublic(ctx context.Context) error {
	out, err := s3client.CallWithKeyRefresh(ctx, s.client, func(ctx context.Context) (*s3.GetBucketAclOutput, error) {
		return s.client.GetBucketAcl(ctx, &s3.GetBucketAclInput{Bucket: &s.cfg.Bucket})
	})
	switch {
	case err != nil && isUnsupportedOrDenied(err):
		return nil
	case err != nil:
		return err
	}

	for _, g := range out.Grants {
		if group, ok := publicGroupName(g.Grantee); ok {
			return s.newPublicBucketError("its ACL grants " + string(g.Permission) + " to " + group)
		}
	}
	return nil
}

func publicGroupName(g *types.Grantee) (string, bool) {
	if g == nil {
		return "", false
	}
	for _, group := range []string{"AllUsers", "AuthenticatedUsers"} {
		if strings.HasSuffix(aws.ToString(g.URI), "/groups/global/"+group) || aws.ToString(g.ID) == group ||
			strings.EqualFold(aws.ToString(g.ID), "all-users") {
			return group, true
		}
	}
	return "", false
}
