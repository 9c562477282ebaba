package sshrun_test

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// readEOFConn is a connection whose reads fail while its writes would still succeed.
type readEOFConn struct{ net.Conn }

func (readEOFConn) Read([]byte) (int, error) { return 0, io.EOF }

// Writers must see the end of a connection before the reader does. Otherwise a channel that is
// opened in between blocks forever.
func TestWritersLearnOfTheEndFirst(t *testing.T) {
	near, far := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, far) }()
	conn := sshrun.NewFailFastConn(readEOFConn{near})
	_, err := conn.Write([]byte("x"))
	require.NoError(t, err)

	_, err = conn.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)

	_, err = conn.Write([]byte("x"))
	require.ErrorIs(t, err, io.ErrClosedPipe)
}
