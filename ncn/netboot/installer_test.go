package netboot

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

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
		must(t, owner.Check(t.Context(), o))
		el := o
		el.Image = &ncn.ImageRef{Path: "el", Version: "9"}
		must(t, owner.Check(t.Context(), el))
		s.wantDiskBoot()
		s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.linux", "")
		before := owner.wantStage("")
		owner.inRun(o, func(ctx context.Context) {
			must(t, owner.Arm(ctx, o))
			if owner.wantStage(ncn.InstallArmed).Fetched != before.Fetched {
				t.Error("Arm has changed Fetched")
			}
			identity := s.boot()
			if owner.wantStage(ncn.InstallArmed).Fetched == before.Fetched {
				t.Error("the boot has not changed Fetched")
			}
			if script := s.wantStatus(http.StatusOK, "/kickstart/debian.ipxe", ""); !strings.Contains(script,
				"kernel "+baseURL+"/kickstart/debian-12.linux") {
				t.Errorf("got the boot script %q", script)
			}
			s.wantStatus(http.StatusOK, "/boot/fai/debian.tar", "")
			s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
			owner.wantStage(ncn.InstallAsking)
			s.wantDiskBoot()

			must(t, owner.Admit(ctx, o))
			want := "order r1\nimage-path debian\nimage-version 12\nerase /dev/sdb\nauthorized-key " + loginKey + "\n"
			for _, server := range []*site{s, s.otherController()} { // the first response may get lost
				if got := server.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine); got != want {
					t.Errorf("got the response %q, want %q", got, want)
				}
			}
			owner.wantStage(ncn.InstallBegun)
			s.wantStatus(http.StatusOK, "/kickstart/debian-12.base.tar.zst", "")

			s.wantStatus(http.StatusOK, "/boot/done", identity+"hostkey "+hostKey+" root@n1\n")
			if keys := owner.wantStage(ncn.InstallDone).HostKeys; !slices.Equal(keys, []string{hostKey}) {
				t.Errorf("got the host keys %q", keys)
			}
			s.wantDiskBoot()
			s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.linux", "")
			s.wantStatus(http.StatusForbidden, "/boot/fai/debian.tar", "")

			stored := fmt.Sprint(s.signals("r1"))
			if ticket := strings.Fields(identity)[1]; strings.Contains(stored, ticket[:20]) ||
				strings.Contains(stored, nodeSecret) {
				t.Errorf("the journal has the ticket or the secret: %s", stored)
			}
		})
	})
}

// scenario runs a test inside the run of an order.
func scenario(t *testing.T, test func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("r1")
		s.inRun(o, func(ctx context.Context) { test(ctx, t, s, o) })
	})
}

func TestWrongMachineUsesTheOrderUp(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		must(t, s.Arm(ctx, o))
		identity := s.boot()
		s.wantStatus(http.StatusForbidden, "/boot/begin", identity+"uuid "+board+"\ndisk /dev/sda 2048 0x99 OTHER\n")
		if reason := s.wantStage(ncn.InstallRefused).Reason; !strings.Contains(reason, "serial-OTHER") {
			t.Errorf("the reason %q does not say what was seen", reason)
		}
		wantKind(t, s.Admit(ctx, o), lifecycle.Precondition)
		must(t, s.Arm(ctx, o)) // a resumed step
		s.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
		s.wantDiskBoot()
	})
}

func TestRepeatedArmKeepsTheProgress(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		must(t, s.Arm(ctx, o))
		wantKind(t, s.Admit(ctx, o), lifecycle.Precondition)
		s.armAndBegin(ctx, o)
		must(t, s.Arm(ctx, o))
		must(t, s.Admit(ctx, o))
		s.wantStage(ncn.InstallBegun)
		s.wantDiskBoot()
	})
}

