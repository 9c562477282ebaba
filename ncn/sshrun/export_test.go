package sshrun

import (
	"bufio"
	"net"

	"golang.org/x/crypto/ssh"
)

// ReplaceHost is replaceHostKeys for tests.
func ReplaceHost(file []byte, names []string, keys []ssh.PublicKey) []byte {
	return replaceHostKeys(file, names, keys)
}

// NewFailFastConn wraps a transport as connections do.
func NewFailFastConn(c net.Conn) net.Conn {
	return &closeOnReadErrorConn{Conn: c, in: bufio.NewReader(c)}
}
