package netboot

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/installertest"
)

func TestConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, order := newSite(t), newOrder("")
		order.Image = &ncn.ImageRef{Path: "el", Version: "9"}
		var identity string

		installertest.Run(t, installertest.Harness{
			Installer: s.Installer, Journal: s.cfg.Journal, Order: order, Other: lifecycle.Node{Name: "n2"},
			Boot: func(context.Context) error {
				identity = s.boot()
				s.wantStatus(http.StatusServiceUnavailable, "/boot/begin", identity+rightMachine)
				return nil
			},
			Fail: func(context.Context) error {
				s.wantStatus(http.StatusOK, "/boot/begin", identity+rightMachine)
				s.wantStatus(http.StatusOK, "/boot/failed", identity+"reason no space left\n")
				return nil
			},
		})
	})
}
