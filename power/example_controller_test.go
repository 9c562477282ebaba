package power_test

import (
	"context"
	"fmt"
	"log"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// pdu is a switched power strip. BMC.Host names an outlet. A real one would send requests.
type pdu struct {
	mu      sync.Mutex
	outlets map[string]power.State
}

func (p *pdu) State(ctx context.Context, bmc power.BMC) (power.State, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch state := p.outlets[bmc.Host]; {
	case ctx.Err() != nil:
		return "", lifecycle.Canceled.Errorf("%w", ctx.Err())
	case state == "":
		return "", lifecycle.Invalid.Errorf("the PDU has no outlet %q", bmc.Host)
	default:
		return state, nil
	}
}

func (p *pdu) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	if a != power.ActionOn && a != power.ActionOff {
		return lifecycle.Invalid.Errorf("an outlet cannot do %q", a)
	}
	if _, err := p.State(ctx, bmc); err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.outlets[bmc.Host] = power.State(a) // return Unknown if a request was sent, and got no response
	return nil
}

func (*pdu) BootOverride(context.Context, power.BMC) (power.Boot, error) {
	return power.Boot{}, lifecycle.Invalid.Errorf("an outlet has no boot override")
}

func (*pdu) SetBoot(context.Context, power.BMC, power.Boot) error {
	return lifecycle.Invalid.Errorf("an outlet has no boot override")
}

func (*pdu) SystemUUID(context.Context, power.BMC) (string, error) { return "", nil }

func (*pdu) CheckWritePermitted(context.Context, power.BMC) error { return nil }

// printingTB stands in for the *testing.T of your test.
type printingTB struct{}

func (printingTB) Context() context.Context          { return context.Background() }
func (printingTB) Helper()                           {}
func (printingTB) Errorf(format string, args ...any) { fmt.Printf(format+"\n", args...) }
func (printingTB) Fatalf(format string, args ...any) { log.Panicf(format, args...) }

// A Controller for a switched PDU, and its conformance test.
func ExampleController() {
	ctl := &pdu{outlets: map[string]power.State{"pdu1/3": power.Off}}
	outlet := power.BMC{Host: "pdu1/3"}

	powertest.Run(printingTB{}, powertest.Harness{
		Controller: ctl, BMC: outlet, NoCycle: true, ResetIgnored: true, NoSoftOff: true, LosesBoot: true,
	})

	fmt.Println(ctl.State(context.Background(), outlet))
	// Output: on <nil>
}
