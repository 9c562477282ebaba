package s3store

import (
	"context"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

const lookAgain = 10 * time.Minute

// ready checks the bucket before the first Put, and again every ten minutes. A bucket that can be
// seen to be public is refused, because backups contain keys and tokens; one whose access cannot be
// read is accepted. ready also removes uploads of killed processes, which take space but appear in
// no listing.
func (s *Store) ready(ctx context.Context) error {
	s.exposed.Lock()
	recent := !s.exposed.looked.IsZero() && time.Since(s.exposed.looked) < lookAgain
	s.exposed.Unlock()
	if recent {
		return nil
	}
	if err := s.checkPrivate(ctx); err != nil {
		return err
	}
	brief, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	_, _ = s.sweep(brief, abandonedAge)
	s.exposed.Lock()
	s.exposed.looked = time.Now()
	s.exposed.Unlock()
	return nil
}

func (s *Store) refusePublic(why string) error {
	return lifecycle.Errorf(lifecycle.Precondition, "", "",
		"the bucket %s is public (%s), but backups contain secrets: nothing was stored; remove the public access, or name another bucket",
		s.cfg.Bucket, why)
}

// checkPrivate reads GetPublicAccessBlock, GetBucketPolicyStatus and GetBucketAcl, which decide who
// may read the bucket. A request that the server does not support or permit is skipped.
func (s *Store) checkPrivate(ctx context.Context) error {
	block, err := s.accessBlock(ctx)
	if err != nil {
		return err
	}
	if !aws.ToBool(block.RestrictPublicBuckets) {
		if err := s.checkPolicy(ctx); err != nil {
			return err
		}
	}
	if aws.ToBool(block.IgnorePublicAcls) {
		return nil
	}
	return s.checkACL(ctx)
}

// hidden reports whether an error means that the server does not support or permit the query, and
// not that the server is failing.
func hidden(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Denied, lifecycle.NotFound, lifecycle.Conflict:
		return true
	case lifecycle.Invalid: // MethodNotAllowed, NotImplemented; but not a bucket that is not there, or elsewhere
		return s3client.Status(err) >= 400 && !s3client.IsKnownCode(s3client.Code(err))
	}
	return s3client.Status(err) == 200 // another answer than that to the question
}

func (s *Store) accessBlock(ctx context.Context) (types.PublicAccessBlockConfiguration, error) {
	out, err := s3client.Call(ctx, s.client, func(ctx context.Context) (*s3.GetPublicAccessBlockOutput, error) {
		return s.client.GetPublicAccessBlock(ctx, &s3.GetPublicAccessBlockInput{Bucket: &s.cfg.Bucket})
	})
	switch {
	case err != nil && hidden(err):
		return types.PublicAccessBlockConfiguration{}, nil
	case err != nil || out.PublicAccessBlockConfiguration == nil:
		return types.PublicAccessBlockConfiguration{}, err
	}
	return *out.PublicAccessBlockConfiguration, nil
}

func (s *Store) checkPolicy(ctx context.Context) error {
	out, err := s3client.Call(ctx, s.client, func(ctx context.Context) (*s3.GetBucketPolicyStatusOutput, error) {
		return s.client.GetBucketPolicyStatus(ctx, &s3.GetBucketPolicyStatusInput{Bucket: &s.cfg.Bucket})
	})
	switch {
	case s3client.Code(err) == "NoSuchBucketPolicy", err != nil && hidden(err):
		return nil
	case err == nil && out.PolicyStatus != nil && aws.ToBool(out.PolicyStatus.IsPublic):
		return s.refusePublic("by its policy")
	}
	return err
}

func (s *Store) checkACL(ctx context.Context) error {
	out, err := s3client.Call(ctx, s.client, func(ctx context.Context) (*s3.GetBucketAclOutput, error) {
		return s.client.GetBucketAcl(ctx, &s3.GetBucketAclInput{Bucket: &s.cfg.Bucket})
	})
	switch {
	case err != nil && hidden(err):
		return nil
	case err != nil:
		return err
	}
	for _, g := range out.Grants {
		if who, ok := everybody(g.Grantee); ok {
			return s.refusePublic("its ACL grants " + string(g.Permission) + " to " + who)
		}
	}
	return nil
}

func everybody(g *types.Grantee) (string, bool) {
	if g == nil {
		return "", false
	}
	for _, group := range []string{"AllUsers", "AuthenticatedUsers"} {
		if strings.HasSuffix(aws.ToString(g.URI), "/groups/global/"+group) || aws.ToString(g.ID) == group || strings.EqualFold(aws.ToString(g.ID), "all-users") {
			return group, true
		}
	}
	return "", false
}
