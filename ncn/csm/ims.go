package csm

import (
	"context"
	"net/http"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// imsClient is a client of the Image Management Service, version 3 of its API (docs-csm,
// api/ims.md). The client is safe for concurrent use.
type imsClient struct{ http *httpx.Client }

// newIMSClient does no I/O. If cfg is invalid, the first request returns Invalid.
func newIMSClient(cfg Config) *imsClient {
	return &imsClient{cfg.newServiceClient("IMS", "/apis/ims/v3", 1<<20)}
}

// ImageName returns the name of an image (GET /images/ID), or NotFound if the image is unknown,
// deleted or not fully uploaded. Other errors: Invalid, Unauthenticated, Denied, Unavailable,
// Canceled, Timeout.
func (c *imsClient) ImageName(ctx context.Context, id string) (string, error) {
	if err := (bss.Image{Path: "boot-images", Version: id}).Check(); err != nil {
		return "", lifecycle.Wrap(err, "")
	}
	var image struct {
		Name string `json:"name"`
		Link struct {
			Path string `json:"path"`
		} `json:"link"` // link to the manifest, which an upload sets last
	}
	if _, err := c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: "/images/" + id}, &image); err != nil {
		return "", lifecycle.Wrap(err, "")
	}
	if image.Link.Path == "" {
		return "", lifecycle.NotFound.Errorf("the image %s has no files: finish its upload", id)
	}
	return image.Name, nil
}
