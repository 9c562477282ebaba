package rebuild_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

// hostKeyFixture is a cluster with a runner that records stored keys, and can forge responses.
type hostKeyFixture struct {
	*fakes.Cluster
	t       *testing.T
	site    *ncn.Site
	host    ncn.Host
	machine *fakes.Machine
	stored  []string
	forge   func(*lifecycle.Result) error // changes the responses of unknown hosts
	signed  int                           // last generation of the machine with a host certificate
}

func runHostKeyTest(t *testing.T, name, node string, phoneHome bool, f func(*testing.T, *hostKeyFixture)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 4, Storage: 3, PhoneHome: phoneHome})
			s := &hostKeyFixture{Cluster: cluster, t: t, site: cluster.Site(), machine: cluster.Machine(node)}
			s.site.Exec, s.host = s, s.site.Host(node)
			f(t, s)
		})
	})
}

func (hkf *hostKeyFixture) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	certified := n.Name == hkf.host.Name && hkf.machine.Generation() <= hkf.signed
	if certified {
		c.HostKeys = []string{hkf.machine.PublicHostKey()}
	}
	r, err := hkf.Exec().Run(ctx, n, c)
	r.HostCertified = certified
	if c.AcceptUnknownHost {
		require.Empty(hkf.t, c.Args)
	}
	isJustLearned := len(c.HostKeys) > 0 && !certified && hkf.site.HostKeys != ncn.HostKeyAnnounced
	if c.AcceptUnknownHost || isJustLearned {
		require.Equal(hkf.t, "ncn.inspect", c.Name)
		if err == nil && hkf.forge != nil {
			err = hkf.forge(&r)
		}
	}
	return r, err
}

func (hkf *hostKeyFixture) SetHostKeys(ctx context.Context, n lifecycle.Node, keys []string) error {
	hkf.stored = append(hkf.stored, keys...)
	return hkf.Exec().SetHostKeys(ctx, n, keys)
}

func (*hostKeyFixture) JumpHostBootIDs(context.Context) []string { return nil }

// forgeInspectLine makes unknown hosts report a value. The last line with a tag counts.
func (hkf *hostKeyFixture) forgeInspectLine(line string) {
	hkf.forge = func(r *lifecycle.Result) error {
		r.Stdout = append(r.Stdout, line+"\n"...)
		return nil
	}
}

// mismatchKey makes the known key differ from the machine's.
func (hkf *hostKeyFixture) mismatchKey() {
	other := []string{hkf.Machine("ncn-m001").PublicHostKey()}
	require.NoError(hkf.t, hkf.Exec().SetHostKeys(hkf.t.Context(),
		lifecycle.Node{Name: hkf.host.Name}, other))
}

func (hkf *hostKeyFixture) beforeStep(step string, f func()) {
	hkf.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep && e.Step == step {
			f()
		}
	}
}

func (hkf *hostKeyFixture) hostKeyFingerprint() string {
	key, err := base64.StdEncoding.DecodeString(strings.Fields(hkf.machine.PublicHostKey())[1])
	require.NoError(hkf.t, err)
	sum := sha256.Sum256(key)
	return "SHA256:" + base64.RawStdEncoding.EncodeToString(sum[:])
}

func (hkf *hostKeyFixture) lastRun() string {
	runs, err := hkf.Journal().Find(hkf.t.Context(), journal.Query{Target: hkf.host.Name})
	require.NoError(hkf.t, err)
	return runs[0].Run
}

// hostKeyStepRemark returns the journal's message for the step host-key of the last run.
func (hkf *hostKeyFixture) hostKeyStepRemark() (text string) {
	records, err := hkf.Journal().Records(hkf.t.Context(), hkf.lastRun())
	require.NoError(hkf.t, err)
	for _, r := range records {
		if r.Step == "host-key" {
			text = r.Message
		}
	}
	return text
}

func (hkf *hostKeyFixture) requireNewKey(old string) {
	hkf.t.Helper()
	require.Equal(hkf.t, []string{hkf.machine.PublicHostKey()}, hkf.stored)
	require.Equal(hkf.t, "host key "+hkf.hostKeyFingerprint()+", was "+old, hkf.hostKeyStepRemark())
}

func TestRebootWithoutPhoneHome(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m002", "ncn-s002"} {
		runHostKeyTest(t, node, node, false, func(t *testing.T, s *hostKeyFixture) {
			old := s.machine.BootID()
			s.site.HostKeys = ncn.HostKeyAnnounced // not used by a reboot
			s.site.Observer = func(e lifecycle.Event) { require.NotContains(t, e.Step, "host-key") }
			require.NoError(t, ncn.Reboot(t.Context(), s.host))
			require.NotEqual(t, old, s.machine.BootID())
			require.Empty(t, s.stored)
		})
	}
}

