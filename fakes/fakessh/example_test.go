package fakessh_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"log"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func ExampleServe() {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		log.Fatal(err)
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		log.Fatal(err)
	}

	cluster := fakes.New(fakes.Layout{Storage: 1})
	server, err := fakessh.Serve(fakessh.Config{Cluster: cluster, AuthorizedKeys: []ssh.PublicKey{signer.PublicKey()}})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = server.Close() }()

	host, err := ssh.NewPublicKey(cluster.Machine("ncn-s001").HostKey().Public())
	if err != nil {
		log.Fatal(err)
	}
	exec := sshrun.New(sshrun.Config{Signers: []ssh.Signer{signer}, Timeout: time.Minute})
	defer func() { _ = exec.Close() }()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	result, err := exec.Run(ctx, lifecycle.Node{Name: "ncn-s001", Addr: server.Addrs()["ncn-s001"]}, lifecycle.Command{
		Name:     "disks",
		Script:   "lsblk --noheadings --list --paths --output NAME /dev/sde | sort -u",
		HostKeys: []string{string(ssh.MarshalAuthorizedKey(host))},
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s", result.Stdout)
	// Output:
	// /dev/mapper/metalvg0-CEPHETC
	// /dev/mapper/metalvg0-CEPHVAR
	// /dev/mapper/metalvg0-CONTAIN
	// /dev/md124
	// /dev/md125
	// /dev/md126
	// /dev/md127
	// /dev/sde
	// /dev/sde1
	// /dev/sde2
	// /dev/sde3
	// /dev/sde4
}
