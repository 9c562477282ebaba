package fakehttp_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

// keys are deputy keys by component.
type keys map[string]string

func (k keys) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	key, ok := k[strings.TrimPrefix(name, "deputy/")]
	if !ok {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %q", name)
	}
	return lifecycle.Credential{Password: lifecycle.NewSecret(key)}, nil
}

func newInProcessClient(cfg fakehttp.Config) *http.Client {
	return &http.Client{Transport: handlerTransport{fakehttp.New(cfg)}}
}

// TestLocksConform runs one scenario against the in-memory fake and the HTTP client. HSM reports
// neither the owner nor the reason of a lock.
func TestLocksConform(t *testing.T) {
	clients := map[string]func(cluster *fakes.Cluster, deputyKeys ...string) power.Locks{
		"memory": func(cluster *fakes.Cluster, deputyKeys ...string) power.Locks { return cluster.Locks(deputyKeys...) },
		"HTTP": func(cluster *fakes.Cluster, deputyKeys ...string) power.Locks {
			ours := keys{}
			for _, key := range deputyKeys {
				xname, _, _ := strings.Cut(key, ":")
				ours[xname] = key
			}
			return csm.NewLocks(csm.Config{
				Gateway:    "http://gw.test",
				HTTP:       newInProcessClient(fakehttp.Config{Cluster: cluster}),
				DeputyKeys: ours,
			})
		},
	}
	for name, newClient := range clients {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
				bmc := power.BMC{Name: "x3000c0s2b0", Host: "10.1.0.2"}
				requireLock := func(want power.Lock, deputyKeys ...string) {
					t.Helper()
					got, err := newClient(cluster, deputyKeys...).LookupLock(t.Context(), bmc)
					require.NoError(t, err)
					require.Empty(t, cmp.Diff(want, got, cmpopts.IgnoreFields(power.Lock{}, "By", "Reason", "Remedy"),
						cmpopts.EquateApproxTime(time.Second)))
				}

				requireLock(power.Lock{})

				// A lock on the BMC or on its node counts.
				cluster.LockBMC("ncn-w001", "alice", "firmware")
				cluster.LockBMC("ncn-w002", "alice", "")
				requireLock(power.Lock{Locked: true})
				cluster.LockBMC("x3000c0s2b0n0", "alice", "")
				cluster.UnlockBMC("ncn-w001")
				requireLock(power.Lock{Locked: true})

				// A reservation is our own only with its deputy key, and until it expires.
				now := time.Now()
				key := fakeaccess.ClusterOf(cluster).ReserveBMC("ncn-w001", "us", "rebuild", time.Minute)
				reserved := power.Lock{Locked: true, Reserved: true, Since: now, Until: now.Add(time.Minute)}
				requireLock(reserved)
				requireLock(reserved, key+"x")
				requireLock(power.Lock{Locked: true}, key)
				cluster.UnlockBMC("x3000c0s2b0n0")
				ours := reserved
				ours.Locked, ours.OwnReservation = false, true
				requireLock(ours, key)
				cluster.LockBMC("ncn-w001", "alice", "")
				requireLock(ours, key)

				time.Sleep(time.Minute) // the reservation expires
				requireLock(power.Lock{Locked: true}, key)
				cluster.UnlockBMC("ncn-w001")

				// A reservation without a lifetime ends when it is released or disabled.
				key = fakeaccess.ClusterOf(cluster).ReserveBMC("ncn-w001", "us", "", 0)
				requireLock(power.Lock{Reserved: true, OwnReservation: true, Since: time.Now()}, key)
				fakeaccess.ClusterOf(cluster).ReleaseBMCReservation("ncn-w001")
				requireLock(power.Lock{}, key)

				key = fakeaccess.ClusterOf(cluster).ReserveBMC("ncn-w001", "us", "", 0)
				fakeaccess.ClusterOf(cluster).DisableBMCReservations("ncn-w001")
				requireLock(power.Lock{Disabled: true}, key)
				fakeaccess.ClusterOf(cluster).EnableBMCReservations("ncn-w001")
				requireLock(power.Lock{}, key)

				cluster.Fail(fakes.HSMLocks.On("ncn-w003").Times(1000), lifecycle.Unavailable)
				_, err := newClient(cluster).LookupLock(t.Context(), power.BMC{Name: "x3000c0s4b0", Host: "10.1.0.4"})
				require.ErrorIs(t, err, lifecycle.Unavailable)

				fakeaccess.ClusterOf(cluster).RemoveNodeFromHSM("ncn-w001")
				_, err = newClient(cluster).LookupLock(t.Context(), bmc)
				require.ErrorIs(t, err, lifecycle.NotFound)

				_, err = newClient(cluster).LookupLock(t.Context(), power.BMC{Host: "10.1.0.2"})
				require.ErrorIs(t, err, lifecycle.Invalid)
			})
		})
	}
}

