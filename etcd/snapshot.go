package etcd

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"

	"github.com/ncnkit/lifecycle"
)

// VerifySnapshotChecksum reads a snapshot to its end, verifies its checksum, and returns its size
// in bytes. The last 32 bytes are the SHA-256 of the preceding bytes, as etcd sends it and etcdutl
// expects it.
//
// Errors: Invalid when the snapshot is damaged or incomplete, and those of r.
func VerifySnapshotChecksum(r io.Reader) (size int64, err error) {
	if r == nil {
		return 0, lifecycle.Invalid.Errorf("the reader is nil: pass the snapshot")
	}

	hash := sha256.New()
	buf := make([]byte, 64<<10)
	held := 0 // trailing bytes in buf that may be the checksum, and are not hashed yet
	for {
		n, err := r.Read(buf[held:])
		size += int64(n)
		held += n
		if held > sha256.Size {
			hash.Write(buf[:held-sha256.Size])
			held = copy(buf, buf[held-sha256.Size:held])
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return size, lifecycle.Wrap(err, "")
		}
	}

	// The database consists of whole pages, so the size reveals a snapshot without its checksum,
	// whatever its last bytes are.
	const page = 512
	hasValidSize := size > sha256.Size && size%page == sha256.Size
	if !hasValidSize || !bytes.Equal(hash.Sum(nil), buf[:held]) {
		return size, lifecycle.Invalid.Errorf(
			"the etcd snapshot of %d bytes does not match its SHA-256 sum: take another one", size)
	}
	return size, nil
}
