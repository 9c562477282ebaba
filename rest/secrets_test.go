package rest_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/sitefile"
)

// startLabWithSecrets starts a lab that stores credentials as the specification requires. Those for
// SSH, IPMI and etcd are in Kubernetes Secrets, and BSS and S3 use the gateway's token.
func startLabWithSecrets(t *testing.T) *lab.Lab {
	l := startLab(t, lab.Config{Secured: true})
	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	var file sitefile.File
	require.NoError(t, yaml.Unmarshal(text, &file))
	moveToSecret := func(credential, secret, username, password string) {
		require.NoError(t, l.SetSecret("default", secret,
			map[string]string{"username": username, "password": password}))
		file.Secrets[credential] = sitefile.Secret{Namespace: "default", Name: secret}
	}

	key, err := os.ReadFile(filepath.Join(filepath.Dir(l.SiteFile()), "id_ed25519"))
	require.NoError(t, err)
	moveToSecret("ssh", "root-ssh", "root", string(key))
	file.SSH.Key = ""
	file.SSH.Credential = "ssh"

	for _, m := range l.Cluster().Machines() {
		bmc := strings.TrimSuffix(m.XName(), "n0")
		login, err := l.Cluster().Credentials().Credential(t.Context(), "bmc/"+bmc)
		require.NoError(t, err)
		moveToSecret("bmc/"+bmc, m.Name()+"-bmc", login.Username, login.Password.Reveal())
	}

	file.SCSD = false
	file.S3.RoleARN = "arn:aws:iam:::role/lab"
	delete(file.Secrets, "s3")

	text, err = yaml.Marshal(file)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), text, 0o600))
	return l
}

// readWireEvents returns what the lab has seen up to now.
func (sf *serverFixture) readWireEvents() []labtest.Event {
	events, _ := labtest.ReadEvents(sf.lab.EventsFile()) // on an error, the check fails to find its request
	return events
}

// requireRequest fails unless a request whose path contains part returned 200.
func requireRequest(t require.TestingT, events []labtest.Event, source lab.Source, method, part string) {
	require.True(t, slices.ContainsFunc(events, func(e labtest.Event) bool {
		return e.Source == source && e.HTTP.Method == method && strings.Contains(e.HTTP.Path, part) &&
			e.HTTP.Status == 200
	}), "%s has not responded to %s …%s…", source, method, part)
}

// transferredArchive checks that a request has sent the worker's archive to S3, or has fetched it.
func transferredArchive(method string) func(require.TestingT, *serverFixture, nodeChange) {
	return func(t require.TestingT, _ *serverFixture, c nodeChange) {
		archives := slices.DeleteFunc(slices.Clone(c.wire), func(e labtest.Event) bool {
			return e.HTTP == nil || !strings.Contains(e.HTTP.Path, "/archive")
		})
		requireRequest(t, archives, lab.S3, method, "/config-data/ncn-backups/"+worker+"/")
	}
}

// usedSecrets checks that a master was rebuilt with the credentials of [startLabWithSecrets].
func usedSecrets(t require.TestingT, srv *serverFixture) {
	expectFullRebuild(master)(t, srv)
	events := srv.readWireEvents()
	for _, secret := range []string{"root-ssh", master + "-bmc", "kube-etcdbackup-etcd", "admin-client-auth"} {
		requireRequest(t, events, lab.Kubernetes, "GET", "/secrets/"+secret)
	}
	requireRequest(t, events, lab.HTTP, "PATCH", "/apis/bss/") // refused without a token
	requireRequest(t, events, lab.S3, "POST", "/")             // trades the token for keys
}