func TestRebuildWithoutPhoneHome(t *testing.T) {
	for node, role := range map[string]lifecycle.Role{
		"ncn-w002": ncn.Worker, "ncn-m002": ncn.Master, "ncn-s002": ncn.Storage,
	} {
		runHostKeyTest(t, node, node, false, func(t *testing.T, s *hostKeyFixture) {
			old := s.hostKeyFingerprint()
			require.NoError(t, ncn.Rebuild(t.Context(), s.host, role))
			s.requireNewKey(old)
			e, err := s.BSS().Get(t.Context(), s.machine.XName())
			require.NoError(t, err)
			require.Zero(t, e.CloudInit.PhoneHome)
		})
	}
}

func TestRebootRefusesAChangedHostKey(t *testing.T) {
	runHostKeyTest(t, "plain", "ncn-w002", false, func(t *testing.T, s *hostKeyFixture) {
		s.beforeStep("boot", s.mismatchKey)
		began := time.Now()
		require.ErrorIs(t, ncn.Reboot(t.Context(), s.host), lifecycle.Denied)
		require.Less(t, time.Since(began), 10*time.Minute)
		require.Empty(t, s.stored)
	})
}

func TestImpostorGetsOnlyTheInspection(t *testing.T) {
	for name, tt := range map[string]struct {
		appear func(s *hostKeyFixture, oldBoot string)
		want   lifecycle.Kind
	}{
		"another node": {
			func(s *hostKeyFixture, _ string) { s.Misroute("ncn-w002", "ncn-w003") }, lifecycle.Incomplete,
		},
		"another xname": {func(s *hostKeyFixture, _ string) { s.forgeInspectLine("xname x1") }, lifecycle.Incomplete},
		"another UUID":  {func(s *hostKeyFixture, _ string) { s.forgeInspectLine("uuid 1") }, lifecycle.Incomplete},
		"no UUID":       {func(s *hostKeyFixture, _ string) { s.forgeInspectLine("uuid") }, lifecycle.Incomplete},
		"old boot": {
			func(s *hostKeyFixture, boot string) { s.forgeInspectLine("boot " + boot) }, lifecycle.Timeout,
		},
		"revoked key": {func(s *hostKeyFixture, _ string) {
			s.forge = func(*lifecycle.Result) error { return lifecycle.Denied }
		}, lifecycle.Denied},
	} {
		for _, step := range []string{"boot", "host-key"} {
			runHostKeyTest(t, name+" at "+step, "ncn-w002", false, func(t *testing.T, s *hostKeyFixture) {
				boot, calls := s.machine.BootID(), 0
				s.beforeStep(step, func() { tt.appear(s, boot); calls = len(s.Calls()) })
				require.ErrorIs(t, ncn.Rebuild(t.Context(), s.host, ncn.Worker), tt.want)
				require.Empty(t, s.stored)
				for _, c := range s.Calls()[calls:] {
					if c.Op == fakes.Exec && c.Host == s.host.Name {
						require.Equal(t, "ncn.inspect", c.Name)
					}
				}
			})
		}
	}
}

// frozenHistory is a BSS from which no node fetches anything.
type frozenHistory struct{ bss.API }

func (frozenHistory) LastFetchTime(context.Context, string, string) (int64, error) { return 1, nil }

func TestNewHostKey(t *testing.T) {
	run := func(name string, f func(*testing.T, *hostKeyFixture)) { runHostKeyTest(t, name, "ncn-w002", false, f) }
	run("needs a fetch of the boot script", func(t *testing.T, s *hostKeyFixture) {
		rig.ChangeCSM(s.Cluster, s.site, func(c *csm.Services) { c.BSS = frozenHistory{c.BSS} })
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.host, ncn.Worker), lifecycle.Timeout)
		require.Equal(t, 2, s.machine.Generation())
		require.Empty(t, s.stored)
	})
	run("is the one that cloud-init leaves, even after a cancel", func(t *testing.T, s *hostKeyFixture) {
		s.forge = func(r *lifecycle.Result) error {
			if bytes.Contains(r.Stdout, []byte("cloud-init running")) {
				r.HostKey = "ssh-ed25519 AAAA"
			}
			return nil
		}
		s.beforeStep("boot", func() {
			require.NoError(t, s.Journal().Signal(t.Context(), s.lastRun(),
				journal.Request{Action: journal.ActionCancel}))
		})
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(ncn.Rebuild(t.Context(), s.host, ncn.Worker)))
		require.Equal(t, []string{s.machine.PublicHostKey()}, s.stored)
	})
	run("is stored for a repair if cloud-init hangs", func(t *testing.T, s *hostKeyFixture) {
		s.forgeInspectLine("cloud-init running")
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.host, ncn.Worker), lifecycle.Timeout)
		require.Equal(t, []string{s.machine.PublicHostKey()}, s.stored)
	})
	run("is recorded after an interruption right after storing it", func(t *testing.T, s *hostKeyFixture) {
		old := s.hostKeyFingerprint()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s.OnCall(nil, func(c fakes.Call) error {
			if c.Op != fakes.SetHostKeys {
				return nil
			}
			cancel()
			return ctx.Err()
		})
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(ncn.Rebuild(ctx, s.host, ncn.Worker)))
		require.NoError(t, rig.ResumeRun(t.Context(), s.site, s.lastRun()))
		s.requireNewKey(old)
	})
}

