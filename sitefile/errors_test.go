package sitefile

import (
	"encoding/json"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/internal/sitetemplate"
)

// sixLines is a valid site file. The mistakes are appended to it, so they start at line 7.
const sixLines = `# A comment counts as a line.
cluster: lab
journal: journal
inventory: kubernetes
kubeconfig: kubeconfig
ssh: {key: id, knownHosts: known_hosts}
`

var mistakes = []struct {
	text        string
	line        int
	key, advice string
}{
	{"timeouts: {boot: 30}", 7, "timeouts.boot", "30m"},
	{"timeouts:\n  boot: 1h\n  drain: -1s", 9, "timeouts.drain", "30m"},
	{"keep: 90d", 7, "keep", "2160h"},
	{"keep: 1d12h", 7, "keep", "36h"},
	{"limits:\n  maxUnavailable: two", 8, "limits.maxUnavailable", "2"},
	{"limits:\n  wait: 1h\n  maxPerZone: -1", 9, "limits.maxPerZone", "2"},
	{"etcd: https://m1:2379", 7, "etcd", `["https://`},
	{"scsd: maybe", 7, "scsd", "true"},
	{"kubeContext: 007", 7, "kubeContext", "quotes"},
	{"maintenance:\n  private:\n    - 10.0.0.0/8\n    - ten", 10, "maintenance.private[1]", "10.0.0.0/8"},
	{"nodes:\n  n1: {addr: a}\n  n2:\n    address: b", 10, "nodes.n2.address", `"addr"?`},
	{"nodes:\n  n1: worker", 8, "nodes.n1", "{role: worker}"},
	{"nodes:\n  n1: {}\n  n1.example:\n    role: boss", 10, "nodes.n1.example.role", "master or worker"},
	{"nodes:\n  n1: {}\n  N2: {}", 9, "nodes.N2", "lowercase"},
	{"nodes:\n  n1: {}\n  n1: {}", 9, "nodes.n1", "line 8"},
	{"nodes:\n  n1: {colour: red}", 8, "nodes.n1.colour", "role, addr, bmc"},
	{"nodes:\n  n1: &a {}\n  n2: *a\n  n3: {<<: *a, role: boss}", 10, "nodes.n3.role", "master"},
	{"timeout: {boot: 1h}", 7, "timeout", `"timeouts"?`},
	{"KubeContext: a", 7, "KubeContext", `"kubeContext"?`},
	{"sudo: true", 7, "sudo", `"ssh.sudo"?`},
	{"credentials: c\ns3:\n  region: a", 8, "s3.bucket", "bucket: "},
	{"checks:\n  - {name: a, run: b}\n  - {name: b, run: b, role: [worker]}", 9, "checks[1].role", `"roles"?`},
	{"checks:\n  - {name: a, run: b}\n  - {name: a, run: b}", 9, "checks[1]", "rename"},
	{"checks:\n  - {name: a}", 8, "checks[0].run", "run: "},
	{"actions:\n  - {name: a, phase: drained, run: b}", 8, "actions[0].applies", "on-request"},
	{"actions:\n  - {name: a, phase: later, applies: always, run: b}", 8, "actions[0]", "drained"},
	{"disposable:\n  - /opt\n  - srv", 9, "disposable[1]", "/opt/agent"},
	{"archive:\n  paths:\n    worker: [/a, '/b/*']", 9, "archive.paths.worker[1]", "directory"},
	{"archive:\n  services: {redis: var/lib/redis}", 8, "archive.services", "absolute"},
	{"ca: none.pem", 7, "ca", "PEM"},
	{"poll: 1s\n\tkeep: 1h", 8, "", "indentation"},
	{"nodes:\n  n1: {}\n  n2: {}\n n3: {}\npoll: 1s", 10, "", "indentation"},
	{"etcd: [\n  a,\n  b]\nnodes:\n  n1: {}\n    n2: {}", 12, "", "indentation"},
	{"etcd: [a\npoll: 1s\nkeep: 1h", 7, "", "brackets"},
	{"nodes:\n  010: {}", 8, "nodes.010", "quotes"},
	{"nodes:\n  no: {}", 8, "nodes.no", "quotes"},
	{"limits: {maxUnavailable: 010}", 7, "limits.maxUnavailable", "leading 0"},
	{"backups: $HOME/backups", 7, "$HOME/backups", "~/"},
	{"backups: /home/${USER}/backups", 7, "/home/", "not expanded"},
	{"backups: ~ops/backups", 7, "~ops/backups", "full path"},
	{`conditions: [{name: a, run: "# a\rb"}]`, 7, "conditions[0]", "carriage return"},
	{`notify: {run: "# a\rb"}`, 7, "notify.run", "carriage return"},
	{`compute: {reboot: "# a\rb"}`, 7, "compute.reboot", "carriage return"},
	{`compute: {reboot: a, image: "# a\rb"}`, 7, "compute.image", "carriage return"},
	{`compute: {reboot: a, health: "# a\rb"}`, 7, "compute.health", "carriage return"},
	{"poll: {{ poll }}", 7, "poll", "quote"},
}

