package sitefile_test

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/sitefile"
)

// readPowerState needs the gateway's token, for the inventory, and the password of the BMC.
func readPowerState(t *testing.T, s *sitefile.Site) error {
	nodes, err := s.NCN.Inventory.Nodes(t.Context())
	if err != nil {
		return err
	}
	n := nodes[0]
	_, err = s.NCN.Power.State(t.Context(), power.BMC{Host: n.BMC, Name: strings.TrimSuffix(n.XName, "n0")})
	return err
}

func TestBMCPasswordsComeFromVaultOrSCSD(t *testing.T) {
	l := startLab(t, lab.Config{})
	editCredentials(t, l, func(all logins) {
		maps.DeleteFunc(all, func(name string, _ map[string]string) bool { return name != "token" })
	})

	tests := map[string]lifecycle.Kind{
		"":           lifecycle.NotFound,
		"scsd: true": "",
		"vault: {url: $GATEWAY, role: lab, jwt: service-account-token}": "",
		// Vault rejects a service account token as its own, and a rejection does not fall back to
		// SCSD.
		"vault: {url: $GATEWAY, token: service-account-token}\nscsd: true": lifecycle.Denied,
	}
	for keys, want := range tests {
		t.Run(cmp.Or(keys, "neither"), func(t *testing.T) {
			err := readPowerState(t, loadWith(t, l, keys))

			require.Equal(t, want, lifecycle.KindOf(err), "%s: %v", keys, err)
		})
	}
}

func TestGatewayTokenComesFromAKubernetesSecret(t *testing.T) {
	l := startLab(t, lab.Config{})
	const keys = `credentials: ""
scsd: true
secrets: {token: {namespace: default, name: admin-client-auth, usernameKey: client-id, passwordKey: client-secret}}`
	require.ErrorIs(t, readPowerState(t, loadWith(t, l, keys)), lifecycle.NotFound)

	editCredentials(t, l, func(all logins) {
		data := map[string]string{"client-id": all["token"]["username"], "client-secret": all["token"]["password"]}
		require.NoError(t, l.SetSecret("default", "admin-client-auth", data))
	})
	require.NoError(t, readPowerState(t, loadWith(t, l, keys)))
}

func TestVaultTokenComesFromACredential(t *testing.T) {
	l := startLab(t, lab.Config{})
	s := loadWith(t, l, "vault: {url: $GATEWAY}")
	editCredentials(t, l, func(all logins) {
		maps.DeleteFunc(all, func(name string, _ map[string]string) bool { return name != "token" })
		all["vault"] = map[string]string{"password": "expired"}
	})
	require.ErrorIs(t, readPowerState(t, s), lifecycle.Denied)

	jwt := lifecycle.NewTokenFile(filepath.Join(filepath.Dir(l.SiteFile()), "service-account-token"))
	login := csm.NewVaultLogin(csm.VaultLoginConfig{URL: s.File.Gateway, Role: "lab", JWT: jwt})
	const refresh = false
	token, err := login.Token(t.Context(), refresh)
	require.NoError(t, err)
	editCredentials(t, l, func(all logins) { all["vault"]["password"] = token.Reveal() })
	require.NoError(t, readPowerState(t, s))
}

// Each client of a service behind the gateway needs the CA.
func TestPrivateCAReachesEveryClient(t *testing.T) {
	ctx := t.Context()
	l := startLab(t, lab.Config{Secured: true, Masters: 1})
	const keys = `slurm: ncn-w002
hsmNodes: {Compute: {}}
scsd: false
vault: {url: $GATEWAY, role: lab, jwt: service-account-token}`
	s := loadWith(t, l, keys)

	require.NoError(t, readPowerState(t, s))
	_, err := s.CSM.BSS.Get(ctx, bss.Global)
	require.NoError(t, err)
	members, err := s.Compute.Groups.Members(ctx, "compute-all")
	require.NoError(t, err)
	require.NoError(t, s.Compute.Boot.CheckCanBoot(ctx, "compute-v2", members))
	nodes, err := s.HSMNodes(nil)
	require.NoError(t, err)
	require.NoError(t, nodes.Load(ctx))

	require.ErrorAs(t, readPowerState(t, loadWith(t, l, keys+"\nca: ''")), new(x509.UnknownAuthorityError))
}

