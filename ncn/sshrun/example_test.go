package sshrun_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func ExampleRunner_Run() {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		log.Fatal(err)
	}
	us, err := ssh.NewSignerFromKey(private)
	if err != nil {
		log.Fatal(err)
	}
	cluster := fakes.New(fakes.Layout{Workers: 1})
	server, err := fakessh.Serve(fakessh.Config{Cluster: cluster, AuthorizedKeys: []ssh.PublicKey{us.PublicKey()}})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = server.Close() }()
	dir, err := os.MkdirTemp("", "sshrun")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	exec := sshrun.New(sshrun.Config{
		Signers: []ssh.Signer{us}, KnownHosts: filepath.Join(dir, "known_hosts"), Timeout: time.Minute,
	})
	defer func() { _ = exec.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	node := lifecycle.Node{Name: "ncn-w001", Addr: server.Addrs()["ncn-w001"]}
	greet := lifecycle.Command{
		Name:   "greet",
		Script: `IFS= read -r whom; printf '%s greets %s\n' "$(hostname)" "$whom"`,
		Args:   []string{"$(reboot); the operator"},
	}
	_, err = exec.Run(ctx, node, greet)
	fmt.Println("before its key is known:", lifecycle.KindOf(err))

	if err := exec.SetHostKeys(ctx, node, []string{cluster.Machine("ncn-w001").PublicHostKey()}); err != nil {
		log.Fatal(err)
	}
	result, err := exec.Run(ctx, node, greet)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s", result.Stdout)
	// Output:
	// before its key is known: denied
	// ncn-w001 greets $(reboot); the operator
}