func TestHostKeyAfterASeparateWipe(t *testing.T) {
	for _, state := range []string{"on", "off", "off, another UUID"} {
		runHostKeyTest(t, state, "ncn-w002", false, func(t *testing.T, s *hostKeyFixture) {
			old := s.hostKeyFingerprint()
			require.NoError(t, ncn.Drain(t.Context(), s.host))
			require.NoError(t, ncn.Wipe(t.Context(), s.host, ncn.Worker))
			if state != "on" {
				bmc := power.BMC{Host: s.machine.BMC()}
				require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), s.Power(), bmc))
			}
			if state == "off, another UUID" {
				s.forgeInspectLine("uuid 1")
				require.ErrorIs(t, ncn.Reboot(t.Context(), s.host), lifecycle.Incomplete)
				require.Empty(t, s.stored)
			} else {
				require.NoError(t, ncn.Reboot(t.Context(), s.host))
				s.requireNewKey(old)
			}
			require.NoError(t, kube.Uncordon(t.Context(), s.Kube(), s.host.Name, kube.AnyOwner()))
		})
	}
}

func TestStrictHostKeySources(t *testing.T) {
	const node = "ncn-w002"
	for source, want := range map[ncn.HostKeySource]lifecycle.Kind{
		ncn.HostKeyAnnounced: lifecycle.Precondition, ncn.HostKeyCA: lifecycle.Precondition, "typo": lifecycle.Invalid,
	} {
		runHostKeyTest(t, string(source)+" is checked before the erasing", node, false,
			func(t *testing.T, s *hostKeyFixture) {
				s.site.HostKeys = source
				require.NoError(t, ncn.Drain(t.Context(), s.host))
				for _, operation := range []rig.Operation{ncn.Rebuild, ncn.Wipe} {
					err := operation(t.Context(), s.host, ncn.Worker)
					require.ErrorIs(t, err, want)
					require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				}
				require.NoError(t, ncn.Uncordon(t.Context(), s.host))
			})
	}
	runHostKeyTest(t, "announced", node, true, func(t *testing.T, s *hostKeyFixture) {
		old := s.hostKeyFingerprint()
		s.site.HostKeys = ncn.HostKeyAnnounced
		require.NoError(t, ncn.Rebuild(t.Context(), s.host, ncn.Worker))
		s.requireNewKey(old)
	})
	runHostKeyTest(t, "announced only once", node, false, func(t *testing.T, s *hostKeyFixture) {
		e, err := s.BSS().Get(t.Context(), s.machine.XName())
		require.NoError(t, err)
		e.CloudInit.PhoneHome.ED25519 = s.machine.PublicHostKey()
		require.NoError(t, s.BSS().Put(t.Context(), e))
		s.site.HostKeys = ncn.HostKeyAnnounced
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.host, ncn.Worker), lifecycle.Timeout)
		require.Empty(t, s.stored)

		require.NoError(t, s.SetHostKeys(t.Context(), lifecycle.Node{Name: node}, []string{s.machine.PublicHostKey()}))
		err = ncn.Rebuild(t.Context(), s.host, ncn.Worker, ncn.WithID("new"))
		require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err), "the announcement is stale")
	})
	runHostKeyTest(t, "certified", node, false, func(t *testing.T, s *hostKeyFixture) {
		s.site.HostKeys, s.signed = ncn.HostKeyCA, 2
		require.NoError(t, ncn.Rebuild(t.Context(), s.host, ncn.Worker))
		require.Empty(t, s.stored)
		require.Contains(t, s.hostKeyStepRemark(), s.hostKeyFingerprint())
	})
	runHostKeyTest(t, "not certified, and resumed by a laxer site", node, false, func(t *testing.T, s *hostKeyFixture) {
		s.site.HostKeys, s.signed = ncn.HostKeyCA, 1
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s.beforeStep("boot", cancel)
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(ncn.Rebuild(ctx, s.host, ncn.Worker)))
		s.site.HostKeys = ""
		require.ErrorIs(t, rig.ResumeRun(t.Context(), s.site, s.lastRun()), lifecycle.Timeout)
		require.Empty(t, s.stored)
	})
}