// TestCredentialsConform runs one scenario against the in-memory fake and both HTTP services.
func TestCredentialsConform(t *testing.T) {
	jwt := lifecycle.NewSecret("the service account's token")
	stores := map[string]func(cluster *fakes.Cluster) lifecycle.Credentials{
		"memory": (*fakes.Cluster).Credentials,
		"SCSD": func(cluster *fakes.Cluster) lifecycle.Credentials {
			return csm.NewSCSD(csm.Config{
				Gateway: "http://gw.test", HTTP: newInProcessClient(fakehttp.Config{Cluster: cluster}),
			})
		},
		"Vault": func(cluster *fakes.Cluster) lifecycle.Credentials {
			hc := newInProcessClient(fakehttp.Config{Cluster: cluster, VaultRole: "ncn", VaultJWT: jwt})
			login := csm.NewVaultLogin(csm.VaultLoginConfig{
				URL: "http://vault.test", HTTP: hc, Role: "ncn", JWT: tokenSource{jwt},
			})
			return csm.NewVault(csm.VaultConfig{URL: "http://vault.test", HTTP: hc, Tokens: login})
		},
	}
	for name, newClient := range stores {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
				creds := newClient(cluster)

				first, err := creds.Credential(t.Context(), "bmc/x3000c0s1b0")
				require.NoError(t, err)
				require.Equal(t, "root", first.Username)
				other, err := creds.Credential(t.Context(), "bmc/x3000c0s2b0")
				require.NoError(t, err)
				require.NotEqual(t, first.Password.Reveal(), other.Password.Reveal())
				require.Len(t, other.Password.Reveal(), 20)

				rotated := lifecycle.Credential{Username: "admin", Password: lifecycle.NewSecret("another secret")}
				fakeaccess.ClusterOf(cluster).SetBMCCredential("ncn-w001", rotated)
				again, err := creds.Credential(t.Context(), "bmc/x3000c0s1b0")
				require.NoError(t, err)
				require.Equal(t, rotated, again)

				time.Sleep(10 * time.Minute) // every token has expired
				again, err = creds.Credential(t.Context(), "bmc/x3000c0s1b0")
				require.NoError(t, err)
				require.Equal(t, rotated, again)

				fakeaccess.ClusterOf(cluster).SetBMCCredential("ncn-w001", lifecycle.Credential{})
				for _, absent := range []string{"bmc/x3000c0s1b0", "bmc/x3000c0s9b0", "bmc/ncn-w001", "token"} {
					_, err = creds.Credential(t.Context(), absent)
					require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), absent)
				}

				cluster.Fail(fakes.CredentialRead.On("ncn-w002").Times(1000), lifecycle.Unavailable)
				_, err = creds.Credential(t.Context(), "bmc/x3000c0s2b0")
				require.ErrorIs(t, err, lifecycle.Unavailable)
				require.NotContains(t, err.Error(), other.Password.Reveal())
			})
		})
	}
}

type tokenSource struct{ token lifecycle.Secret }

func (s tokenSource) Token(context.Context, bool) (lifecycle.Secret, error) { return s.token, nil }

