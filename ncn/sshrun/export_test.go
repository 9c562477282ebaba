package sshrun

import (
	"net"
	"os"

	"golang.org/x/crypto/ssh"
)

// ReplaceHost is replaceHostKeys for tests.
func ReplaceHost(file []byte, names []string, keys []ssh.PublicKey) []byte {
	return replaceHostKeys(file, names, keys)
}

// TryLock is tryFlock for tests.
func TryLock(f *os.File) (bool, error) { return tryFlock(f) }

// NewFailFastConn wraps a transport as connections do.
func NewFailFastConn(c net.Conn) net.Conn { return &closeOnReadErrorConn{Conn: c} }
