// Command powerstate is the equivalent of `ipmipower --stat`: it logs in to all BMCs at once, and
// prints their power states. It links only package ipmi, so its startup time is realistic.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
)

// login is the credential of all BMCs.
type login struct{ user, password string }

// Credential implements [lifecycle.Credentials].
func (l login) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: l.user, Password: lifecycle.NewSecret(l.password)}, nil
}

func main() {
	var l login
	flag.StringVar(&l.user, "u", "", "user")
	flag.StringVar(&l.password, "p", "", "password")
	suite := flag.Int("I", 17, "cipher suite")
	flag.Parse()

	ctl := ipmi.New(ipmi.Config{Credentials: l, CipherSuites: []int{*suite}})
	if err := printStates(ctl, flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func printStates(ctl power.Controller, hosts []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	errs := make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, host := range hosts {
		wg.Go(func() {
			state, err := ctl.State(ctx, power.BMC{Host: host})
			errs[i] = err
			fmt.Printf("%s: %s\n", host, state)
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
