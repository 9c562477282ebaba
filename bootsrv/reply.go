package bootsrv

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"math"
	"net/http"
	"strconv"
	"time"
)

// transferChunk is the number of bytes of a file that a client must read within
// Limits.WriteTimeout.
const transferChunk = 4 << 20

// newCachedBody returns a body with its headers. The ETag is the content's SHA-256 in hexadecimal.
func newCachedBody(data []byte) *cachedBody {
	sum := sha256.Sum256(data)
	const tag = 2 + 2*sha256.Size
	head := `"` + hex.EncodeToString(sum[:]) + `"` + strconv.Itoa(len(data)) // one allocation for both headers
	return &cachedBody{data: data, digest: sum, etag: head[:tag], length: head[tag:]}
}

// writeReply writes a reply. If the file cannot be read to its end, the connection breaks, so that
// the client does not mistake the response for a complete one.
func (s *Server) writeReply(w http.ResponseWriter, r *request, rep *reply) (status int, written int64, etag string) {
	deadline := s.newDeadlineSetter(w)
	defer deadline.flushAndClear()
	if rep.body == nil {
		defer rep.file.Body.Close()
		etag = fileETag(rep.file.Version)
	} else {
		etag = rep.body.etag
	}

	h := w.Header()
	values := [5]string{rep.contentType, "nosniff", "private, no-cache", etag} // one allocation for all
	h["Content-Type"] = values[0:1:1]
	h["X-Content-Type-Options"] = values[1:2:2]
	h["Cache-Control"] = values[2:3:3]
	h["Etag"] = values[3:4:4]
	for _, kv := range rep.header {
		h.Set(kv[0], kv[1])
	}

	if rep.body != nil && !isConditionalRequest(r.Header) {
		values[4] = rep.body.length
		h["Content-Length"] = values[4:5:5]
		deadline.extendTimeout()
		return http.StatusOK, writeFullBody(w, r, rep.body), etag
	}

	counter := &countingResponseWriter{ResponseWriter: w, deadline: deadline, status: http.StatusOK}
	var content io.ReadSeeker
	if rep.body != nil {
		content = bytes.NewReader(rep.body.data)
	} else {
		content = rep.file.Body
	}
	// no date, because a restored file can be older than the client's copy
	http.ServeContent(counter, r.Request, "", time.Time{}, content)
	return counter.status, counter.written, etag
}

// isConditionalRequest reports whether the request has a Range, or a condition on the ETag.
func isConditionalRequest(h http.Header) bool {
	return h["Range"] != nil || h["If-None-Match"] != nil || h["If-Match"] != nil
}

// writeFullBody writes a complete body. This is the fast path for nearly all requests of a boot
// storm, with prepared headers and a single write.
func writeFullBody(w http.ResponseWriter, r *request, b *cachedBody) (written int64) {
	if r.Method == http.MethodHead {
		w.WriteHeader(http.StatusOK)
		return 0
	}
	n, _ := w.Write(b.data)
	return int64(n)
}

// fileETag returns the strong ETag for a version. A version with characters that an ETag cannot
// have is hashed.
func fileETag(version string) string {
	for i := range len(version) {
		if c := version[i]; c <= ' ' || c > '~' || c == '"' {
			sum := sha256.Sum256([]byte(version))
			return `"` + hex.EncodeToString(sum[:]) + `"`
		}
	}
	return `"` + version + `"`
}

// writeDeadline limits the time for the next write to a client. A writeDeadline belongs to one
// request.
type writeDeadline struct {
	rc      http.ResponseController
	timeout time.Duration
}

func (s *Server) newDeadlineSetter(w http.ResponseWriter) writeDeadline {
	return writeDeadline{*http.NewResponseController(w), s.cfg.Limits.WriteTimeout}
}

// extendTimeout restarts the time limit. Errors are ignored, because some ResponseWriters, such as
// those of tests, have no deadlines.
func (d writeDeadline) extendTimeout() { _ = d.rc.SetWriteDeadline(time.Now().Add(d.timeout)) }

// flushAndClear flushes the buffers, and then removes the deadline, because the connection may
// serve other handlers next.
func (d writeDeadline) flushAndClear() {
	_ = d.rc.Flush()
	_ = d.rc.SetWriteDeadline(time.Time{})
}

// countingResponseWriter is a ResponseWriter that counts the written bytes, and extends the
// deadline before each write. ReadFrom lets the ResponseWriter see that the source is a file, so
// that the kernel can copy it.
type countingResponseWriter struct {
	http.ResponseWriter
	deadline writeDeadline
	status   int
	written  int64
}

var _ io.ReaderFrom = (*countingResponseWriter)(nil)

// Unwrap is for [http.ResponseController].
func (w *countingResponseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader sends and records the status.
func (w *countingResponseWriter) WriteHeader(status int) {
	w.status = status
	w.deadline.extendTimeout()
	w.ResponseWriter.WriteHeader(status)
}

// Write sends p.
func (w *countingResponseWriter) Write(p []byte) (int, error) {
	w.deadline.extendTimeout()
	n, err := w.ResponseWriter.Write(p)
	w.written += int64(n)
	return n, err
}

// ReadFrom sends the content of src in chunks.
func (w *countingResponseWriter) ReadFrom(src io.Reader) (total int64, err error) {
	left := int64(math.MaxInt64)
	if limited, ok := src.(*io.LimitedReader); ok { // from [http.ServeContent]; two nested ones would hide the file
		src, left = limited.R, limited.N
	}

	for total < left {
		w.deadline.extendTimeout()
		chunk := min(transferChunk, left-total)
		n, err := io.Copy(w.ResponseWriter, &io.LimitedReader{R: src, N: chunk})
		total += n
		w.written += n
		if err != nil {
			return total, err
		}
		if n < chunk {
			break
		}
	}
	return total, nil
}
