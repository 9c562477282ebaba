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
)

// hostKeyFixture is a cluster with a runner that records stored keys, and can forge responses.
type hostKeyFixture struct {
	*fakes.Cluster
	t             *testing.T
	site          *ncn.Site
	host          ncn.Host
	machine       *fakes.Machine
	stored        []string                      // the keys passed to SetHostKeys
	forge         func(*lifecycle.Result) error // changes the responses of unknown hosts
	lastCertified int                           // last generation of the machine with a host certificate
}

// newHostKeyFixture creates a cluster whose nodes do not announce their host keys to BSS.
func newHostKeyFixture(t *testing.T, node string) *hostKeyFixture {
	return newHostKeyFixtureWithLayout(t, node, fakes.Layout{Masters: 3, Workers: 4, Storage: 3})
}

func newHostKeyFixtureWithLayout(t *testing.T, node string, layout fakes.Layout) *hostKeyFixture {
	cluster := fakes.NewCluster(t, layout)
	f := &hostKeyFixture{Cluster: cluster, t: t, site: cluster.Site(), machine: cluster.Machine(node)}
	f.site.Exec = f
	f.host = f.site.Host(node)
	return f
}

// Run fails the test if a host whose key is not yet trusted gets any command but the inspection.
func (f *hostKeyFixture) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	certified := n.Name == f.host.Name && f.machine.Generation() <= f.lastCertified
	if certified {
		c.HostKeys = []string{f.machine.PublicHostKey()}
	}

	result, err := f.Exec().Run(ctx, n, c)
	result.HostCertified = certified

	if c.AcceptUnknownHost {
		require.Empty(f.t, c.Args)
	}
	isJustLearned := len(c.HostKeys) > 0 && !certified && f.site.HostKeys != ncn.HostKeyAnnounced
	if c.AcceptUnknownHost || isJustLearned {
		require.Equal(f.t, "ncn.inspect", c.Name)
		if err == nil && f.forge != nil {
			err = f.forge(&result)
		}
	}
	return result, err
}

func (f *hostKeyFixture) SetHostKeys(ctx context.Context, n lifecycle.Node, keys []string) error {
	f.stored = append(f.stored, keys...)
	return f.Exec().SetHostKeys(ctx, n, keys)
}

func (*hostKeyFixture) JumpHostBootIDs(context.Context) []string { return nil }

// forgeInspectLine makes unknown hosts report a value. The last line with a tag counts.
func (f *hostKeyFixture) forgeInspectLine(line string) {
	f.forge = func(result *lifecycle.Result) error {
		result.Stdout = append(result.Stdout, line+"\n"...)
		return nil
	}
}

// mismatchKey makes the known key differ from the machine's.
func (f *hostKeyFixture) mismatchKey() {
	other := []string{f.Machine("ncn-m001").PublicHostKey()}
	require.NoError(f.t, f.Exec().SetHostKeys(f.t.Context(),
		lifecycle.Node{Name: f.host.Name}, other))
}

func (f *hostKeyFixture) beforeStep(step string, do func()) {
	f.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep && e.Step == step {
			do()
		}
	}
}

func (f *hostKeyFixture) hostKeyFingerprint() string {
	key, err := base64.StdEncoding.DecodeString(strings.Fields(f.machine.PublicHostKey())[1])
	require.NoError(f.t, err)
	sum := sha256.Sum256(key)
	return "SHA256:" + base64.RawStdEncoding.EncodeToString(sum[:])
}

func (f *hostKeyFixture) lastRun() string {
	runs, err := f.Journal().Find(f.t.Context(), journal.Query{Target: f.host.Name})
	require.NoError(f.t, err)
	return runs[0].Run
}

// hostKeyStepMessage returns the message of the step host-key in the last run.
func (f *hostKeyFixture) hostKeyStepMessage() (text string) {
	records, err := f.Journal().Records(f.t.Context(), f.lastRun())
	require.NoError(f.t, err)
	for _, record := range records {
		if record.Step == "host-key" {
			text = record.Message
		}
	}
	return text
}

// requireNewKey requires that only the machine's current key was stored, and that the journal
// records the change from the old fingerprint.
func (f *hostKeyFixture) requireNewKey(old string) {
	f.t.Helper()
	require.Equal(f.t, []string{f.machine.PublicHostKey()}, f.stored)
	require.Equal(f.t, "host key "+f.hostKeyFingerprint()+", was "+old, f.hostKeyStepMessage())
}

func TestRebootWithoutPhoneHome(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m002", "ncn-s002"} {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newHostKeyFixture(t, node)
				old := f.machine.BootID()
				f.site.HostKeys = ncn.HostKeyAnnounced // not used by a reboot
				f.site.Observer = func(e lifecycle.Event) { require.NotContains(t, e.Step, "host-key") }

				err := ncn.Reboot(t.Context(), f.host)

				require.NoError(t, err)
				require.NotEqual(t, old, f.machine.BootID())
				require.Empty(t, f.stored)
			})
		})
	}
}

