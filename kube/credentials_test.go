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
	returning := func(text string) objectsFunc {
		return func(kube.ObjectQuery) ([]kube.Object, error) {
			return []kube.Object{{Meta: meta, JSON: []byte(text)}}, nil
		}
	}
	failingWith := func(kind lifecycle.Kind) objectsFunc {
		return func(kube.ObjectQuery) ([]kube.Object, error) {
			return nil, kind.Errorf("no")
		}
	}
	good := string(secretJSON(both))

	tests := []struct {
		name   string
		api    kube.Objects
		ref    kube.SecretRef
		kind   lifecycle.Kind
		user   string
		secret string
	}{
		{name: "not trimmed", api: returning(good), ref: adminClient, user: "admin-client", secret: "canary\n"},
		{
			name: "default keys", api: returning(good),
			ref: kube.SecretRef{Namespace: "default", Name: "admin-client-auth"}, user: "root", secret: "canary2",
		},
		{
			name: "fixed user name", api: returning(good), ref: kube.SecretRef{
				Namespace: "default", Name: "admin-client-auth", User: "me", Username: "absent",
			}, user: "me", secret: "canary2",
		},
		{
			name: "no such password", api: returning(good), ref: kube.SecretRef{
				Namespace: "default", Name: "admin-client-auth", Password: "absent",
			}, kind: lifecycle.NotFound,
		},
		{
			name: "no such user", api: returning(good), ref: kube.SecretRef{
				Namespace: "default", Name: "admin-client-auth", Username: "absent",
			}, kind: lifecycle.NotFound,
		},
		{
			name: "an empty password",
			api:  returning(string(secretJSON(map[string]string{"username": "canary", "password": ""}))),
			ref:  kube.SecretRef{Namespace: "default", Name: "admin-client-auth"}, kind: lifecycle.NotFound,
		},
		{
			name: "no data", api: returning(`{"kind":"Secret","stringData":{"client-id":"canary"}}`), ref: adminClient,
			kind: lifecycle.NotFound,
		},
		{
			name: "not base64", api: returning(`{"data":{"client-id":"canary-!","client-secret":"canary"}}`),
			ref: adminClient, kind: lifecycle.Invalid,
		},
		{
			name: "a number", api: returning(`{"data":{"client-id":7777,"client-secret":"canary"}}`), ref: adminClient,
			kind: lifecycle.Invalid,
		},
		{name: "a list", api: returning(`{"data":["canary"]}`), ref: adminClient, kind: lifecycle.Invalid},
		{name: "no JSON", api: returning(`canary`), ref: adminClient, kind: lifecycle.Invalid},
		{name: "not found", api: failingWith(lifecycle.NotFound), ref: adminClient, kind: lifecycle.NotFound},
		{name: "denied", api: failingWith(lifecycle.Denied), ref: adminClient, kind: lifecycle.Denied},
		{name: "unavailable", api: failingWith(lifecycle.Unavailable), ref: adminClient, kind: lifecycle.Unavailable},
		{
			name: "empty response", api: objectsFunc(func(kube.ObjectQuery) ([]kube.Object, error) { return nil, nil }),
			ref: adminClient, kind: lifecycle.Internal,
		},
		{
			name: "wrong name", api: returning(good), ref: kube.SecretRef{Namespace: "default", Name: "other"},
			kind: lifecycle.Internal,
		},
		{
			name: "wrong namespace", api: returning(good),
			ref: kube.SecretRef{Namespace: "other", Name: "admin-client-auth"}, kind: lifecycle.Internal,
		},
		{name: "two Secrets", api: objectsFunc(func(kube.ObjectQuery) ([]kube.Object, error) {
			return []kube.Object{{Meta: meta, JSON: []byte(good)}, {Meta: meta, JSON: []byte(good)}}, nil
		}), ref: adminClient, kind: lifecycle.Internal},
		{
			name: "no name", api: returning(good), ref: kube.SecretRef{Namespace: "default"},
			kind: lifecycle.Invalid,
		},
		{
			name: "no namespace", api: returning(good), ref: kube.SecretRef{Name: "admin-client-auth"},
			kind: lifecycle.Invalid,
		},
		{name: "no API", ref: adminClient, kind: lifecycle.Invalid},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			refs := map[string]kube.SecretRef{"admin-client": tt.ref}
			creds := kube.NewSecretCredentials(tt.api, refs)
			delete(refs, "admin-client") // NewSecretCredentials has copied the map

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

	t.Run("reads only the requested Secret", func(t *testing.T) {
		var queries []kube.ObjectQuery
		creds := kube.NewSecretCredentials(objectsFunc(func(q kube.ObjectQuery) ([]kube.Object, error) {
			queries = append(queries, q)
			return returning(good)(q)
		}), map[string]kube.SecretRef{"admin-client": adminClient})

		_, err := creds.Credential(t.Context(), "bmc/x3000c0s7b0")
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.Empty(t, queries)

		_, err = creds.Credential(t.Context(), "admin-client")
		require.NoError(t, err)
		require.Empty(t, cmp.Diff([]kube.ObjectQuery{
			{Version: "v1", Resource: "secrets", Namespace: "default", Name: "admin-client-auth"},
		}, queries))
	})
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
