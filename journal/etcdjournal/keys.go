package etcdjournal

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// keyspace is the prefix of all keys. The package's documentation lists the keys.
type keyspace string

func (k keyspace) run(run string) string           { return string(k) + "run/" + run + "/" }
func (k keyspace) head(run string) string          { return k.run(run) + "head" }
func (k keyspace) records(run string) string       { return k.run(run) + "record/" }
func (k keyspace) requests(run string) string      { return k.run(run) + "request/" }
func (k keyspace) live() string                    { return string(k) + "live/" }
func (k keyspace) open(run string) string          { return k.live() + "open/" + run }
func (k keyspace) runLock(run string) string       { return k.live() + "run/" + run }
func (k keyspace) targetLock(target string) string { return k.live() + "target/" + target }
func (k keyspace) target(target string) string     { return string(k) + "target/" + target }
func (k keyspace) hostKeys(node string) string     { return string(k) + "hostkey/" + node }

func (k keyspace) record(run string, rev int64) string {
	return fmt.Sprintf("%s%010d", k.records(run), rev)
}

func (k keyspace) byTarget(target string) string {
	return string(k) + "by-target/" + url.PathEscape(target) + "/"
}

func (k keyspace) byKind(kind string) string {
	return string(k) + "by-kind/" + url.PathEscape(kind) + "/"
}

// summaries returns the keys that have the summary of a run, except the key of an open run.
func (k keyspace) summaries(h lifecycle.Head) []string {
	order := orderKey(h)
	keys := []string{k.head(h.Run), k.byTarget(h.Target) + h.Run, k.byKind("") + order}
	for i := range len(h.Kind) {
		if h.Kind[i] == '/' || i == len(h.Kind)-1 {
			keys = append(keys, k.byKind(h.Kind[:i+1])+order)
		}
	}
	return keys
}

// orderKey sorts runs newest first, and then by descending ID. The order is inverted in the key,
// because etcd reads a whole range to return its last keys.
func orderKey(h lifecycle.Head) string {
	mirrored := strings.Map(func(r rune) rune { return '!' + '~' - r }, h.Run)
	return fmt.Sprintf("%016x%08x%s~/%s", uint64(1<<62-h.Began.Unix()), 999_999_999-h.Began.Nanosecond(), mirrored, h.Run)
}