func TestStrangersAndReplaysChangeNothing(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		must(t, s.Arm(ctx, o))
		stale, identity := s.boot(), s.boot()
		otherSecret := strings.Replace(identity, "secret 0", "secret X", 1)
		report := "hostkey " + hostKey + "\nreason bad\n"
		wantRefused := func(from, identity string, paths ...string) {
			t.Helper()
			before := len(s.signals("r1"))
			for _, path := range paths {
				if status, response := s.request(from, "/boot/"+path, identity+rightMachine+report); status != 403 {
					t.Errorf("%s from %s with %q: got %d %q, want 403", path, from, identity, status, response)
				}
			}
			if len(s.signals("r1")) != before {
				t.Errorf("a refused request from %s with %q is in the journal", from, identity)
			}
		}
		wantStrangersRefused := func() {
			t.Helper()
			wantRefused("10.77.0.12", identity, "begin", "done", "failed")
			otherRun, shortSecret := "ticket x.r2\nsecret "+nodeSecret+"\n", identity[:50]+"\n"
			for _, forged := range []string{stale, "", otherRun, shortSecret} {
				wantRefused(nodeAddr, forged, "begin", "done", "failed")
			}
		}
		wantStrangersRefused()
		wantRefused(nodeAddr, identity, "done", "failed")
		s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
		wantRefused(nodeAddr, identity, "done", "failed")
		must(t, s.Admit(ctx, o))
		wantStrangersRefused()
		wantRefused(nodeAddr, otherSecret, "begin", "done", "failed")

		swapped := strings.NewReplacer("sda", "sdb", "sdb", "sda").Replace(rightMachine)
		response := s.wantStatus(http.StatusOK, "/boot/begin", identity+swapped)
		if !strings.Contains(response, "/dev/sdb") {
			t.Errorf("a second request has changed the devices: %q", response)
		}
		wantStrangersRefused()
		wantRefused(nodeAddr, otherSecret, "begin", "done", "failed")
		s.wantStatus(http.StatusForbidden, "/boot/done", identity+"hostkey no key!\n")
		s.wantStatus(http.StatusOK, "/boot/done", identity+report)
		s.wantStatus(http.StatusOK, "/boot/done", identity+report)
		wantRefused(nodeAddr, identity, "begin", "failed")
		wantRefused(nodeAddr, identity+"hostkey ssh-rsa AAAA\n", "done")
		if keys := s.wantStage(ncn.InstallDone).HostKeys; !slices.Equal(keys, []string{hostKey}) {
			t.Errorf("got the host keys %q", keys)
		}
	})
}

func TestFloodOfBootsStoresFewRequests(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		must(t, s.Arm(ctx, o))
		var clients sync.WaitGroup
		for range 60 {
			clients.Go(func() { s.request(nodeAddr, "/boot/ipxe", "") })
		}
		clients.Wait()
		if stored := len(s.signals("r1")); stored > maxFetches+2 {
			t.Errorf("the journal has %d requests", stored)
		}
		s.wantStage(ncn.InstallRefused)
		s.wantDiskBoot()
	})
}

func TestFailureIsReportedAsOneShortLine(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		identity := s.armAndBegin(ctx, o)
		s.wantStatus(http.StatusBadRequest, "/boot/failed", identity+"reason "+strings.Repeat("x", 70_000))
		s.wantStatus(http.StatusOK, "/boot/failed", identity+"reason no mirror\x1b[2J"+strings.Repeat("x", 50_000))
		reason := s.wantStage(ncn.InstallFailed).Reason
		if !strings.HasPrefix(reason, "no mirror") || strings.Contains(reason, "\x1b") ||
			len(reason) > 2*maxReasonBytes {
			t.Errorf("got the reason %.80q of %d bytes", reason, len(reason))
		}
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
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		identity := s.armAndAsk(ctx, o)
		must(t, s.Admit(ctx, o))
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
			must(t, s.Admit(ctx, o))
		})
		slow := s.racingController(eventBegun, func() error { return s.resume(o, func(context.Context) {}) })
		slow.wantStatus(http.StatusForbidden, "/boot/begin", identity+rightMachine)
	})
}

func TestOnlyOneOfTwoInstallersGetsTheDisks(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		must(t, s.Arm(ctx, o))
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
		scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
			identity := s.armAndAsk(ctx, o)
			must(t, s.Admit(ctx, o))
			broken := s.racingController(eventBegun, func() error { return kind.Errorf("/srv/journal") })
			response := broken.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
			if strings.Contains(response, "/srv") {
				t.Errorf("the client gets the journal's error: %q", response)
			}
			broken.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
		})
	}
}

