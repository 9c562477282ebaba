package csm_test

import (
	"context"
	"fmt"
	"log"
	"net/http/httptest"
	"os"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

func ExampleNewLocks() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer gw.Close()
	locks := csm.NewLocks(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	bmc := power.BMC{Name: "x3000c0s1b0", Host: "ncn-w001-mgmt"}

	lock, err := locks.LookupLock(context.Background(), bmc)
	fmt.Println(lock, err)

	cluster.LockBMC("ncn-w001", "alice", "firmware update") // cray hsm locks lock create --component-ids x3000c0s1b0
	lock, err = locks.LookupLock(context.Background(), bmc)
	fmt.Println(lock, err)
	fmt.Println(lock.Remedy)
	// Output:
	// not locked <nil>
	// locked <nil>
	// `cray hsm locks unlock create --component-ids x3000c0s1b0`
}

func ExampleNewSCSD() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer gw.Close()

	creds := csm.NewSCSD(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	cred, err := creds.Credential(context.Background(), "bmc/x3000c0s1b0")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: root [redacted] <nil>
}

// Log in to Vault with the token of a service account, and read the password of a BMC.
func ExampleNewVault() {
	vault := httptest.NewServer(fakehttp.New(fakehttp.Config{
		Cluster: fakes.New(fakes.Layout{Workers: 1}), VaultRole: "ncn", VaultJWT: lifecycle.NewSecret("a-token"),
	}))
	defer vault.Close()

	token, err := os.CreateTemp("", "token") // in a pod, the file is csm.ServiceAccountToken
	if err != nil {
		log.Fatal(err)
	}
	defer os.Remove(token.Name())
	defer token.Close()
	fmt.Fprint(token, "a-token")

	login := csm.NewVaultLogin(csm.VaultLoginConfig{
		URL: vault.URL, HTTP: vault.Client(), Role: "ncn", JWT: lifecycle.NewTokenFile(token.Name()),
	})
	creds := csm.NewVault(csm.VaultConfig{URL: vault.URL, HTTP: vault.Client(), Tokens: login})
	cred, err := creds.Credential(context.Background(), "bmc/x3000c0s1b0")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: root [redacted] <nil>
}

// A chain returns the credential from the first source that has it.
func ExampleChain() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	gw := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer gw.Close()

	creds := csm.Chain{
		lifecycle.NewCredentialsFile("/nowhere/credentials.json"),
		csm.NewSCSD(csm.Config{Gateway: gw.URL, HTTP: gw.Client()}),
	}

	cred, err := creds.Credential(context.Background(), "bmc/x3000c0s1b0")
	fmt.Println(cred.Username, err)

	_, err = creds.Credential(context.Background(), "bmc/x3000c0s99b0")
	fmt.Println(lifecycle.KindOf(err))
	// Output:
	// root <nil>
	// not found
}

// A cache keeps a credential until it expires or is invalidated.
func ExampleNewCache() {
	ctx := context.Background()
	source := lifecycle.StaticCredentials{"bmc": {Username: "old"}} // or csm.NewSCSD, csm.NewVault
	cache := csm.NewCache(source, time.Hour)
	_, _ = cache.Credential(ctx, "bmc")

	source["bmc"] = lifecycle.Credential{Username: "new"}
	cred, _ := cache.Credential(ctx, "bmc")
	fmt.Println(cred.Username)

	cache.Invalidate("bmc")
	cred, _ = cache.Credential(ctx, "bmc")
	fmt.Println(cred.Username)
	// Output:
	// old
	// new
}
