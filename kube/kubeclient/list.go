package kubeclient

import (
	"context"
	"maps"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle"
)

// pageSize limits the number of objects per response in cluster-wide lists, which bounds memory use
// on both the client and the server.
const pageSize = "500"

// A listPage is one page of a list response.
type listPage[T any] struct {
	Metadata metav1.ListMeta `json:"metadata"`
	Items    []T             `json:"items"`
}

// listAllPages returns the converted objects of a list, and its resource version. If r.isPaged is
// set, it reads page by page. If the continue token expires, which happens after five minutes, it
// starts over and reads the whole list in one request.
func listAllPages[In, Out any](
	ctx context.Context, c *client, r request, convert func(In) Out,
) (items []Out, version string, err error) {
	params := map[string]string{}
	maps.Copy(params, r.params)
	if r.isPaged {
		params["limit"] = pageSize
	}
	r.params = params

	for {
		var page listPage[In]
		err := c.doRequest(ctx, r, &page)
		if err != nil && params["continue"] != "" && isHTTPGone(err) {
			delete(params, "limit")
			delete(params, "continue")
			version = ""
			items = nil
			continue
		}
		if err != nil {
			return nil, "", err
		}

		if version == "" {
			version = page.Metadata.ResourceVersion
		}
		for _, item := range page.Items {
			items = append(items, convert(item))
		}

		if page.Metadata.Continue == "" {
			return items, version, nil
		}
		if page.Metadata.Continue == params["continue"] {
			return nil, "", lifecycle.Wrap(lifecycle.Unavailable.Errorf(
				"cannot %s: the server keeps returning the same page: check the server and any proxies",
				r.action), r.host)
		}
		params["continue"] = page.Metadata.Continue
	}
}