// TestLockResponses checks HSM's exact responses (hms-smd, cmd/smd/smd-api.go, and its negative
// tests of the locks).
func TestLockResponses(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Workers: 2})
	h := fakehttp.New(fakehttp.Config{Cluster: cluster})
	detail := func(status int, text string) string {
		return fmt.Sprintf(`%d {"type":"about:blank","title":%q,"detail":%q,"status":%d}`+"\n", status,
			http.StatusText(status), text, status)
	}

	tests := []struct{ path, body, want string }{
		{
			path: "status",
			body: `{"ComponentIDs":["x3000c0s1b0"]}`,
			want: `200 {"Components":[{"ID":"x3000c0s1b0","Locked":false,"Reserved":false,"ReservationDisabled":false}]}` +
				"\n",
		},
		{
			path: "status",
			body: `{"ComponentIDs":["x3000c0s1b0","x3000c0s1b0n1"]}`,
			want: `200 {"Components":[{"ID":"x3000c0s1b0","Locked":false,"Reserved":false,"ReservationDisabled":false}],"NotFound":["x3000c0s1b0n1"]}` + "\n",
		},
		{path: "status", body: `{"ComponentIDs":["x3000c0s9b0"]}`, want: detail(400, "Component not found")},
		{
			path: "status",
			body: `{"ComponentIDs":["foo","bar"]}`,
			want: detail(400, "Argument was not a valid xname ID"),
		},
		{path: "status", body: `{"ProcessingModel":"fail"}`, want: detail(400, "Invalid Processing Model")},
		{path: "service/reservations/check", body: `{}`, want: detail(400, "Deputy Key required for operation")},
		{
			path: "service/reservations/check",
			body: `{"DeputyKeys":[{"ID":"x3000c0s1b0","Key":""}]}`,
			want: detail(400, "Deputy Key required for operation"),
		},
		{
			path: "service/reservations/check",
			body: `{"DeputyKeys":[{"ID":"x3000c0s1b0","Key":"x"}]}`,
			want: `200 {"Success":[],"Failure":[{"ID":"x3000c0s1b0","Reason":"NotFound"}]}` + "\n",
		},
	}
	for _, tt := range tests {
		t.Run(tt.path+" "+tt.body, func(t *testing.T) {
			status, text := sendRequest(h, http.MethodPost, "/apis/smd/hsm/v2/locks/"+tt.path, tt.body)

			require.Equal(t, tt.want, fmt.Sprintf("%d %s", status, text))
		})
	}

	t.Run("malformed JSON", func(t *testing.T) {
		for _, path := range []string{"status", "service/reservations/check"} {
			status, _ := sendRequest(h, http.MethodPost, "/apis/smd/hsm/v2/locks/"+path, `{`)
			require.Equal(t, 500, status, path)
		}
	})

	t.Run("valid deputy key", func(t *testing.T) {
		key := fakeaccess.ClusterOf(cluster).ReserveBMC("ncn-w001", "", "", 0)
		_, text := sendRequest(h, http.MethodPost, "/apis/smd/hsm/v2/locks/service/reservations/check",
			`{"DeputyKeys":[{"ID":"x3000c0s1b0","Key":"`+key+`"}]}`)
		require.Contains(t, text, `{"Success":[{"ID":"x3000c0s1b0","DeputyKey":"`+key+`","CreationTime":"`)
	})

	t.Run("locked BMC", func(t *testing.T) {
		cluster.LockBMC("ncn-w002", "", "")
		_, text := sendRequest(h, http.MethodPost, "/apis/smd/hsm/v2/locks/status", `{"ComponentIDs":["x3000c0s2b0"]}`)
		require.JSONEq(t,
			`{"Components":[{"ID":"x3000c0s2b0","Locked":true,"Reserved":false,"ReservationDisabled":false}]}`, text)
	})

	t.Run("missing token", func(t *testing.T) {
		status, _ := sendRequest(fakehttp.New(fakehttp.Config{Cluster: cluster, RequireToken: true}), http.MethodPost,
			"/apis/smd/hsm/v2/locks/status", `{"ComponentIDs":["x3000c0s1b0"]}`)
		require.Equal(t, 401, status)
	})
}

