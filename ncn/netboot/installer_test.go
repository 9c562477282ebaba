package netboot

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestInstallationGoesThroughAnyController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner, o := newSite(t), newOrder("r1")
		s := owner.otherController()
		require.NoError(t, owner.Check(t.Context(), o))
		el := o
		el.Image = &ncn.ImageRef{Path: "el", Version: "9"}
		require.NoError(t, owner.Check(t.Context(), el))

		s.wantDiskBoot()
		s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.linux", "")
		before := owner.wantStage("")

		owner.inRun(o, func(ctx context.Context) {
			require.NoError(t, owner.Arm(ctx, o))
			require.Equal(t, before.Fetched, owner.wantStage(ncn.InstallArmed).Fetched)

			identity := s.boot()
			require.NotEqual(t, before.Fetched, owner.wantStage(ncn.InstallArmed).Fetched)
			script := s.wantStatus(http.StatusOK, "/kickstart/debian.ipxe", "")
			require.Contains(t, script, "kernel "+baseURL+"/kickstart/debian-12.linux")
			s.wantStatus(http.StatusOK, "/boot/fai/debian.tar", "")

			s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
			owner.wantStage(ncn.InstallAsking)
			s.wantDiskBoot()

			require.NoError(t, owner.Admit(ctx, o))
			want := "order r1\nimage-path debian\nimage-version 12\nerase /dev/sdb\nauthorized-key " + loginKey + "\n"
			for _, server := range []*site{s, s.otherController()} { // the first response may get lost
				require.Equal(t, want, server.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine))
			}
			owner.wantStage(ncn.InstallBegun)
			s.wantStatus(http.StatusOK, "/kickstart/debian-12.base.tar.zst", "")

			s.wantStatus(http.StatusOK, "/boot/done", identity+"hostkey "+hostKey+" root@n1\n")
			require.Equal(t, []string{hostKey}, owner.wantStage(ncn.InstallDone).HostKeys)
			s.wantDiskBoot()
			s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.linux", "")
			s.wantStatus(http.StatusForbidden, "/boot/fai/debian.tar", "")

			stored := fmt.Sprint(s.signals("r1"))
			ticket := strings.Fields(identity)[1]
			require.NotContains(t, stored, ticket[:20])
			require.NotContains(t, stored, nodeSecret)
		})
	})
}

// withRunningOrder runs a test inside the run of an order.
func withRunningOrder(t *testing.T, test func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("r1")
		s.inRun(o, func(ctx context.Context) { test(ctx, t, s, o) })
	})
}

func TestWrongMachineConsumesTheOrder(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))
		identity := s.boot()

		s.wantStatus(http.StatusForbidden, "/boot/begin", identity+"uuid "+board+"\ndisk /dev/sda 2048 0x99 OTHER\n")
		require.Contains(t, s.wantStage(ncn.InstallRefused).Reason, "serial-OTHER")

		wantKind(t, s.Admit(ctx, o), lifecycle.Precondition)
		require.NoError(t, s.Arm(ctx, o)) // a resumed step
		s.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
		s.wantDiskBoot()
	})
}

func TestRepeatedArmKeepsTheProgress(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))
		wantKind(t, s.Admit(ctx, o), lifecycle.Precondition)

		s.armAndBegin(ctx, o)
		require.NoError(t, s.Arm(ctx, o))
		require.NoError(t, s.Admit(ctx, o))

		s.wantStage(ncn.InstallBegun)
		s.wantDiskBoot()
	})
}

