package s3store

import "time"

// SetMaxBackoff makes s pause for at most d between two attempts at a request.
func SetMaxBackoff(s *Store, d time.Duration) { s.client.MaxBackoff = d }

// OnAlloc calls f for each buffer that s allocates for object data.
func OnAlloc(s *Store, f func(bytes int64)) {
	alloc := s.alloc
	s.alloc = func(n int64) []byte {
		f(n)
		return alloc(n)
	}
}

// AbortStaleUploads is the sweep of Put, for uploads of any age.
var AbortStaleUploads = (*Store).abortStaleUploads
