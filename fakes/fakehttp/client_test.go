package fakehttp_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/bss/bsstest"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/power"
)

// TestClientConformance runs the suite of the bss package over its client and this server, in both
// dialects.
func TestClientConformance(t *testing.T) {
	for name, openCHAMI := range map[string]bool{"hms-bss": false, "OpenCHAMI": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				bsstest.Run(t, func() bsstest.Harness {
					h := fakehttp.New(fakehttp.Config{
						Cluster: newClusterWithoutBootParams(t), OpenCHAMI: openCHAMI,
						S3: &fakehttp.S3{Endpoint: "http://s3"},
					})
					client := bss.New(bss.Config{
						URL: "http://gw.test/apis/bss", HTTP: &http.Client{Transport: handlerTransport{h}},
					})

					return bsstest.Harness{API: client, Fetch: func(_ context.Context, host, endpoint string) error {
						status, text := sendRequest(h, http.MethodGet, "/apis/bss/boot/v1/"+endpoint+"?name="+host, "")
						if status != http.StatusOK {
							return errors.New(text)
						}
						return nil
					}}
				})
			})
		})
	}
}

// newClusterWithoutBootParams returns a cluster with hardware but no stored boot parameters.
func newClusterWithoutBootParams(t *testing.T) *fakes.Cluster {
	var nodes []membss.Component
	for slot := 1; slot <= 7; slot++ {
		nodes = append(nodes, membss.Component{
			ID: fmt.Sprintf("x3000c0s%db0n0", slot), Type: "Node", State: "Ready", Role: "Management",
			NID: json.Number(fmt.Sprint(100000 + slot)), EndpointEnabled: true,
		})
	}
	hardware, err := json.Marshal(map[string]any{"Components": nodes})
	require.NoError(t, err)

	cluster := fakes.New(fakes.Layout{})
	require.NoError(t, fakeaccess.ClusterOf(cluster).LoadHSM(bytes.NewReader(hardware)))
	return cluster
}

// newSlowlyStoringHandler returns a server whose BSS needs 2 ms between reading and storing.
func newSlowlyStoringHandler(cluster *fakes.Cluster) http.Handler {
	return fakehttp.New(fakehttp.WithBeforeStore(fakehttp.Config{Cluster: cluster}, func() {
		time.Sleep(2 * time.Millisecond)
	}))
}

// bssClientFactories returns a client factory for each implementation of the boot script service.
// Each client acts as a separate process.
func bssClientFactories(cluster *fakes.Cluster) map[string]func() bss.API {
	h := newSlowlyStoringHandler(cluster)
	return map[string]func() bss.API{
		"memory": cluster.BSS,
		"HTTP": func() bss.API {
			return bss.New(bss.Config{
				URL: "http://gw.test/apis/bss", HTTP: &http.Client{Transport: handlerTransport{h}},
			})
		},
	}
}

// Writers that share no lock overwrite one another's changes, and then repair them.
func TestSeparateClientsLoseNoUpdate(t *testing.T) {
	for _, transport := range []string{"memory", "HTTP"} {
		t.Run(transport, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := bssClientFactories(fakes.New(fakes.Layout{}))[transport]
				require.NoError(t, client().Put(t.Context(), bss.Entry{
					Hosts: []string{bss.Global}, CloudInit: bss.CloudInit{MetaData: map[string]any{"first": true}},
				}))

				const writers = 200
				random := rand.New(rand.NewPCG(1, 2))
				var wg sync.WaitGroup
				for i := range writers {
					begin := time.Duration(random.IntN(100_000)) * time.Microsecond
					wg.Go(func() {
						time.Sleep(begin)
						err := bss.Update(t.Context(), client(), bss.Global, func(e *bss.Entry) error {
							return bss.SetMetaData(e, fmt.Sprintf("key-%d", i), true)
						})
						if err != nil {
							t.Error(err)
						}
					})
				}
				wg.Wait()

				e, err := client().Get(t.Context(), bss.Global)
				require.NoError(t, err)
				require.Len(t, e.CloudInit.MetaData, writers+1)
			})
		})
	}
}

// A node's phone-home call writes back the boot parameters that the service read earlier.
func TestDisarmDuringPhoneHome(t *testing.T) {
	const xname = "x3000c0s1b0n0"
	layout := fakes.Layout{
		Workers: 1, PhoneHome: true, POST: time.Second, Boot: 2 * time.Second, PowerDelay: time.Second,
	}
	// Each function makes the node phone home 4 s after it returns.
	boots := map[string]func(t *testing.T, cluster *fakes.Cluster){
		// Cloud-init ends 4 s after the command that turns the machine on.
		"memory": func(t *testing.T, cluster *fakes.Cluster) {
			bmc := power.BMC{Host: cluster.Machine("ncn-w001").BMC()}
			require.NoError(t, cluster.Power().SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE}))
			require.NoError(t, cluster.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, power.ActionOff))
			time.Sleep(time.Minute) // until the machine is off
			require.NoError(t, cluster.Power().Do(t.Context(), bmc, power.ActionOn))
		},
		"HTTP": func(t *testing.T, cluster *fakes.Cluster) {
			h := newSlowlyStoringHandler(cluster)
			time.AfterFunc(4*time.Second, func() {
				status, text := sendRequest(h, http.MethodPost, "/phone-home", `{"hostname":"ncn-w001"}`,
					"X-Forwarded-For", "10.252.1.4")
				if status != http.StatusOK {
					t.Errorf("phone-home: %d %s", status, text)
				}
			})
		},
	}

	for transport, boot := range boots {
		for early := -3 * time.Millisecond; early <= 3*time.Millisecond; early += 500 * time.Microsecond {
			t.Run(fmt.Sprint(transport, early), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := fakes.New(layout)
					client := bssClientFactories(cluster)[transport]()
					require.NoError(t, bss.ArmDiskWipe(t.Context(), client, xname))

					boot(t, cluster)
					time.Sleep(4*time.Second - early)
					require.NoError(t, bss.DisarmDiskWipe(t.Context(), client, xname))
					time.Sleep(time.Minute) // until the node has phoned home

					e, err := client.Get(t.Context(), xname)
					require.NoError(t, err)
					require.False(t, bss.IsDiskWipeArmed(e))
				})
			})
		}
	}
}