func TestRebuildWithoutPhoneHome(t *testing.T) {
	roles := map[string]lifecycle.Role{
		"ncn-w002": ncn.Worker, "ncn-m002": ncn.Master, "ncn-s002": ncn.Storage,
	}

	for node, role := range roles {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newHostKeyFixture(t, node)
				old := f.hostKeyFingerprint()

				require.NoError(t, ncn.Rebuild(t.Context(), f.host, role))

				f.requireNewKey(old)

				e, err := f.BSS().Get(t.Context(), f.machine.XName())
				require.NoError(t, err)
				require.Zero(t, e.CloudInit.PhoneHome)
			})
		})
	}
}

func TestRebootRefusesAChangedHostKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newHostKeyFixture(t, "ncn-w002")
		f.beforeStep("boot", f.mismatchKey)
		began := time.Now()

		err := ncn.Reboot(t.Context(), f.host)

		require.ErrorIs(t, err, lifecycle.Denied)
		require.Less(t, time.Since(began), 10*time.Minute, "the run does not wait for the boot timeout")
		require.Empty(t, f.stored)
	})
}

func TestImpostorGetsOnlyTheInspection(t *testing.T) {
	impostors := map[string]struct {
		appear func(f *hostKeyFixture, oldBoot string)
		want   lifecycle.Kind
	}{
		"another node": {
			appear: func(f *hostKeyFixture, _ string) { f.Misroute("ncn-w002", "ncn-w003") },
			want:   lifecycle.Incomplete,
		},
		"another xname": {
			appear: func(f *hostKeyFixture, _ string) { f.forgeInspectLine("xname x1") },
			want:   lifecycle.Incomplete,
		},
		"another UUID": {
			appear: func(f *hostKeyFixture, _ string) { f.forgeInspectLine("uuid 1") },
			want:   lifecycle.Incomplete,
		},
		"no UUID": {
			appear: func(f *hostKeyFixture, _ string) { f.forgeInspectLine("uuid") },
			want:   lifecycle.Incomplete,
		},
		"old boot": {
			appear: func(f *hostKeyFixture, boot string) { f.forgeInspectLine("boot " + boot) },
			want:   lifecycle.Timeout,
		},
		"revoked key": {
			appear: func(f *hostKeyFixture, _ string) {
				f.forge = func(*lifecycle.Result) error { return lifecycle.Denied }
			},
			want: lifecycle.Denied,
		},
	}

	for name, tt := range impostors {
		for _, step := range []string{"boot", "host-key"} {
			t.Run(name+" at "+step, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newHostKeyFixture(t, "ncn-w002")
					boot := f.machine.BootID()
					calls := 0
					f.beforeStep(step, func() {
						tt.appear(f, boot)
						calls = len(f.Calls())
					})

					err := ncn.Rebuild(t.Context(), f.host, ncn.Worker)

					require.ErrorIs(t, err, tt.want)
					require.Empty(t, f.stored)
					for _, c := range f.Calls()[calls:] {
						if c.Op == fakes.Exec && c.Host == f.host.Name {
							require.Equal(t, "ncn.inspect", c.Name)
						}
					}
				})
			})
		}
	}
}

// frozenHistory is a BSS from which no node fetches anything.
type frozenHistory struct{ bss.API }

func (frozenHistory) LastFetchTime(context.Context, string, string) (int64, error) { return 1, nil }

func TestNewHostKey(t *testing.T) {
	t.Run("needs a fetch of the boot script", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, "ncn-w002")
			rig.ChangeCSM(f.Cluster, f.site, func(c *csm.Services) { c.BSS = frozenHistory{c.BSS} })

			err := ncn.Rebuild(t.Context(), f.host, ncn.Worker)

			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Equal(t, rig.ReinstalledOnce, f.machine.Generation())
			require.Empty(t, f.stored)
		})
	})

	t.Run("is the one that cloud-init leaves, even after a cancel", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, "ncn-w002")
			f.forge = func(result *lifecycle.Result) error {
				if bytes.Contains(result.Stdout, []byte("cloud-init running")) {
					result.HostKey = "ssh-ed25519 AAAA"
				}
				return nil
			}
			f.beforeStep("boot", func() {
				require.NoError(t, f.Journal().Signal(t.Context(), f.lastRun(),
					journal.Request{Action: journal.ActionCancel}))
			})

			require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(ncn.Rebuild(t.Context(), f.host, ncn.Worker)))

			require.Equal(t, []string{f.machine.PublicHostKey()}, f.stored)
		})
	})

	t.Run("is stored for a repair if cloud-init hangs", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, "ncn-w002")
			f.forgeInspectLine("cloud-init running")

			err := ncn.Rebuild(t.Context(), f.host, ncn.Worker)

			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Equal(t, []string{f.machine.PublicHostKey()}, f.stored)
		})
	})

	t.Run("is recorded after an interruption right after storing it", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, "ncn-w002")
			old := f.hostKeyFingerprint()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			f.OnCall(nil, func(c fakes.Call) error {
				if c.Op != fakes.SetHostKeys {
					return nil
				}
				cancel()
				return ctx.Err()
			})
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(ncn.Rebuild(ctx, f.host, ncn.Worker)))

			require.NoError(t, rig.ResumeRun(t.Context(), f.site, f.lastRun()))

			f.requireNewKey(old)
		})
	})
}