// resume continues an abandoned run with another step, and ends the run.
func (s *site) resume(o ncn.InstallOrder, step func(context.Context)) error {
	planner := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return planOf(o, func(ctx context.Context) error {
			step(ctx)
			return nil
		}), nil
	}
	return engine.Resume(s.t.Context(), o.ID, planner, engine.WithJournal(s.cfg.Journal))
}

func TestAdmissionOfADeadOwnerLapses(t *testing.T) {
	for name, isResumed := range map[string]bool{"later": false, "resumed at once": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, o := newSite(t), newOrder("r1")
				var identity string
				s.inAbandonedRun(o, func(ctx context.Context) {
					identity = s.armAndAsk(ctx, o)
					must(t, s.Admit(ctx, o))
				})
				other := s.otherController()
				if !isResumed {
					time.Sleep(admissionLifetime)
					other.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
				}
				must(t, s.resume(o, func(ctx context.Context) {
					other.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
					must(t, s.Admit(ctx, o))
					other.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
				}))
			})
		})
	}
}

func TestPollingAdmitStaysValidAndStoresLittle(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		identity := s.armAndAsk(ctx, o)
		for range 200 {
			must(t, s.Admit(ctx, o))
			time.Sleep(3 * time.Second)
		}
		s.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
		if stored := len(s.signals("r1")); stored > 20 {
			t.Errorf("the journal has %d requests", stored)
		}
	})
}

func TestEndedRunIsDisarmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("r1")
		var identity string
		s.inRun(o, func(ctx context.Context) {
			identity = s.armAndAsk(ctx, o)
			must(t, s.Admit(ctx, o))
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
	if o.isLive() {
		t.Errorf("the order is %s", o.stage)
	}
}

func TestEndedRunTakesReportsAndServesNoFiles(t *testing.T) {
	for stage, report := range map[ncn.InstallStage]string{ncn.InstallDone: "done", ncn.InstallFailed: "failed"} {
		synctest.Test(t, func(t *testing.T) {
			s, o := newSite(t), newOrder("r1")
			var identity string
			s.inRun(o, func(ctx context.Context) { identity = s.armAndBegin(ctx, o) })
			s.wantStatus(http.StatusForbidden, "/kickstart/debian-12.base.tar.zst", "")
			s.wantStatus(http.StatusForbidden, "/boot/fai/debian.tar", "")
			s.wantStatus(http.StatusOK, "/boot/"+report, identity+"hostkey "+hostKey)
			s.wantStage(stage)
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
		if status := s.wantStage(ncn.InstallDone); status.Order != "r1" {
			t.Errorf("got the status %+v", status)
		}
	})
}

func TestNewOrderReplacesAHangingInstallation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, first, second := newSite(t), newOrder("r1"), newOrder("r2")
		var old string
		s.inRun(first, func(ctx context.Context) { old = s.armAndBegin(ctx, first) })
		fetched := s.wantStage(ncn.InstallBegun).Fetched
		s.inRun(second, func(ctx context.Context) {
			must(t, s.Arm(ctx, second))
			s.wantStatus(http.StatusOK, "/boot/done", old+"hostkey "+hostKey)
			if status := s.wantStage(ncn.InstallArmed); status.Fetched != fetched || status.HostKeys != nil {
				t.Errorf("got the status %+v, want Fetched %d and no key", status, fetched)
			}
			s.boot()
			must(t, s.Disarm(t.Context(), second.Node))
			must(t, s.Disarm(t.Context(), second.Node))
			if s.wantStage(ncn.InstallRefused).Fetched != fetched+1 {
				t.Error("Fetched does not count the boot alone")
			}
			s.wantStatus(http.StatusForbidden, "/kickstart/debian.ipxe", "")
		})
	})
}

func TestPublicHandlerCannotSendTheOwnersEvents(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, _ ncn.InstallOrder) {
		for _, e := range []eventType{eventArm, eventAdmit, eventDisarm, journal.ActionCancel} {
			_, err := s.director.report(ctx, "r1", event{Type: e})
			wantKind(t, err, lifecycle.Internal)
		}
	})
}

