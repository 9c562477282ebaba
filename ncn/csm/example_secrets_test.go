package csm_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

// startExampleServer serves a cluster for the examples; on a real site the URL is the gateway's, or
// Vault's.
func startExampleServer(w *fakes.Cluster) *httptest.Server {
	return httptest.NewServer(fakehttp.New(fakehttp.Config{
		Cluster: w, VaultRole: "ncn", VaultJWT: lifecycle.NewSecret("a service account's"),
	}))
}

func ExampleNewLocks() {
	world := fakes.New(fakes.Layout{Workers: 1})
	gw := startExampleServer(world)
	defer gw.Close()
	locks := csm.NewLocks(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	bmc := power.BMC{Name: "x3000c0s1b0", Host: "ncn-w001-mgmt"}

	lock, err := locks.LookupLock(context.Background(), bmc)
	fmt.Println(lock, err)
	world.LockBMC("ncn-w001", "alice", "firmware update") // cray hsm locks lock create --component-ids x3000c0s1b0
	lock, err = locks.LookupLock(context.Background(), bmc)
	fmt.Println(lock, err)
	fmt.Println(lock.Remedy)
	// Output:
	// not locked <nil>
	// locked <nil>
	// `cray hsm locks unlock create --component-ids x3000c0s1b0`
}

func ExampleNewSCSD() {
	gw := startExampleServer(fakes.New(fakes.Layout{Workers: 1}))
	defer gw.Close()
	creds := csm.NewSCSD(csm.Config{Gateway: gw.URL, HTTP: gw.Client()})
	cred, err := creds.Credential(context.Background(), "bmc/x3000c0s1b0")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: root [redacted] <nil>
}

func ExampleNewVault() {
	server := startExampleServer(fakes.New(fakes.Layout{Workers: 1}))
	defer server.Close()
	login := csm.NewVaultLogin(csm.VaultLoginConfig{URL: server.URL, HTTP: server.Client(), Role: "ncn",
		JWT: staticTokenSource("a service account's")}) // in a pod: csm.NewTokenFile(csm.ServiceAccountToken)
	creds := csm.NewVault(csm.VaultConfig{URL: server.URL, HTTP: server.Client(), Tokens: login})
	cred, err := creds.Credential(context.Background(), "bmc/x3000c0s1b0")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: root [redacted] <nil>
}

func ExampleNewVaultLogin() {
	server := startExampleServer(fakes.New(fakes.Layout{Workers: 1}))
	defer server.Close()
	tokens := csm.NewVaultLogin(
		csm.VaultLoginConfig{URL: server.URL, HTTP: server.Client(), Role: "ncn",
			JWT: staticTokenSource("another's")})
	_, err := tokens.Token(context.Background(), false)
	fmt.Println(lifecycle.KindOf(err))
	// Output: unauthenticated
}

func ExampleNewTokenFile() {
	_, err := csm.NewTokenFile("/nowhere/token").Token(context.Background(), false)
	fmt.Println(lifecycle.KindOf(err))
	// Output: not found
}

func ExampleChain() {
	gw := startExampleServer(fakes.New(fakes.Layout{Workers: 1}))
	defer gw.Close()
	creds := csm.Chain{
		csm.NewCredentialsFile("/nowhere/credentials.json"),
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

func ExampleNewCache() {
	asked := 0
	gw := newHandlerClient(func(w http.ResponseWriter, _ *http.Request) {
		asked++
		_, _ = fmt.Fprint(w,
			`{"Targets":[{"Xname":"x3000c0s1b0","Username":"root","Password":"s3cr3t","StatusCode":200}]}`)
	})
	cache := csm.NewCache(csm.NewSCSD(csm.Config{Gateway: "https://gw.test", HTTP: gw}), 0)
	for range 10 {
		_, _ = cache.Credential(context.Background(), "bmc/x3000c0s1b0")
	}
	fmt.Println(asked)
	cache.Invalidate("bmc/x3000c0s1b0") // it was refused
	_, _ = cache.Credential(context.Background(), "bmc/x3000c0s1b0")
	fmt.Println(asked)
	// Output:
	// 1
	// 2
}
