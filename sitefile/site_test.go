package sitefile_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

const validFile = `cluster: lab
gateway: https://api-gw.example
credentials: credentials.json
kubeconfig: kubeconfig
ssh: {user: root, key: id, knownHosts: known_hosts}
backups: backups
journal: journal
poll: 5s
`

// An error names every field that is missing or malformed.
func TestFieldErrors(t *testing.T) {
	const cray = "gateway: https://api-gw.example\ncredentials: credentials.json\n"
	// Each case replaces a part of the valid file. If want is empty, the result is valid, too.
	tests := map[string]struct{ replace, by, want string }{
		"good": {"", "", ""},
		"two missing": {
			"cluster: lab\ngateway: https://api-gw.example\ncredentials: credentials.json\n", "gateway: http://a\n",
			"cluster is missing: name the cluster, as in cluster: lab; credentials is missing",
		},
		"no Cray services":  {cray, "inventory: kubernetes\n", ""},
		"gateway forgotten": {cray, "", "gateway is missing"},
		"BMC, no secrets":   {cray, "nodes: {a: {bmc: b}}\n", "credentials is missing"},
		"slurm, no gateway": {cray, "slurm: a\n", "compute.reboot is missing"},
		"unknown inventory": {cray, "inventory: dns\n", "inventory must be"},
		"journal in etcd":   {"journal: journal", "journalEtcd: {endpoints: ['https://e:2379'], lease: 5s}", ""},
		"two journals":      {"poll: 5s", "journalEtcd: {endpoints: ['https://e:2379']}", "journal or journalEtcd"},
		"etcd, no URL":      {"journal: journal", "journalEtcd: {endpoints: [e]}", "journalEtcd: the endpoints"},
		"no nodes":          {cray, "inventory: file\n", "nodes is missing"},
		"no role":           {cray, "inventory: file\nnodes: {a.b: {}}\n", "nodes.a.b.role must be"},
		"role and gateway":  {"poll: 5s", "nodes: {a: {role: worker}}", "remove role"},
		"no script": {
			"poll: 5s", "actions: [{name: a, phase: drained, applies: always, check: b}]", "the script is empty",
		},
		"program and script": {
			"poll: 5s", "actions: [{name: a, phase: drained, applies: always, run: b, program: [c]}]", "leave run",
		},
		"off is no boolean": {
			"poll: 5s", "actions: [{name: a, phase: off, applies: always, host: controller, run: b}]", "",
		},
		"name twice":         {"poll: 5s", "checks: [{name: a, run: b}, {name: a, run: c}]", "has this name"},
		"missing inside":     {"key: id, ", "", "ssh.key is missing"},
		"another type":       {"key: id", "key: [id]", "ssh.key must be a string"},
		"unknown":            {"cluster:", "clutser:", `did you mean "cluster"?`},
		"unknown inside":     {"key:", "keyy:", "ssh.keyy is not a known key"},
		"host CA":            {"key: id", "key: id, hostKeys: ca", ""},
		"unknown key source": {"key: id", "key: id, hostKeys: any", "ssh.hostKeys"},
		"twice":              {"poll: 5s", "cluster: b", "cluster is already set"},
		"no duration":        {"5s", "often", "poll must be a duration"},
		"no URL":             {"https://api-gw.example", "api-gw.example", "gateway must be a URL"},
		"directory and S3":   {"poll: 5s", "s3: {bucket: b}", "either backups"},
		"bucket is missing":  {"backups: backups", "s3: {region: a}", "s3.bucket is missing"},
		"keeps nothing":      {"poll: 5s", "keep: -1h", "keep is negative"},
		"secret, no name":    {"poll: 5s", "secrets: {token: {namespace: a}}", "secrets.token needs"},
		"secret, two users": {
			"poll: 5s", "secrets: {a: {namespace: a, name: b, username: c, usernameKey: d}}", "not both",
		},
		"no token": {"credentials: credentials.json", "scsd: true", `gateway needs the credential "token"`},
		"no BMC passwords": {
			"credentials: credentials.json", "secrets: {token: {namespace: a, name: b}}", "BMCs need",
		},
		"vault, no URL":     {"poll: 5s", "vault: {url: vault, role: a}", "vault.url"},
		"vault, two logins": {"poll: 5s", "vault: {url: 'http://v', role: a, token: b}", "either role"},
		"vault, no token": {
			"credentials: credentials.json", "vault: {url: 'http://v'}", `needs the credential "vault"`,
		},
		"etcd, no keys": {
			"credentials: credentials.json", "etcd: ['https://m']", `needs the credential "etcd-ca"`,
		},
		"endless timeout": {"poll: 5s", "timeouts: {capacity: 2000000h}", "at most 8760h"},
		"vault, token in file": {
			"poll: 5s", "vault: {url: 'http://v', token: hvs.exampleexampleexampleexample}", "vault.token",
		},
		"negative limit":      {"poll: 5s", "limits: {maxPerZone: -1}", "limits.maxPerZone is negative"},
		"negative timeout":    {"poll: 5s", "timeouts: {drain: -1s}", "timeouts.drain is negative"},
		"check, no script":    {"poll: 5s", "checks: [{name: a}]", "checks[0].run is missing"},
		"action, no phase":    {"poll: 5s", "actions: [{name: a, applies: always, run: b}]", "unknown phase"},
		"no CA file":          {"poll: 5s", "ca: none.pem", "ca: cannot read"},
		"CA is no PEM":        {"poll: 5s", "ca: site.yaml", "has no certificate"},
		"pod and kubeconfig":  {"poll: 5s", "inCluster: true", "remove kubeconfig"},
		"pod":                 {"kubeconfig: kubeconfig", "inCluster: true", ""},
		"key in a Secret":     {"key: id", "credential: ssh", ""},
		"pins for IPMI":       {"poll: 5s", "bmcs: {pins: {a: [b]}}", "add redfish"},
		"STS, no role":        {"backups: backups", "s3: {bucket: b, sts: 'https://s'}", "s3.sts"},
		"relative disposable": {"poll: 5s", "disposable: [opt]", `"opt"`},
		"paths of no role":    {"poll: 5s", "archive: {paths: {workers: [/etc]}}", "paths.workers is not a role"},
		"vault, unused JWT":   {"poll: 5s", "vault: {url: 'http://v', token: a, jwt: b}", "vault.jwt"},
		"scsd, no gateway":    {cray, "inventory: kubernetes\nscsd: true\n", "scsd needs"},
		"glob in paths":       {"poll: 5s", "archive: {paths: {worker: ['/etc/*.key']}}", "archive.paths"},
		"glob in require":     {"poll: 5s", "archive: {require: ['/etc/*.key']}", "archive.require"},
		"retains nothing":     {"poll: 5s", "retain: {last: 0}", "retain needs"},
		"retain, negative":    {"poll: 5s", "retain: {last: 2, within: -1h}", "retain needs"},
		"no recipients":       {"poll: 5s", "encrypt: {}", "encrypt.recipients"},
		"bad recipient":       {"poll: 5s", "encrypt: {recipients: [age1]}", "is not a public key"},
		"no HSM roles":        {"poll: 5s", "hsmNodes: {}", "at least one role"},
		"bad HSM role":        {"poll: 5s", "hsmNodes: {Compute/: {}}", "hsmNodes.Compute/ is not"},
		"unknown protocol":    {"poll: 5s", "bmcs: {protocols: [telnet]}", "bmcs.protocols"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			text := strings.Replace(validFile, tt.replace, tt.by, 1)

			s, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), text)

			if tt.want == "" {
				require.NoError(t, err)
				require.Equal(t, s.File.SSH.HostKeys, s.NCN.HostKeys)
				return
			}
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, tt.want)
		})
	}
}

func TestPathsMayBeginAtTheHomeDirectory(t *testing.T) {
	home, dir := t.TempDir(), t.TempDir()
	t.Setenv("HOME", home)
	file := filepath.Join(dir, "site.yaml")
	text := strings.NewReplacer("key: id", "key: ~/.ssh/id", "backups: backups", "backups: ~backups").Replace(validFile)

	s, err := loadText(t, file, text)

	require.NoError(t, err)
	require.Equal(t, filepath.Join(home, ".ssh/id"), s.File.SSH.Key)
	require.Equal(t, filepath.Join(dir, "~backups"), s.File.Backups)

	t.Setenv("HOME", "")
	_, err = sitefile.Load(file)
	require.ErrorIs(t, err, lifecycle.Invalid)
}