func TestCheckRefusesOrders(t *testing.T) {
	twins := lifecycle.StaticInventory{{Name: "n1", Addr: nodeAddr}, {Name: "n2", Addr: nodeAddr + ":2222"}}
	for name, change := range map[string]func(*ncn.InstallOrder){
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
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, func(c *Config) { c.Server.Allow = []netip.Prefix{netip.MustParsePrefix("10.77.0.0/24")} })
			o := newOrder("r1")
			must(t, s.Check(t.Context(), ncn.InstallOrder{Node: o.Node})) // as CheckBootable asks
			change(&o)
			if err := s.Check(t.Context(), o); err == nil || lifecycle.KindOf(err).Temporary() {
				t.Errorf("got %v, want a refusal", err)
			}
			s.inRun(o, func(ctx context.Context) {
				if s.Arm(ctx, o) == nil {
					t.Error("Arm accepts the order")
				}
				s.wantStage("")
			})
		})
	}
}

func TestAddressOfAnArmedNodeIsRefused(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		must(t, s.Arm(ctx, o))
		twin := newOrder("r2")
		twin.Node.Name = "n2"
		wantKind(t, s.otherController().Check(t.Context(), twin), lifecycle.Precondition)
	})
}

func TestArmNeedsARunInTheSameJournal(t *testing.T) {
	scenario(t, func(ctx context.Context, t *testing.T, s *site, o ncn.InstallOrder) {
		wantKind(t, s.Arm(t.Context(), o), lifecycle.Invalid)
		wantKind(t, newSite(t).Check(ctx, o), lifecycle.Precondition)
		o.Node.Name = "n2"
		wantKind(t, s.Arm(ctx, o), lifecycle.Invalid)
	})
}

func TestBadConfigurationIsInvalid(t *testing.T) {
	for name, change := range map[string]func(*Config){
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
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, change)
			wantKind(t, s.Check(t.Context(), newOrder("r1")), lifecycle.Invalid)
			wantKind(t, s.Disarm(t.Context(), newOrder("r1").Node), lifecycle.Invalid)
			s.wantStatus(http.StatusServiceUnavailable, "/boot/ipxe", "")
		})
	}
	must(t, newSite(t, func(c *Config) { c.AuthorizedKeys, c.OwnLogin = nil, true }).cfg.Check())
	withOptions := []string{"cert-authority " + loginKey + "\n"}
	must(t, newSite(t, func(c *Config) { c.AuthorizedKeys = withOptions }).cfg.Check())
}

func TestListedNodeGivesAddressAndAttributes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, err := bootsrv.NewIndex([]bootsrv.Node{{
			Name: "n1", Addrs: []netip.Addr{netip.MustParseAddr(nodeAddr)}, Attributes: map[string]string{"rack": "r7"},
		}})
		must(t, err)
		s, o := newSite(t, func(c *Config) { c.Server.Nodes = nodes }), newOrder("r1")
		o.Node.Addr = "192.0.2.1" // for SSH
		s.write("facts.tmpl", "{{.name}} {{.attr.rack}} {{.attr._order}} {{.attr._image_path}}")
		s.wantStatus(http.StatusForbidden, "/kickstart/facts", "")
		s.inRun(o, func(ctx context.Context) {
			must(t, s.Arm(ctx, o))
			if got := s.wantStatus(http.StatusOK, "/kickstart/facts", ""); got != "n1 r7 r1 debian" {
				t.Errorf("got %q", got)
			}
		})
	})
}

func TestAdmittedInstallerDoesNotBeginAfterCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, o := newSite(t), newOrder("job-n1")
		s.inRun(newOrder("job"), func(context.Context) {})
		s.inRun(o, func(ctx context.Context) {
			identity := s.armAndAsk(ctx, o)
			must(t, s.Admit(ctx, o))
			must(t, s.cfg.Journal.Signal(ctx, "job", journal.Request{Action: journal.ActionCancel}))
			s.otherController().wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
			s.wantStage(ncn.InstallAsking)
		})
	})
}