func TestBucketTakesKeysOrARole(t *testing.T) {
	l := startLab(t, lab.Config{Secured: true, Masters: 1})
	s := loadWith(t, l, "")
	require.NoError(t, backup.CheckStoreRoundTrip(t.Context(), s.NCN.Backups))
	keys, err := s.NCN.Credentials.Credential(t.Context(), "s3")
	require.NoError(t, err)

	data := map[string]string{"access_key": keys.Username, "secret_key": "wrong"}
	require.NoError(t, l.SetSecret("default", "config-data-s3-credentials", data))
	bucket := "s3: {endpoint: '" + s.File.S3.Endpoint +
		"', plainHTTP: true, pathStyle: true, bucket: config-data, roleARN: '%s'}"
	tests := map[string]struct {
		role    string
		wantErr error
	}{
		"wrong keys and no role": {wantErr: lifecycle.Unauthenticated},
		"the lab's role":         {role: "arn:aws:iam:::role/lab"},
		"another role":           {role: "arn:aws:iam:::role/lab2", wantErr: lifecycle.Denied},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := loadWith(t, l, fmt.Sprintf(bucket, tt.role)).NCN.Backups

			require.ErrorIs(t, backup.CheckStoreRoundTrip(t.Context(), store), tt.wantErr)
		})
	}
}

func TestSSHKeyComesFromAnAgent(t *testing.T) {
	l := startLab(t, lab.Config{})
	text, err := os.ReadFile(filepath.Join(filepath.Dir(l.SiteFile()), "id_ed25519"))
	require.NoError(t, err)
	key, err := ssh.ParseRawPrivateKey(text)
	require.NoError(t, err)
	keyring := agent.NewKeyring()
	require.NoError(t, keyring.Add(agent.AddedKey{PrivateKey: key}))

	t.Chdir(t.TempDir()) // the path of a socket must be short
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", "agent")
	require.NoError(t, err)
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() { _ = agent.ServeAgent(keyring, conn) }()
		}
	}()
	t.Setenv("SSH_AUTH_SOCK", "agent")
	s := loadWith(t, l, "ssh: {agent: true, knownHosts: known_hosts}")

	require.NoError(t, ncn.Backup(t.Context(), s.NCN.Host(worker)))
}

func TestRebuildKeepsThePathsOfTheSite(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Storage: 1})
	node := l.Cluster().Machine(worker)
	require.NoError(t, node.PutFile("/opt/site/motd", fakes.File{Mode: 0o644, Data: []byte("welcome")}))
	require.NoError(t, node.PutFile("/opt/other", fakes.File{Mode: 0o644}))

	s := loadWith(t, l, "archive: {paths: {worker: [/opt/typo]}, require: [/opt/typo]}")
	require.ErrorIs(t, ncn.Backup(t.Context(), s.NCN.Host(worker)), lifecycle.Incomplete)
	require.Nil(t, s.NCN.DisposablePaths)
	require.Equal(t, []string{}, loadWith(t, l, "disposable: []").NCN.DisposablePaths, "turns the scan on for CSM")
	s = loadWith(t, l, "archive: {paths: {worker: [/]}}")
	require.ErrorIs(t, ncn.Backup(t.Context(), s.NCN.Host(worker)), lifecycle.Invalid)

	s = loadWith(t, l, "archive: {paths: {worker: [/opt/site], master: [/opt/other]}}")
	require.NoError(t, ncn.Rebuild(t.Context(), s.NCN.Host(worker), ncn.Worker))
	text, err := node.ReadFile("/opt/site/motd")
	require.NoError(t, err)
	require.Equal(t, "welcome", string(text))
	_, err = node.ReadFile("/opt/other")
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func listBackupPrefixes(t *testing.T, s *sitefile.Site) (prefixes []string) {
	all, err := backup.List(t.Context(), s.NCN.Backups, worker)
	require.NoError(t, err)
	for _, b := range all {
		prefixes = append(prefixes, b.Prefix)
	}
	return prefixes
}

