package gitsource

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
)

// sshConn is an uploadPackConn over SSH (gitprotocol-pack, "SSH Transport").
type sshConn struct {
	conn net.Conn
	stop func() bool
	in   io.WriteCloser
	out  io.Reader
}

// openSSH starts git-upload-pack on the server. It uses only the keys and known hosts in
// Config.SSH.
func (s *source) openSSH(ctx context.Context, loc gitFileURL) (uploadPackConn, error) {
	if s.cfg.SSH == nil || s.cfg.SSH.HostKeyCallback == nil {
		return nil, invalidErrorf("git+ssh:// needs Config.SSH with a HostKeyCallback that verifies the server's key")
	}

	conn, err := s.cfg.Egress.DialContext(ctx, "tcp", hostPort(loc, "22"))
	if err != nil {
		return nil, err
	}

	sc := &sshConn{conn: conn, stop: context.AfterFunc(ctx, func() { _ = conn.Close() })}
	if err := sc.startUploadPack(*s.cfg.SSH, loc); err != nil {
		sc.close()
		return nil, err
	}
	return sc, nil
}

func (sc *sshConn) startUploadPack(cfg ssh.ClientConfig, loc gitFileURL) error {
	if loc.user != "" {
		cfg.User = loc.user
	}
	c, channels, requests, err := ssh.NewClientConn(sc.conn, hostPort(loc, "22"), &cfg)
	if err != nil {
		// Package ssh returns similar errors for an unknown host key and for a refused login.
		return lifecycle.Denied.Errorf(
			"no SSH session: %w; check the server's key, and the user and keys in Config.SSH", err)
	}
	session, err := ssh.NewClient(c, channels, requests).NewSession()
	if err != nil {
		return fmt.Errorf("no SSH session: %w", err)
	}

	out, err := session.StdoutPipe()
	if err != nil {
		return err
	}
	in, err := session.StdinPipe()
	if err != nil {
		return err
	}
	sc.in, sc.out = in, out

	repo := loc.repo
	if strings.HasPrefix(repo, "/~") {
		repo = repo[1:]
	}
	return session.Start(uploadPackService + " '" + repo + "'") // isSafeRepoPath rejects quotes
}

func (sc *sshConn) listRefs(context.Context) (io.Reader, error) { return sc.out, nil }

func (sc *sshConn) requestPack(_ context.Context, request []byte) (io.Reader, error) {
	if _, err := sc.in.Write(request); err != nil {
		return nil, err
	}
	return sc.out, sc.in.Close()
}

func (sc *sshConn) close() {
	sc.stop()
	_ = sc.conn.Close()
}

// classifyNetworkError returns a network error with a kind.
func classifyNetworkError(err error) error {
	var known *lifecycle.Error
	var certificate *tls.CertificateVerificationError
	switch {
	case errors.As(err, &known):
		return known.Kind.Errorf("%w", known)
	case errors.As(err, &certificate):
		return lifecycle.Unavailable.Errorf(
			"the server's certificate is not trusted: %w; install its CA (in Go, see Config.TLS)", certificate)
	}
	return lifecycle.Unavailable.Errorf("%w; check the host and the network", err)
}