// TestSecretResponses checks the exact responses of SCSD and Vault, and that events contain no
// secrets.
func TestSecretResponses(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Workers: 2})
	root := lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret("initial0")}
	fakeaccess.ClusterOf(cluster).SetBMCCredential("ncn-w001", root)
	fakeaccess.ClusterOf(cluster).SetBMCCredential("ncn-w002", lifecycle.Credential{})
	var events []string
	h := fakehttp.New(fakehttp.Config{Cluster: cluster, VaultRole: "ncn", VaultJWT: lifecycle.NewSecret("j-w-t"),
		OnEvent: func(e fakehttp.Event) { events = append(events, e.Path+" "+e.Body) }})

	scsdResponses := map[string]string{
		"targets=x3000c0s1b0&type=NodeBMC": `200 {"Targets":[{"Xname":"x3000c0s1b0","Username":"root","Password":"initial0","StatusCode":200,"StatusMsg":"OK"}]}` + "\n",
		"targets=x3000c0s2b0,x3000c0s3b0":  `200 {"Targets":[{"Xname":"x3000c0s2b0","Username":"\u003cempty\u003e","Password":"\u003cempty\u003e","StatusCode":404,"StatusMsg":"Not Found"}]}` + "\n",
		"targets=x3000c0s3b0":              `200 {"Targets":null}` + "\n",
		"targets=x3000c0s1b0n0":            `200 {"Targets":null}` + "\n",
	}
	for query, want := range scsdResponses {
		t.Run("SCSD "+query, func(t *testing.T) {
			status, text := sendRequest(h, http.MethodGet, "/apis/scsd/v1/bmc/creds?"+query, "")

			require.Equal(t, want, fmt.Sprintf("%d %s", status, text), query)
		})
	}

	scsdErrors := map[string]int{
		"": 400, "targets=": 400, "targets=foo": 500, "targets=x3000c0s1b0&type=a,b": 400,
	}
	for query, want := range scsdErrors {
		t.Run("SCSD "+query, func(t *testing.T) {
			status, _ := sendRequest(h, http.MethodGet, "/apis/scsd/v1/bmc/creds?"+query, "")
			require.Equal(t, want, status, query)
		})
	}

	refusedLogins := map[string]string{
		`{"role":"ncn"}`:                  `400 {"errors":["missing jwt"]}`,
		`{"jwt":"j-w-t"}`:                 `400 {"errors":["missing role"]}`,
		`{"role":"other","jwt":"j-w-t"}`:  `400 {"errors":["invalid role name \"other\""]}`,
		`{"role":"ncn","jwt":"j-w-t-x"}`:  `403 {"errors":["permission denied"]}`,
		`{"role":"ncn","jwt":"j-w-t","x"`: `400 {"errors":["error parsing JSON"]}`,
	}
	for body, want := range refusedLogins {
		t.Run("Vault login "+body, func(t *testing.T) {
			status, text := sendRequest(h, http.MethodPost, "/v1/auth/kubernetes/login", body)
			require.Equal(t, want+"\n", fmt.Sprintf("%d %s", status, text), body)
		})
	}

	status, text := sendRequest(h, http.MethodPost, "/v1/auth/kubernetes/login", `{"role":"ncn","jwt":"j-w-t"}`)
	require.Equal(t, 200, status)
	_, rest, _ := strings.Cut(text, `"client_token":"`)
	token, _, _ := strings.Cut(rest, `"`)
	for path, want := range map[string]int{"x3000c0s1b0": 200, "x3000c0s2b0": 404, "nothing": 404} {
		t.Run("Vault secret "+path, func(t *testing.T) {
			status, _ := sendRequest(h, http.MethodGet, "/v1/secret/hms-creds/"+path, "", "X-Vault-Token", token)
			require.Equal(t, want, status, path)

			status, text := sendRequest(h, http.MethodGet, "/v1/secret/hms-creds/"+path, "", "X-Vault-Token", "another")
			require.Equal(t, `403 {"errors":["permission denied"]}`+"\n", fmt.Sprintf("%d %s", status, text))
		})
	}

	status, _ = sendRequest(fakehttp.New(fakehttp.Config{Cluster: cluster, VaultRole: "ncn"}), http.MethodPost,
		"/v1/auth/kubernetes/login", `{"role":"ncn","jwt":"j-w-t"}`)
	require.Equal(t, 403, status, "no JWT, no login")

	all := strings.Join(events, "\n")
	require.Contains(t, all, `"role":"ncn"`)
	for _, secret := range []string{"j-w-t", "initial0", token} {
		require.NotContains(t, all, secret)
	}
}
