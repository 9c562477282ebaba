package s3store

import (
	"cmp"
	"context"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// newWebIdentityProvider exchanges a token for credentials (AssumeRoleWithWebIdentity), and retries
// with a fresh token if the server refuses the first.
func (cfg Config) newWebIdentityProvider(o s3.Options) func(context.Context, bool) (aws.Credentials, error) {
	web := *cfg.WebIdentity
	endpoint := o.BaseEndpoint
	if web.Endpoint != "" {
		endpoint = &web.Endpoint
	}
	client := sts.New(sts.Options{
		AppID: o.AppID, Region: o.Region, HTTPClient: o.HTTPClient, Retryer: o.Retryer,
		Credentials: aws.AnonymousCredentials{}, BaseEndpoint: endpoint,
	})

	return func(ctx context.Context, fresh bool) (aws.Credentials, error) {
		got, err := web.exchangeToken(ctx, client, fresh)
		if !fresh && lifecycle.KindOf(err) == lifecycle.Unauthenticated {
			got, err = web.exchangeToken(ctx, client, true)
		}
		return got, err
	}
}

func (web WebIdentity) exchangeToken(ctx context.Context, client *sts.Client, fresh bool) (aws.Credentials, error) {
	token, err := web.Tokens.Token(ctx, fresh)
	if err != nil {
		return aws.Credentials{}, lifecycle.KindOf(err).Errorf("no token for the role %s: %w", web.RoleARN, err)
	}

	text := token.Reveal()
	session := cmp.Or(web.SessionName, "lifecycle")
	out, err := client.AssumeRoleWithWebIdentity(ctx, &sts.AssumeRoleWithWebIdentityInput{
		RoleArn: &web.RoleARN, RoleSessionName: &session, WebIdentityToken: &text,
	})
	if err != nil {
		err = s3client.ClassifyError(ctx, err, text)
		return aws.Credentials{}, lifecycle.KindOf(err).Errorf("the role %s: %w", web.RoleARN, err)
	}

	c := out.Credentials
	if c == nil || aws.ToString(c.AccessKeyId) == "" || aws.ToString(c.SecretAccessKey) == "" {
		return aws.Credentials{}, lifecycle.Unavailable.Errorf(
			"STS returned no credentials for the role %s: check that the endpoint is an STS server", web.RoleARN)
	}
	return aws.Credentials{
		AccessKeyID: *c.AccessKeyId, SecretAccessKey: *c.SecretAccessKey, SessionToken: aws.ToString(c.SessionToken),
		CanExpire: c.Expiration != nil, Expires: aws.ToTime(c.Expiration),
	}, nil
}
