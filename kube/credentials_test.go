package kube_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// objectsFunc is a kube.Objects.
type objectsFunc func(kube.ObjectQuery) ([]kube.Object, error)

func (f objectsFunc) Objects(_ context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	return f(q)
}

func secretJSON(data map[string]string) json.RawMessage {
	encoded := map[string]string{}
	for key, value := range data {
		encoded[key] = base64.StdEncoding.EncodeToString([]byte(value))
	}
	text, _ := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Secret",
		"metadata": map[string]string{"name": "admin-client-auth", "namespace": "default"}, "data": encoded,
	})
	return text
}

var adminClient = kube.SecretRef{
	Namespace: "default", Name: "admin-client-auth", Username: "client-id", Password: "client-secret",
}

func TestSecretCredentials(t *testing.T) {
	meta := kube.Meta{Namespace: "default", Name: "admin-client-auth"}
	both := map[string]string{
		"client-id": "admin-client", "client-secret": "canary\n", "username": "root", "password": "canary2",
	}
	holds := func(text string) objectsFunc {
		return func(kube.ObjectQuery) ([]kube.Object, error) {
			return []kube.Object{{Meta: meta, JSON: []byte(text)}}, nil
		}
	}
	fails := func(kind lifecycle.Kind) objectsFunc {
		return func(kube.ObjectQuery) ([]kube.Object, error) {
			return nil, kind.Errorf("no")
		}
	}
	good := string(secretJSON(both))
	for _, tt := range []struct {
		name   string
		api    kube.Objects
		ref    kube.SecretRef
		kind   lifecycle.Kind
		user   string
		secret string
	}{
		{name: "as they are", api: holds(good), ref: adminClient, user: "admin-client", secret: "canary\n"},
		{
			name: "the usual keys", api: holds(good),
			ref: kube.SecretRef{Namespace: "default", Name: "admin-client-auth"}, user: "root", secret: "canary2",
		},
		{
			name: "a name of its own", api: holds(good), ref: kube.SecretRef{
				Namespace: "default", Name: "admin-client-auth", User: "me", Username: "absent",
			}, user: "me", secret: "canary2",
		},
		{
			name: "no such password", api: holds(good), ref: kube.SecretRef{
				Namespace: "default", Name: "admin-client-auth", Password: "absent",
			}, kind: lifecycle.NotFound,
		},
		{
			name: "no such user", api: holds(good), ref: kube.SecretRef{
				Namespace: "default", Name: "admin-client-auth", Username: "absent",
			}, kind: lifecycle.NotFound,
		},
		{
			name: "an empty password",
			api:  holds(string(secretJSON(map[string]string{"username": "canary", "password": ""}))),
			ref:  kube.SecretRef{Namespace: "default", Name: "admin-client-auth"}, kind: lifecycle.NotFound,
		},
		{
			name: "no data", api: holds(`{"kind":"Secret","stringData":{"client-id":"canary"}}`), ref: adminClient,
			kind: lifecycle.NotFound,
		},
		{
			name: "not base64", api: holds(`{"data":{"client-id":"canary-!","client-secret":"canary"}}`),
			ref: adminClient, kind: lifecycle.Invalid,
		},
		{
			name: "a number", api: holds(`{"data":{"client-id":7777,"client-secret":"canary"}}`), ref: adminClient,
			kind: lifecycle.Invalid,
		},
		{name: "a list", api: holds(`{"data":["canary"]}`), ref: adminClient, kind: lifecycle.Invalid},
		{name: "no JSON", api: holds(`canary`), ref: adminClient, kind: lifecycle.Invalid},
		{name: "not there", api: fails(lifecycle.NotFound), ref: adminClient, kind: lifecycle.NotFound},
		{name: "not for us", api: fails(lifecycle.Denied), ref: adminClient, kind: lifecycle.Denied},
		{name: "away", api: fails(lifecycle.Unavailable), ref: adminClient, kind: lifecycle.Unavailable},
		{
			name: "nothing", api: objectsFunc(func(kube.ObjectQuery) ([]kube.Object, error) { return nil, nil }),
			ref: adminClient, kind: lifecycle.Internal,
		},
		{
			name: "another", api: holds(good), ref: kube.SecretRef{Namespace: "default", Name: "other"},
			kind: lifecycle.Internal,
		},
		{
			name: "one of another namespace", api: holds(good),
			ref: kube.SecretRef{Namespace: "other", Name: "admin-client-auth"}, kind: lifecycle.Internal,
		},
		{name: "two", api: objectsFunc(func(kube.ObjectQuery) ([]kube.Object, error) {
			return []kube.Object{{Meta: meta, JSON: []byte(good)}, {Meta: meta, JSON: []byte(good)}}, nil
		}), ref: adminClient, kind: lifecycle.Internal},
		{
			name: "no name: not all of them", api: holds(good), ref: kube.SecretRef{Namespace: "default"},
			kind: lifecycle.Invalid,
		},
		{
			name: "no namespace", api: holds(good), ref: kube.SecretRef{Name: "admin-client-auth"},
			kind: lifecycle.Invalid,
		},
		{name: "no API", ref: adminClient, kind: lifecycle.Invalid},
	} {
		t.Run(tt.name, func(t *testing.T) {
			refs := map[string]kube.SecretRef{"admin-client": tt.ref}
			creds := kube.NewSecretCredentials(tt.api, refs)
			delete(refs, "admin-client") // the caller's map is its own
			cred, err := creds.Credential(t.Context(), "admin-client")
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.user, cred.Username)
			require.Equal(t, tt.secret, cred.Password.Reveal())
			for _, text := range []string{fmt.Sprintf("%v %+v %#v", err, err, err), fmt.Sprintf("%v", creds)} {
				require.NotContains(t, text, "canary")
				require.NotContains(t, text, "7777")
			}
		})
	}
	var asked []kube.ObjectQuery
	creds := kube.NewSecretCredentials(objectsFunc(func(q kube.ObjectQuery) ([]kube.Object, error) {
		asked = append(asked, q)
		return holds(good)(q)
	}), map[string]kube.SecretRef{"admin-client": adminClient})
	_, err := creds.Credential(t.Context(), "bmc/x3000c0s7b0")
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.Empty(t, asked)
	_, err = creds.Credential(t.Context(), "admin-client")
	require.NoError(t, err)
	require.Empty(t, cmp.Diff([]kube.ObjectQuery{
		{Version: "v1", Resource: "secrets", Namespace: "default", Name: "admin-client-auth"},
	}, asked))
}

// For any response of the API, Credential returns an error, or a password from the response.
func FuzzSecretCredentials(f *testing.F) {
	f.Add([]byte(secretJSON(map[string]string{"client-id": "a", "client-secret": "b"})))
	f.Add([]byte(`{"data":null}`))
	f.Add([]byte(`[]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		creds := kube.NewSecretCredentials(objectsFunc(func(kube.ObjectQuery) ([]kube.Object, error) {
			return []kube.Object{{Meta: kube.Meta{Namespace: "default", Name: "admin-client-auth"}, JSON: text}}, nil
		}), map[string]kube.SecretRef{"admin-client": adminClient})
		cred, err := creds.Credential(t.Context(), "admin-client")
		if err != nil {
			require.Contains(t, []lifecycle.Kind{lifecycle.Invalid, lifecycle.NotFound}, lifecycle.KindOf(err))
			require.Zero(t, cred)
			return
		}
		require.NotEmpty(t, cred.Username)
		require.False(t, cred.Password.IsZero())
	})
}