func TestUnknownClientsAndReplaysChangeNothing(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))
		stale, identity := s.boot(), s.boot()
		otherSecret := strings.Replace(identity, "secret 0", "secret X", 1)
		report := "hostkey " + hostKey + "\nreason bad\n"

		wantRefused := func(from, identity string, paths ...string) {
			t.Helper()
			before := len(s.signals("r1"))
			for _, path := range paths {
				status, response := s.request(from, "/boot/"+path, identity+rightMachine+report)
				require.Equal(t, http.StatusForbidden, status, "%s from %s with %q: %q", path, from, identity, response)
			}
			require.Len(t, s.signals("r1"), before, "a refused request from %s with %q is stored", from, identity)
		}
		wantStrangersRefused := func() {
			t.Helper()
			wantRefused("10.77.0.12", identity, "begin", "done", "failed")
			otherRun, shortSecret := "ticket x.r2\nsecret "+nodeSecret+"\n", identity[:50]+"\n"
			for _, forged := range []string{stale, "", otherRun, shortSecret} {
				wantRefused(nodeAddr, forged, "begin", "done", "failed")
			}
		}

		// Before the admission, even the real installer cannot report a result.
		wantStrangersRefused()
		wantRefused(nodeAddr, identity, "done", "failed")
		s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
		wantRefused(nodeAddr, identity, "done", "failed")

		require.NoError(t, s.Admit(ctx, o))
		wantStrangersRefused()
		wantRefused(nodeAddr, otherSecret, "begin", "done", "failed")

		swapped := strings.NewReplacer("sda", "sdb", "sdb", "sda").Replace(rightMachine)
		response := s.wantStatus(http.StatusOK, "/boot/begin", identity+swapped)
		require.Contains(t, response, "/dev/sdb", "a second request must not change the devices")
		wantStrangersRefused()
		wantRefused(nodeAddr, otherSecret, "begin", "done", "failed")

		// The first valid result is final.
		s.wantStatus(http.StatusForbidden, "/boot/done", identity+"hostkey no key!\n")
		s.wantStatus(http.StatusOK, "/boot/done", identity+report)
		s.wantStatus(http.StatusOK, "/boot/done", identity+report)
		wantRefused(nodeAddr, identity, "begin", "failed")
		wantRefused(nodeAddr, identity+"hostkey ssh-rsa AAAA\n", "done")
		require.Equal(t, []string{hostKey}, s.wantStage(ncn.InstallDone).HostKeys)
	})
}

func TestFloodOfBootsStoresFewRequests(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))

		var clients sync.WaitGroup
		for range 60 {
			clients.Go(func() { s.request(nodeAddr, "/boot/ipxe", "") })
		}
		clients.Wait()

		require.LessOrEqual(t, len(s.signals("r1")), maxFetches+2)
		s.wantStage(ncn.InstallRefused)
		s.wantDiskBoot()
	})
}

func TestFailureIsReportedAsOneShortLine(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		identity := s.armAndBegin(ctx, o)

		s.wantStatus(http.StatusBadRequest, "/boot/failed", identity+"reason "+strings.Repeat("x", 70_000))
		s.wantStatus(http.StatusOK, "/boot/failed", identity+"reason no mirror\x1b[2J"+strings.Repeat("x", 50_000))

		reason := s.wantStage(ncn.InstallFailed).Reason
		require.Regexp(t, "^no mirror", reason)
		require.NotContains(t, reason, "\x1b")
		require.LessOrEqual(t, len(reason), 2*maxReasonBytes)

		s.wantStatus(http.StatusForbidden, "/boot/done", identity+"hostkey "+hostKey)
		s.wantStatus(http.StatusForbidden, "/kickstart/debian.ipxe", "")
	})
}

// racingJournal calls a function just before it stores a request with the given action.
type racingJournal struct {
	journal.Journal
	action string
	before func() error
}

func (j *racingJournal) Signal(ctx context.Context, run string, r journal.Request) error {
	if before := j.before; r.Action == j.action && before != nil {
		j.before = nil
		if err := before(); err != nil {
			return err
		}
	}
	return j.Journal.Signal(ctx, run, r)
}

// racingController returns a controller that is overtaken while it stores an event.
func (s *site) racingController(e eventType, before func() error) *site {
	slow := *s
	slow.cfg.Journal = &racingJournal{Journal: s.cfg.Journal, action: actionPrefix + string(e), before: before}
	return slow.otherController()
}

func TestDisarmOvertakesBegin(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		identity := s.armAndAsk(ctx, o)
		require.NoError(t, s.Admit(ctx, o))
		slow := s.racingController(eventBegun, func() error { return s.Disarm(t.Context(), o.Node) })

		slow.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
		s.wantStage(ncn.InstallRefused)
	})
}

func TestEndOfRunOvertakesBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("r1")
		var identity string
		s.inAbandonedRun(o, func(ctx context.Context) {
			identity = s.armAndAsk(ctx, o)
			require.NoError(t, s.Admit(ctx, o))
		})
		slow := s.racingController(eventBegun, func() error { return s.resume(o, func(context.Context) {}) })

		slow.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
	})
}

func TestOnlyOneOfTwoInstallersGetsTheDisks(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))
		first := s.boot()
		second := strings.Replace(first, "secret 0", "secret X", 1)
		slow := s.racingController(eventAsked, func() error {
			s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", first+rightMachine)
			return s.Admit(ctx, o)
		})

		slow.wantStatus(http.StatusForbidden, "/boot/begin", second+rightMachine)
		slow.wantStatus(http.StatusOK, "/boot/begin", first+rightMachine)
	})
}

func TestFailingJournalIsNoRefusal(t *testing.T) {
	for _, kind := range []lifecycle.Kind{lifecycle.Denied, lifecycle.Unknown, lifecycle.Invalid} {
		t.Run(string(kind), func(t *testing.T) {
			withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
				identity := s.armAndAsk(ctx, o)
				require.NoError(t, s.Admit(ctx, o))
				broken := s.racingController(eventBegun, func() error { return kind.Errorf("/srv/journal") })

				response := broken.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
				require.NotContains(t, response, "/srv", "the client must not see the journal's error")
				broken.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
			})
		})
	}
}

// resume continues an abandoned run with another step, and ends the run.
func (s *site) resume(o ncn.InstallOrder, step func(context.Context)) error {
	planner := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return singleStepPlan(o, func(ctx context.Context) error {
			step(ctx)
			return nil
		}), nil
	}
	return engine.Resume(s.t.Context(), o.ID, planner, engine.WithJournal(s.cfg.Journal))
}

func TestAdmissionOfADeadOwnerLapses(t *testing.T) {
	for name, waitForExpiry := range map[string]bool{"resumed later": true, "resumed at once": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, o := newSite(t), newOrder("r1")
				var identity string
				s.inAbandonedRun(o, func(ctx context.Context) {
					identity = s.armAndAsk(ctx, o)
					require.NoError(t, s.Admit(ctx, o))
				})

				other := s.otherController()
				if waitForExpiry {
					time.Sleep(admissionLifetime)
					other.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
				}

				require.NoError(t, s.resume(o, func(ctx context.Context) {
					other.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
					require.NoError(t, s.Admit(ctx, o))
					other.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
				}))
			})
		})
	}
}

func TestPollingAdmitStaysValidAndStoresLittle(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		identity := s.armAndAsk(ctx, o)

		for range 200 {
			require.NoError(t, s.Admit(ctx, o))
			time.Sleep(3 * time.Second)
		}

		s.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
		require.LessOrEqual(t, len(s.signals("r1")), 20)
	})
}

func TestEndedRunIsDisarmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("r1")
		var identity string
		s.inRun(o, func(ctx context.Context) {
			identity = s.armAndAsk(ctx, o)
			require.NoError(t, s.Admit(ctx, o))
		})

		s.wantStage(ncn.InstallRefused)
		s.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
		s.wantStatus(http.StatusForbidden, "/kickstart/debian.ipxe", "")
		s.wantDiskBoot()
	})
}

func TestRetryDoesNotReviveAnOrder(t *testing.T) {
	o := &order{}
	o.apply(event{Type: eventArm, Terms: &terms{ID: "r1"}, Rev: 2})

	o.applyRecords([]journal.Record{{Rev: 3, Type: journal.RecordEnd}, {Rev: 4, Type: journal.RecordRetry}})

	require.False(t, o.isLive(), "the order is %s", o.stage)
}

func TestEndedRunTakesReportsAndServesNoFiles(t *testing.T) {
	for stage, report := range map[ncn.InstallStage]string{ncn.InstallDone: "done", ncn.InstallFailed: "failed"} {
		t.Run(report, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, o := newSite(t), newOrder("r1")
				var identity string
				s.inRun(o, func(ctx context.Context) { identity = s.armAndBegin(ctx, o) })

				s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.base.tar.zst", "")
				s.wantStatus(http.StatusForbidden, "/boot/fai/debian.tar", "")

				s.wantStatus(http.StatusOK, "/boot/"+report, identity+"hostkey "+hostKey)
				s.wantStage(stage)
			})
		})
	}
}

func TestInstallationOutlivesItsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("r1")
		var identity string
		s.inRun(o, func(ctx context.Context) { identity = s.armAndBegin(ctx, o) })
		s.inRun(newOrder("reboot"), func(context.Context) {})

		s.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
		s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.base.tar.zst", "")

		s.otherController().wantStatus(http.StatusOK, "/boot/done", identity+"hostkey "+hostKey)
		require.Equal(t, "r1", s.wantStage(ncn.InstallDone).Order)
	})
}

func TestNewOrderReplacesAHangingInstallation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, first, second := newSite(t), newOrder("r1"), newOrder("r2")
		var old string
		s.inRun(first, func(ctx context.Context) { old = s.armAndBegin(ctx, first) })
		fetched := s.wantStage(ncn.InstallBegun).Fetched

		s.inRun(second, func(ctx context.Context) {
			require.NoError(t, s.Arm(ctx, second))
			s.wantStatus(http.StatusOK, "/boot/done", old+"hostkey "+hostKey)
			status := s.wantStage(ncn.InstallArmed)
			require.Equal(t, fetched, status.Fetched)
			require.Nil(t, status.HostKeys, "the old installer's report does not count for the new order")

			s.boot()
			require.NoError(t, s.Disarm(t.Context(), second.Node))
			require.NoError(t, s.Disarm(t.Context(), second.Node))
			require.Equal(t, fetched+1, s.wantStage(ncn.InstallRefused).Fetched, "only the boot counts")
			s.wantStatus(http.StatusForbidden, "/kickstart/debian.ipxe", "")
		})
	})
}

func TestPublicHandlerCannotSendTheOwnersEvents(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, _ ncn.InstallOrder) {
		for _, e := range []eventType{eventArm, eventAdmit, eventDisarm, journal.ActionCancel} {
			_, err := s.director.report(ctx, "r1", event{Type: e})
			wantKind(t, err, lifecycle.Internal)
		}
	})
}

func TestCheckRefusesOrders(t *testing.T) {
	twins := lifecycle.StaticInventory{{Name: "n1", Addr: nodeAddr}, {Name: "n2", Addr: nodeAddr + ":2222"}}
	tests := map[string]func(*ncn.InstallOrder){
		"keeps data":       func(o *ncn.InstallOrder) { o.KeepsData = true },
		"global data":      func(o *ncn.InstallOrder) { o.GlobalData = map[string]any{"a": 1} },
		"no disk":          func(o *ncn.InstallOrder) { o.Erase = nil },
		"device name":      func(o *ncn.InstallOrder) { o.Erase[0].ID = "/dev/sda" },
		"erased and kept":  func(o *ncn.InstallOrder) { o.Keep = o.Erase },
		"unknown image":    func(o *ncn.InstallOrder) { o.Image = &ncn.ImageRef{Path: "suse", Version: "16"} },
		"unknown version":  func(o *ncn.InstallOrder) { o.Image = &ncn.ImageRef{Path: "debian", Version: "13"} },
		"hostile image":    func(o *ncn.InstallOrder) { o.Image = &ncn.ImageRef{Path: "debian", Version: "12\nerase x"} },
		"not allowed":      func(o *ncn.InstallOrder) { o.Node.Addr = "10.78.0.11" },
		"address of other": func(o *ncn.InstallOrder) { o.Host = (&ncn.Site{Inventory: twins}).Host("n1") },
	}

	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, func(c *Config) { c.Server.Allow = []netip.Prefix{netip.MustParsePrefix("10.77.0.0/24")} })
			o := newOrder("r1")
			require.NoError(t, s.Check(t.Context(), ncn.InstallOrder{Node: o.Node})) // as CheckBootable asks
			change(&o)

			err := s.Check(t.Context(), o)
			require.Error(t, err)
			require.False(t, lifecycle.KindOf(err).Temporary(), "%v", err)

			s.inRun(o, func(ctx context.Context) {
				require.Error(t, s.Arm(ctx, o))
				s.wantStage("")
			})
		})
	}
}

