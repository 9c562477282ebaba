package cache

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// newTestLRU returns a cache with room for the given number of values of the given size.
func newTestLRU(values, bytes int64) *LRU[string, string] {
	return NewLRU[string, string](values * (bytes + ItemOverhead))
}

// isConsistent reports whether the cache is within its bound, and its parts agree.
func isConsistent(c *LRU[string, string]) bool {
	var bytes int64
	for e := c.queue.Front(); e != nil; e = e.Next() {
		it := e.Value.(*item[string, string])
		bytes += it.cost
		if it.place != e || c.items[it.key] != it {
			return false
		}
	}
	return bytes == c.bytes && bytes <= c.max && c.queue.Len() == len(c.items)
}

func TestLRUKeepsRecentlyUsedEntries(t *testing.T) {
	c := newTestLRU(10, 100)
	for i := range 10 {
		c.Put(fmt.Sprint("old", i), "x", 100)
	}
	require.Equal(t, "x", c.Get("old3"))

	for i := range 9 {
		c.Put(fmt.Sprint("new", i), "x", 100)
		require.True(t, isConsistent(c))
	}

	require.Equal(t, "x", c.Get("old3"), "it was used")
	require.Empty(t, c.Get("old0"))
	for i := range 9 {
		require.Equal(t, "x", c.Get(fmt.Sprint("new", i)), i)
	}

	c.Remove("old3")
	require.Empty(t, c.Get("old3"))

	c.Put("new1", "y", 100)
	require.Equal(t, "y", c.Get("new1"))

	c.Put("new1", "whale", 1<<20)
	require.Empty(t, c.Get("new1"), "an oversized value is not stored, but removes the old one")
	require.True(t, isConsistent(c))
}

func TestLRUStaysInItsBound(t *testing.T) {
	c := newTestLRU(50, 1000)
	rnd := rand.New(rand.NewPCG(1, 2))

	for range 20_000 {
		name := fmt.Sprint(rnd.IntN(200))
		switch rnd.IntN(4) {
		case 0:
			c.Put(name, name, rnd.Int64N(4000))
		case 1:
			c.Remove(name)
		default:
			if got := c.Get(name); got != "" {
				require.Equal(t, name, got)
			}
		}
	}

	require.True(t, isConsistent(c))
}

func TestLRUIsSafeForConcurrentUse(t *testing.T) {
	c := newTestLRU(20, 100)

	var all sync.WaitGroup
	for g := range 4 {
		all.Go(func() {
			for i := range 2_000 {
				name := fmt.Sprint((i*7 + g) % 40)
				if c.Get(name) == "" {
					c.Put(name, name, 100)
				}
			}
		})
	}
	all.Wait()

	require.True(t, isConsistent(c))
}