func TestEncryptedBackupsAreRetained(t *testing.T) {
	l := startLab(t, lab.Config{})
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	s := loadWith(t, l, fmt.Sprintf("retain: {last: 1}\nencrypt: {recipients: [%s]}", key.Recipient()))
	plain := loadWith(t, l, "")
	plain.NCN.Now = func() time.Time { return time.Now().Add(-time.Hour) } // prefixes have whole seconds
	require.NoError(t, ncn.Backup(t.Context(), plain.NCN.Host(worker)))
	require.NoError(t, ncn.Backup(t.Context(), plain.NCN.Host(worker)))
	old := listBackupPrefixes(t, s)
	require.Len(t, old, 2)

	s.NCN.Now = plain.NCN.Now
	require.Error(t, ncn.Backup(t.Context(), s.NCN.Host(worker)), "without the private key, nothing can be verified")
	require.Subset(t, listBackupPrefixes(t, s), old)

	editCredentials(t, l, func(all logins) { all["age"] = map[string]string{"password": key.String()} })
	s.NCN.Now = nil
	require.NoError(t, ncn.Backup(t.Context(), s.NCN.Host(worker)))
	left := listBackupPrefixes(t, s)
	require.Len(t, left, 1)
	require.NotContains(t, old, left[0])
	_, err = backup.Verify(t.Context(), s.NCN.Backups, left[0])
	require.NoError(t, err)
	_, err = backup.Verify(t.Context(), dirstore.New(dirstore.Config{Dir: s.File.Backups}), left[0])
	require.ErrorIs(t, err, lifecycle.Precondition, "the archive is encrypted")
}

func TestBootNodesComeFromHSM(t *testing.T) {
	l := startLab(t, lab.Config{})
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

func TestActionsRunBeforeAndAfterANode(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1})
	s := loadWith(t, l, `actions:
  - {name: announce, phase: before-disruption, applies: always, host: ncn-m001, run: 'echo "$NODE" >/etc/announced'}
  - {name: other-role, phase: drained, applies: always, roles: [storage], run: exit 1}
  - {name: other-operation, phase: drained, applies: always, operations: [rebuild], run: exit 1}
  - {name: not-requested, phase: drained, applies: on-request, run: exit 1}
  - {name: stamp, phase: booted, applies: always, run: ': >/etc/stamped'}
checks:
  - {name: stamped, run: test -e /etc/stamped}`)

	require.NoError(t, ncn.Reboot(t.Context(), s.NCN.Host(worker)))

	text, err := l.Cluster().Machine("ncn-m001").ReadFile("/etc/announced")
	require.NoError(t, err)
	require.Equal(t, worker+"\n", string(text))
	_, err = l.Cluster().Machine(worker).ReadFile("/etc/stamped")
	require.NoError(t, err)
}

func TestUpgradeRunsActionsAndChecksInTheirOrder(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 3})
	note := func(name, place string) string {
		const entry = "  - {name: %s, %s: %[1]s, applies: always, host: ncn-m002, run: 'echo %[1]s >>/etc/seen'}\n"
		return fmt.Sprintf(entry, name, place)
	}
	s := loadWith(t, l, "actions:\n"+note("drained", "phase")+note("restored", "phase")+note("booted", "phase")+
		note("upgraded", "phase")+"checks:\n"+note("planning", "before")+note("shutdown", "before"))
	image, _ := l.Cluster().Release().NextImages()

	require.NoError(t, ncn.Upgrade(t.Context(), s.NCN, []string{worker}, ncn.Spec{Image: &image}))

	text, err := l.Cluster().Machine("ncn-m002").ReadFile("/etc/seen")
	require.NoError(t, err)
	require.Equal(t, []string{"planning", "shutdown", "drained", "restored", "booted", "upgraded"},
		slices.Compact(strings.Fields(string(text))))
}

func TestLimitsReachTheLibrary(t *testing.T) {
	s := loadWith(t, startLab(t, lab.Config{}), "limits: {maxUnavailable: 3, maxPerZone: 2, wait: 1ns}")

	require.Equal(t, ncn.Limits{MaxUnavailable: 3, MaxPerGroup: 2, DisruptionDeadline: 1}, s.NCN.Limits)
}

func TestTimeoutsReachTheLibrary(t *testing.T) {
	s := loadWith(t, startLab(t, lab.Config{}),
		"timeouts: {boot: 1ns, drain: 2ns, capacity: 3ns, services: 4ns, configuration: 5ns, validation: 6ns, "+
			"outage: 7ns, install: 8ns}")

	want := ncn.Timeouts{
		Boot: 1, Drain: 2, Capacity: 3, Services: 4, Configuration: 5, Validation: 6, Outage: 7, Install: 8,
	}
	require.Equal(t, want, s.NCN.Timeouts)
}

