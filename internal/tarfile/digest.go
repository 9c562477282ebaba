package tarfile

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"io"
)

// SparseDigest returns a SHA-256 digest of a file, in hex. It skips blocks of zeros, so the result
// is the same whether they are stored or are holes. It hashes the offset and content of each
// nonzero block, and then the size, with numbers as 64-bit big-endian integers. data is the file's
// content in the archive.
func (h Header) SparseDigest(data io.Reader) (string, error) {
	digest := sha256.New()
	in := bufio.NewReaderSize(data, int(min(h.DataSize(), 64<<10)))
	var zeroBlock [BlockSize]byte
	record := make([]byte, 8+BlockSize)
	for _, e := range h.DataExtents() {
		for at, end := e.Offset, e.Offset+e.Length; at < end; at += BlockSize {
			block := record[8 : 8+min(BlockSize, end-at)]
			if _, err := io.ReadFull(in, block); err != nil {
				return "", err
			}
			if !bytes.Equal(block, zeroBlock[:len(block)]) {
				binary.BigEndian.PutUint64(record, uint64(at))
				digest.Write(record[:8+len(block)])
			}
		}
	}
	digest.Write(binary.BigEndian.AppendUint64(nil, uint64(h.Size)))
	return hex.EncodeToString(digest.Sum(nil)), nil
}