func TestHostKeyAfterASeparateWipe(t *testing.T) {
	for state, isOff := range map[string]bool{"on": false, "off": true} {
		t.Run(state, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newHostKeyFixture(t, "ncn-w002")
				old := f.hostKeyFingerprint()
				require.NoError(t, ncn.Drain(t.Context(), f.host))
				require.NoError(t, ncn.Wipe(t.Context(), f.host, ncn.Worker))
				if isOff {
					rig.TurnOff(t, f.Cluster, f.host.Name)
				}

				require.NoError(t, ncn.Reboot(t.Context(), f.host))

				f.requireNewKey(old)
				require.NoError(t, kube.Uncordon(t.Context(), f.Kube(), f.host.Name, kube.AnyOwner()))
			})
		})
	}

	t.Run("off, another UUID", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, "ncn-w002")
			require.NoError(t, ncn.Drain(t.Context(), f.host))
			require.NoError(t, ncn.Wipe(t.Context(), f.host, ncn.Worker))
			rig.TurnOff(t, f.Cluster, f.host.Name)
			f.forgeInspectLine("uuid 1")

			require.ErrorIs(t, ncn.Reboot(t.Context(), f.host), lifecycle.Incomplete)

			require.Empty(t, f.stored)
			require.NoError(t, kube.Uncordon(t.Context(), f.Kube(), f.host.Name, kube.AnyOwner()))
		})
	})
}

func TestStrictHostKeySources(t *testing.T) {
	const node = "ncn-w002"
	refusals := map[ncn.HostKeySource]lifecycle.Kind{
		ncn.HostKeyAnnounced: lifecycle.Precondition, ncn.HostKeyCA: lifecycle.Precondition, "typo": lifecycle.Invalid,
	}

	for source, want := range refusals {
		t.Run(string(source)+" is checked before erasing", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newHostKeyFixture(t, node)
				f.site.HostKeys = source
				require.NoError(t, ncn.Drain(t.Context(), f.host))

				for _, operation := range []rig.Operation{ncn.Rebuild, ncn.Wipe} {
					err := operation(t.Context(), f.host, ncn.Worker)
					require.ErrorIs(t, err, want)
					require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				}

				require.NoError(t, ncn.Uncordon(t.Context(), f.host))
			})
		})
	}

	t.Run("announced", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixtureWithLayout(t, node, fakes.Layout{Masters: 3, Workers: 4, Storage: 3, PhoneHome: true})
			old := f.hostKeyFingerprint()
			f.site.HostKeys = ncn.HostKeyAnnounced

			err := ncn.Rebuild(t.Context(), f.host, ncn.Worker)

			require.NoError(t, err)
			f.requireNewKey(old)
		})
	})

	t.Run("announced only once", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, node)
			e, err := f.BSS().Get(t.Context(), f.machine.XName())
			require.NoError(t, err)
			e.CloudInit.PhoneHome.ED25519 = f.machine.PublicHostKey()
			require.NoError(t, f.BSS().Put(t.Context(), e))
			f.site.HostKeys = ncn.HostKeyAnnounced

			err = ncn.Rebuild(t.Context(), f.host, ncn.Worker)

			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Empty(t, f.stored)

			newKey := []string{f.machine.PublicHostKey()}
			require.NoError(t, f.SetHostKeys(t.Context(), lifecycle.Node{Name: node}, newKey))
			err = ncn.Rebuild(t.Context(), f.host, ncn.Worker, ncn.WithID("new"))
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err), "the announcement is stale")
		})
	})

	t.Run("certified", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, node)
			f.site.HostKeys = ncn.HostKeyCA
			f.lastCertified = rig.ReinstalledOnce // the new OS has a certificate too

			err := ncn.Rebuild(t.Context(), f.host, ncn.Worker)

			require.NoError(t, err)
			require.Empty(t, f.stored)
			require.Contains(t, f.hostKeyStepMessage(), f.hostKeyFingerprint())
		})
	})

	t.Run("not certified, and resumed by a laxer site", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newHostKeyFixture(t, node)
			f.site.HostKeys = ncn.HostKeyCA
			f.lastCertified = rig.NeverReinstalled // only the old OS has a certificate
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			f.beforeStep("boot", cancel)
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(ncn.Rebuild(ctx, f.host, ncn.Worker)))

			f.site.HostKeys = ""

			err := rig.ResumeRun(t.Context(), f.site, f.lastRun())

			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Empty(t, f.stored)
		})
	})
}
