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
	// Start a fake node that accepts a new client key.
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		log.Fatal(err)
	}
	clientKey, err := ssh.NewSignerFromKey(private)
	if err != nil {
		log.Fatal(err)
	}
	cluster := fakes.New(fakes.Layout{Workers: 1})
	authorized := []ssh.PublicKey{clientKey.PublicKey()}
	server, err := fakessh.Serve(fakessh.Config{Cluster: cluster, AuthorizedKeys: authorized})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = server.Close() }()

	dir, err := os.MkdirTemp("", "sshrun")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	runner := sshrun.New(sshrun.Config{
		Signers: []ssh.Signer{clientKey}, KnownHosts: filepath.Join(dir, "known_hosts"), Timeout: time.Minute,
	})
	defer func() { _ = runner.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	node := lifecycle.Node{Name: "ncn-w001", Addr: server.Addrs()["ncn-w001"]}
	greet := lifecycle.Command{
		Name:   "greet",
		Script: `IFS= read -r whom; printf '%s greets %s\n' "$(hostname)" "$whom"`,
		Args:   []string{"$(reboot); the operator"},
	}
	_, err = runner.Run(ctx, node, greet)
	fmt.Println("before its key is known:", lifecycle.KindOf(err))

	if err := runner.SetHostKeys(ctx, node, []string{cluster.Machine("ncn-w001").PublicHostKey()}); err != nil {
		log.Fatal(err)
	}
	result, err := runner.Run(ctx, node, greet)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s", result.Stdout)
	// Output:
	// before its key is known: denied
	// ncn-w001 greets $(reboot); the operator
}
