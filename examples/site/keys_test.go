package site_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const worker = "ncn-w001"

type logins map[string]map[string]string

func startLab(t *testing.T) *lab.Lab {
	l, err := lab.Start(t.Context(), lab.Config{Dir: t.TempDir(), Workers: 2, Speed: 1000})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l
}

// loadWith loads the lab's site file with further keys. $GATEWAY stands for the gateway's URL.
func loadWith(t *testing.T, l *lab.Lab, keys string) *site.Site {
	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	var file, more map[string]any
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.NoError(t, yaml.Unmarshal([]byte(strings.ReplaceAll(keys, "$GATEWAY", file["gateway"].(string))), &more))
	maps.Copy(file, more)
	text, err = yaml.Marshal(file)
	require.NoError(t, err)
	path := filepath.Join(filepath.Dir(l.SiteFile()), "changed.yaml")
	require.NoError(t, os.WriteFile(path, text, 0o600))
	s, err := site.Load(path)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func editCredentials(t *testing.T, l *lab.Lab, edit func(logins)) {
	path := filepath.Join(filepath.Dir(l.SiteFile()), "credentials.json")
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	var all logins
	require.NoError(t, json.Unmarshal(text, &all))
	edit(all)
	text, err = json.Marshal(all)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, text, 0o600))
}

// askBMC needs the gateway's token, for the inventory, and the password of the BMC.
func askBMC(t *testing.T, s *site.Site) error {
	nodes, err := s.NCN.Inventory.Nodes(t.Context())
	if err != nil {
		return err
	}
	n := nodes[0]
	_, err = s.NCN.Power.State(t.Context(), power.BMC{Host: n.BMC, Name: strings.TrimSuffix(n.XName, "n0")})
	return err
}

func TestBMCPasswordsComeFromVaultOrSCSD(t *testing.T) {
	l := startLab(t)
	editCredentials(t, l, func(all logins) {
		maps.DeleteFunc(all, func(name string, _ map[string]string) bool { return name != "token" })
	})
	for keys, want := range map[string]lifecycle.Kind{
		"":           lifecycle.NotFound,
		"scsd: true": "",
		"vault: {url: $GATEWAY, role: lab, jwt: service-account-token}": "",
		// The token of a service account is none of Vault, and a refusal does not lead on to SCSD.
		"vault: {url: $GATEWAY, token: service-account-token}\nscsd: true": lifecycle.Denied,
	} {
		err := askBMC(t, loadWith(t, l, keys))
		require.Equal(t, want, lifecycle.KindOf(err), "%s: %v", keys, err)
	}
}

func TestGatewayTokenComesFromAKubernetesSecret(t *testing.T) {
	l := startLab(t)
	const keys = `credentials: ""
scsd: true
secrets: {token: {namespace: default, name: admin-client-auth, usernameKey: client-id, passwordKey: client-secret}}`
	require.ErrorIs(t, askBMC(t, loadWith(t, l, keys)), lifecycle.NotFound)
	editCredentials(t, l, func(all logins) {
		text, err := json.Marshal(map[string]any{
			"apiVersion": "v1", "kind": "Secret", "metadata": map[string]string{"namespace": "default", "name": "admin-client-auth"},
			"data": map[string][]byte{"client-id": []byte(all["token"]["username"]), "client-secret": []byte(all["token"]["password"])},
		})
		require.NoError(t, err)
		require.NoError(t, l.Cluster().Kubernetes().SetObject(kube.Object{JSON: text}))
	})
	require.NoError(t, askBMC(t, loadWith(t, l, keys)))
}

func prefixesOf(t *testing.T, s *site.Site) (prefixes []string) {
	all, err := backup.List(t.Context(), s.NCN.Backups, worker)
	require.NoError(t, err)
	for _, b := range all {
		prefixes = append(prefixes, b.Prefix)
	}
	return prefixes
}

func TestEncryptedBackupsAreRetained(t *testing.T) {
	l := startLab(t)
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	s := loadWith(t, l, fmt.Sprintf("retain: {last: 1}\nencrypt: {recipients: [%s]}", key.Recipient()))
	plain := loadWith(t, l, "")
	plain.NCN.Now = func() time.Time { return time.Now().Add(-time.Hour) } // prefixes have whole seconds
	require.NoError(t, ncn.Backup(t.Context(), plain.NCN.Host(worker)))
	require.NoError(t, ncn.Backup(t.Context(), plain.NCN.Host(worker)))
	old := prefixesOf(t, s)
	require.Len(t, old, 2)

	s.NCN.Now = plain.NCN.Now
	require.Error(t, ncn.Backup(t.Context(), s.NCN.Host(worker)), "without the private key, nothing can be verified")
	require.Subset(t, prefixesOf(t, s), old)

	editCredentials(t, l, func(all logins) { all["age"] = map[string]string{"password": key.String()} })
	s.NCN.Now = nil
	require.NoError(t, ncn.Backup(t.Context(), s.NCN.Host(worker)))
	left := prefixesOf(t, s)
	require.Len(t, left, 1)
	require.NotContains(t, old, left[0])
	_, err = backup.Verify(t.Context(), s.NCN.Backups, left[0])
	require.NoError(t, err)
	_, err = backup.Verify(t.Context(), dirstore.New(dirstore.Config{Dir: s.File.Backups}), left[0])
	require.ErrorIs(t, err, lifecycle.Precondition, "the archive is encrypted")
}

func TestBootNodesComeFromHSM(t *testing.T) {
	l := startLab(t)
	_, err := loadWith(t, l, "").HSMNodes(nil)
	require.ErrorIs(t, err, lifecycle.Invalid)

	nodes, err := loadWith(t, l, "hsmNodes: {Compute: {_ignition: compute.butane}}").HSMNodes(nil)
	require.NoError(t, err)
	require.NoError(t, nodes.Load(t.Context()))
	n, err := nodes.Find(t.Context(), bootsrv.ByAddr, "10.100.0.1")
	require.NoError(t, err)
	require.Equal(t, l.Cluster().Compute().Nodes()[0], n.Name)
	require.Equal(t, "compute.butane", n.Attributes[bootsrv.AttrIgnition])

	nodes, err = loadWith(t, l, "hsmNodes: {Compute/UAN: {}, Application: {}}").HSMNodes(nil)
	require.NoError(t, err)
	require.ErrorIs(t, nodes.Load(t.Context()), lifecycle.Precondition, "no node has these roles")
}
