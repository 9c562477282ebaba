package bootsrv

import (
	"context"
	"log/slog"
	"net/netip"
)

// RemoteGet returns the method get of a new cache of remote configs, with what it serves taken apart.
func RemoteGet(sources map[string]Source, l Limits) func(ctx context.Context, url string) (name string, data []byte, note string, err error) {
	c := newRemoteCache(sources, l.withDefaults(), func(*cachedFile) error { return nil }, slog.New(slog.DiscardHandler))
	return func(ctx context.Context, url string) (string, []byte, string, error) {
		f, note, err := c.get(ctx, url)
		if err != nil {
			return "", nil, note, err
		}
		return f.name, f.raw.data, note, nil
	}
}

// RemoteFetches is how many fetches are under way at once.
const RemoteFetches = maxRemoteFetches

// Judge decides on an address that a connection is made to.
func Judge(e Egress, a netip.Addr) error { return e.checkAddr(a) }