func TestAddressOfAnArmedNodeIsRefused(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		require.NoError(t, s.Arm(ctx, o))
		twin := newOrder("r2")
		twin.Node.Name = "n2"

		wantKind(t, s.otherController().Check(t.Context(), twin), lifecycle.Precondition)
	})
}

func TestArmNeedsARunInTheSameJournal(t *testing.T) {
	withRunningOrder(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		wantKind(t, s.Arm(t.Context(), o), lifecycle.Invalid)
		wantKind(t, newSite(t).Check(ctx, o), lifecycle.Precondition)
		o.Node.Name = "n2"
		wantKind(t, s.Arm(ctx, o), lifecycle.Invalid)
	})
}

func TestBadConfigurationIsInvalid(t *testing.T) {
	tests := map[string]func(*Config){
		"no journal":     func(c *Config) { c.Journal = nil },
		"no content":     func(c *Config) { c.Server.Content = nil },
		"no URL":         func(c *Config) { c.Server.BaseURL = "" },
		"space in URL":   func(c *Config) { c.Server.BaseURL += "/a b" },
		"no image":       func(c *Config) { c.Image = ncn.ImageRef{} },
		"no login":       func(c *Config) { c.AuthorizedKeys = nil },
		"two lines":      func(c *Config) { c.AuthorizedKeys = []string{loginKey + "\nerase /dev/sda"} },
		"path of a key":  func(c *Config) { c.AuthorizedKeys = []string{"id_ed25519.pub"} },
		"no port":        func(c *Config) { c.Listen = "8080" },
		"TLS by nobody":  func(c *Config) { c.Listen, c.Server.BaseURL = ":443", "https://head" },
		"trusts headers": func(c *Config) { c.Server.TrustHeaders = true },
	}

	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, change)
			wantKind(t, s.Check(t.Context(), newOrder("r1")), lifecycle.Invalid)
			wantKind(t, s.Disarm(t.Context(), newOrder("r1").Node), lifecycle.Invalid)
			s.wantStatus(http.StatusServiceUnavailable, "/boot/ipxe", "")
		})
	}

	t.Run("valid: the image has its own login", func(t *testing.T) {
		require.NoError(t, newSite(t, func(c *Config) { c.AuthorizedKeys, c.OwnLogin = nil, true }).cfg.Check())
	})
	t.Run("valid: a key with options", func(t *testing.T) {
		keys := []string{"cert-authority " + loginKey + "\n"}
		require.NoError(t, newSite(t, func(c *Config) { c.AuthorizedKeys = keys }).cfg.Check())
	})
}

func TestListedNodeGivesAddressAndAttributes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
			Name: "n1", Addrs: []netip.Addr{netip.MustParseAddr(nodeAddr)}, Attributes: map[string]string{"rack": "r7"},
		}})
		require.NoError(t, err)
		s, o := newSite(t, func(c *Config) { c.Server.Nodes = nodes }), newOrder("r1")
		o.Node.Addr = "192.0.2.1" // for SSH
		s.write("facts.tmpl", "{{.name}} {{.attr.rack}} {{.attr._order}} {{.attr._image_path}}")
		s.wantStatus(http.StatusForbidden, "/kickstart/facts", "")

		s.inRun(o, func(ctx context.Context) {
			require.NoError(t, s.Arm(ctx, o))
			require.Equal(t, "n1 r7 r1 debian", s.wantStatus(http.StatusOK, "/kickstart/facts", ""))
		})
	})
}

func TestAdmittedInstallerDoesNotBeginAfterCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("job-n1")
		s.inRun(newOrder("job"), func(context.Context) {})
		s.inRun(o, func(ctx context.Context) {
			identity := s.armAndAsk(ctx, o)
			require.NoError(t, s.Admit(ctx, o))

			require.NoError(t, s.cfg.Journal.Signal(ctx, "job", journal.Request{Action: journal.ActionCancel}))

			s.otherController().wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
			s.wantStage(ncn.InstallAsking)
		})
	})
}
