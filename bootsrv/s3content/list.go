package s3content

import (
	"context"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

const maxListedFiles = 100_000 // files in a directory

// List returns the names of the objects directly in dir (ListObjectsV2 with a delimiter, page by
// page), sorted. Responses are cached for Config.CacheTTL.
func (c *content) List(ctx context.Context, dir string) ([]string, error) {
	names, err := c.listCached(ctx, dir)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return names, nil
}

func (c *content) listCached(ctx context.Context, dir string) ([]string, error) {
	if c.err != nil {
		return nil, c.err
	}
	if _, ok := c.objectKey(dir); !ok && dir != "." {
		return nil, nil
	}

	names, err := c.lists.getOrFetch(ctx, dir)
	if err != nil {
		return nil, err
	}
	return slices.Clone(names), nil
}

func (c *content) listObjects(ctx context.Context, dir string, _ []string) ([]string, error) {
	prefix := ""
	if key, ok := c.objectKey(dir); ok {
		prefix = key + "/"
	} else if c.cfg.Prefix != "" {
		prefix = c.cfg.Prefix + "/"
	}
	in := s3.ListObjectsV2Input{
		Bucket: &c.cfg.Bucket, Prefix: &prefix, Delimiter: aws.String("/"), EncodingType: types.EncodingTypeUrl,
	}

	var names []string
	for len(names) < maxListedFiles {
		page, err := callS3(ctx, c, func(ctx context.Context) (*s3.ListObjectsV2Output, error) {
			return c.client.ListObjectsV2(ctx, &in)
		})
		if err != nil {
			return nil, err
		}

		for _, o := range page.Contents {
			name, ok := strings.CutPrefix(s3client.DecodeListedKey(o.Key, page.EncodingType), prefix)
			if ok && isServableName(name) && !strings.Contains(name, "/") {
				names = append(names, name)
			}
		}

		if !aws.ToBool(page.IsTruncated) {
			slices.Sort(names)
			return names, nil
		}

		next := aws.ToString(page.NextContinuationToken)
		if next == "" || next == aws.ToString(in.ContinuationToken) {
			return nil, lifecycle.Unavailable.Errorf("the store's listing never ends: check the store")
		}
		in.ContinuationToken = &next
	}
	return nil, lifecycle.Unavailable.Errorf("%s has more than %d files: move unused files elsewhere", dir,
		maxListedFiles)
}