func TestRedfishTakesAnAuthorityAndASystem(t *testing.T) {
	l := startLab(t, lab.Config{Redfish: true})
	dialer := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}} //nolint:gosec // fetches the certificate
	conn, err := dialer.DialContext(t.Context(), "tcp", loadWith(t, l, "").File.Nodes[worker].BMC)
	require.NoError(t, err)
	certificate := &pem.Block{Type: "CERTIFICATE", Bytes: conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Raw}
	require.NoError(t, conn.Close())
	require.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(l.SiteFile()), "bmc.pem"),
		pem.EncodeToMemory(certificate), 0o600))

	tests := map[string]struct {
		keys    string
		wantErr error
	}{
		"no CA":         {keys: "bmcs: {protocols: [redfish]}", wantErr: lifecycle.Denied},
		"the BMCs' CA":  {keys: "bmcs: {protocols: [redfish], ca: bmc.pem}"},
		"the site's CA": {keys: "bmcs: {protocols: [redfish]}\nca: bmc.pem"},
		"unknown system": {
			keys:    "bmcs: {protocols: [redfish], ca: bmc.pem, systems: {x3000c0s1b0: other}}",
			wantErr: lifecycle.Invalid,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			err := readPowerState(t, loadWith(t, l, tt.keys))

			require.ErrorIs(t, err, tt.wantErr)
		})
	}
}

// A wrong value shows that a key reaches its adapter.
func TestKeysReachTheirAdapters(t *testing.T) {
	l := startLab(t, lab.Config{})
	const login = "ssh: {key: id_ed25519, knownHosts: known_hosts, %s}"
	use := func(s *sitefile.Site) error {
		_, kubeErr := s.NCN.Kube.Nodes(t.Context())
		return errors.Join(kubeErr, readPowerState(t, s), ncn.Backup(t.Context(), s.NCN.Host(worker)))
	}
	require.NoError(t, use(loadWith(t, l, fmt.Sprintf(login, ""))))

	wrongKeys := []string{
		fmt.Sprintf(login, "certificate: none.pub"),
		fmt.Sprintf(login, "proxyJump: '127.0.0.1:1'"),
		"kubeContext: other",
		"bmcs: {cipherSuites: [0]}",
		"bmcs: {privilege: king}",
	}
	for _, keys := range wrongKeys {
		t.Run(keys, func(t *testing.T) {
			require.Error(t, use(loadWith(t, l, keys)), keys)
		})
	}
}

func TestSiteFileNamesWorkflows(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1})
	session := maintenance.Session{Hosts: []string{worker}, State: "MAINTENANCE", Workflow: "restart"}
	require.NoError(t, session.Merge([]byte(`{"maintenance_at": "2020-01-01 00:00:00"}`)))
	require.ErrorIs(t, loadWith(t, l, "").Jobs().Run(t.Context(), session), lifecycle.Invalid)

	boot := l.Cluster().Machine(worker).BootID()
	s := loadWith(t, l, "maintenance: {workflows: {restart: {op: reboot}}}")
	require.NoError(t, s.Jobs().Run(t.Context(), session))
	require.NotEqual(t, boot, l.Cluster().Machine(worker).BootID())
}

func TestCheckDefersItsNodeUnlessClusterWide(t *testing.T) {
	l := startLab(t, lab.Config{})
	tests := map[string]struct {
		isClusterWide bool
		want          string
	}{
		"node check":         {want: "needs-attention deferred\n"},
		"cluster-wide check": {isClusterWide: true, want: "needs-attention failed\n"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "notification")
			s := loadWith(t, l, fmt.Sprintf("notify: {run: 'echo $EVENT $STATE >%s'}\n"+
				"checks: [{name: idle, before: planning, run: 'exit 1', clusterWide: %t}]", file, tt.isClusterWide))
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{worker}}
			spec.Policy.MaxUnavailable.Count = 1

			require.ErrorAs(t, s.Jobs().Run(t.Context(), spec), new(*ncn.CheckError))

			notification, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, tt.want, string(notification))
		})
	}
}

func TestOwnObserverKeepsNotifications(t *testing.T) {
	file := filepath.Join(t.TempDir(), "notification")
	s := loadWith(t, startLab(t, lab.Config{}), fmt.Sprintf("notify: {run: 'touch %s'}", file))
	var last lifecycle.Event
	s.NCN.Observer = func(e lifecycle.Event) { last = e }

	require.NoError(t, ncn.Backup(t.Context(), s.NCN.Host(worker)))

	require.FileExists(t, file)
	require.Equal(t, lifecycle.EventJobEnd, last.Type)
}