var goJargon = regexp.MustCompile(`\bwant\b|Duration|\[\]\w|\ban? int\b|map\[|interface|unmarshal|json:|Applies`)

func TestErrorHasLineKeyAndAdvice(t *testing.T) {
	for _, m := range mistakes {
		t.Run(m.text, func(t *testing.T) {
			_, err := parseSite([]byte(sixLines+m.text), t.TempDir())

			require.Error(t, err)
			t.Log(err)
			require.Regexp(t, "^line "+strconv.Itoa(m.line)+": "+regexp.QuoteMeta(m.key), err.Error())
			require.ErrorContains(t, err, m.advice)
			require.NotRegexp(t, goJargon, err.Error())
		})
	}
}

func TestErrorNeverShowsASecret(t *testing.T) {
	const key = `"-----BEGIN OPENSSH PRIVATE KEY-----\nhunter2"`
	with := func(line string) string { return sixLines + line }
	texts := []string{
		"hunter2",
		with("password: hunter2"),
		with("poll: hunter2"),
		with("poll: *hunter2"),
		with("poll: !!int hunter2"),
		with("poll: {{ hunter2 }}"),
		with("~: hunter2"),
		with("secrets: {token: hunter2}"),
		with("secrets: {token:hunter2}"),
		with("vault: {token:hunter2, token:hunter2}"),
		with("vault: {url: 'u:hunter2@v'}"),
		with("gateway: gw?token=hunter2"),
		with("maintenance: {private: [hunter2]}"),
		with("journalEtcd: {endpoints: ['u:hunter2@e']}"),
		with("encrypt: {recipients: [AGE-SECRET-KEY-hunter2]}"),
		with("ca: " + key),
		strings.Replace(sixLines, "key: id", "key: "+key, 1),
		strings.Replace(sixLines, "key: id", "credential: "+key, 1),
		strings.Replace(sixLines, "journal: journal", "journalEtcd: {endpoints: ['u:hunter2@e']}", 1),
	}
	dir := t.TempDir() // a subtest's directory would have the secret in its name
	for _, text := range texts {
		t.Run(strings.TrimPrefix(text, sixLines), func(t *testing.T) {
			_, err := parseSite([]byte(text), dir)

			require.Error(t, err, text)
			require.NotContains(t, err.Error(), "hunter2")
			require.NotRegexp(t, goJargon, err.Error())
		})
	}
}

func TestExampleOfEveryKeyHasTheRightType(t *testing.T) {
	var visit func(key string, typ reflect.Type)
	visit = func(key string, typ reflect.Type) {
		example := exampleValue(key, typ)
		value, err := yaml.YAMLToJSON([]byte(example))
		require.NoError(t, err, key)
		require.NoError(t, json.Unmarshal(value, reflect.New(typ).Interface()), "%s: %s", key, example)

		switch shapeOf(typ) {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(key, typ.Elem())
		case reflect.Struct:
			names, types := keysOf(typ)
			for _, name := range names {
				require.Regexp(t, "^[a-z]", name, "a field of %s has no JSON name", typ)
				visit(name, types[name])
			}
		default:
		}
	}
	visit("", reflect.TypeFor[File]())
}

// No text makes the loader panic, and no error refers to a line that does not exist.
func FuzzSiteFile(f *testing.F) {
	for _, m := range mistakes {
		f.Add(sixLines + m.text)
	}
	for _, kind := range []string{"csm", "kubernetes", "netboot", "slurm"} {
		text, err := sitetemplate.Render(kind, "lab")
		require.NoError(f, err)
		f.Add(string(text))
	}
	f.Add("")
	f.Add("a: &a [*a]")

	f.Fuzz(func(t *testing.T, text string) {
		var file File
		lines, err := file.decodeYAML([]byte(text))
		if err != nil {
			return
		}

		for _, problem := range file.validate() {
			require.LessOrEqual(t, lines.find(problem), len(text))
		}

		// The check of keys accepts nothing that a strict decoder rejects.
		value, err := yaml.YAMLToJSON([]byte(text))
		require.NoError(t, err)
		strict := json.NewDecoder(strings.NewReader(string(value)))
		strict.DisallowUnknownFields()
		require.NoError(t, strict.Decode(new(File)))
	})
}

func TestControlPlaneIsTheRoleMaster(t *testing.T) {
	const keys = `nodes: {n1: {role: ROLE}}
checks: [{name: a, run: b, roles: [ROLE]}]
actions: [{name: c, run: d, phase: drained, applies: always, roles: [worker, ROLE]}]
backups: backups
archive: {paths: {ROLE: [/etc/site]}}
`
	dir := t.TempDir()
	want, err := parseSite([]byte(sixLines+strings.ReplaceAll(keys, "ROLE", "master")), dir)
	require.NoError(t, err)

	got, err := parseSite([]byte(sixLines+strings.ReplaceAll(keys, "ROLE", "control-plane")), dir)

	require.NoError(t, err)
	require.Equal(t, want.File, got.File)
}
