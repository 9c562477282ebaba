package direct

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/power"
)

// The kinds of the runs in the journal.
const (
	rebootKind = "crus.direct"      // of several nodes
	nodeKind   = "crus.direct.node" // of one of them
)

const (
	shutdownTime = 2 * time.Minute // for the operating system, before it is turned off
	poll         = 5 * time.Second
)

// rebootArgs is what the journal keeps of a reboot.
type rebootArgs struct {
	Name  string   `json:"name"`
	Image Image    `json:"image"`
	Nodes []string `json:"nodes"`
}

// JobKind implements job.Spec.
func (rebootArgs) JobKind() string { return rebootKind }

// nodeFacts is what the plan of a node found out.
type nodeFacts struct {
	BMC     power.BMC `json:"bmc"`
	Fetched int64     `json:"fetched"` // when the node fetched its boot script last
}

// make returns the rollout that reboots all nodes at once.
func (c *Client) make(_ string, a rebootArgs, _ struct{}) (*rollout.Rollout, error) {
	return &rollout.Rollout{
		ReadOnly: true, // claims nothing: the session has the nodes
		Hosts:    a.Nodes, Poll: poll,
		Policy: rollout.Policy{Width: len(a.Nodes), Budget: rollout.Budget{Total: rollout.Amount{Percent: 100}}},
		Plan: func(ctx context.Context, xname string) (*lifecycle.Plan, error) {
			bmc, err := c.cfg.BMC(ctx, xname)
			if err != nil {
				return nil, err
			}
			fetched, err := c.cfg.BSS.LastFetch(ctx, xname, bss.BootScript)
			return c.plan(xname, a.Image, nodeFacts{bmc, fetched}), err
		},
		Planner: func(_ context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
			var n nodeArgs
			var f nodeFacts
			if err := errors.Join(json.Unmarshal(args, &n), json.Unmarshal(facts, &f)); err != nil || kind != nodeKind {
				return nil, lifecycle.Errorf(lifecycle.Invalid, "direct", "", "a run of the kind %q is no reboot of a node", kind)
			}
			return c.plan(n.Node, n.Image, f), nil
		},
	}, nil
}

type nodeArgs struct {
	Node  string `json:"node"`
	Image Image  `json:"image"`
}

func (c *Client) plan(xname string, image Image, f nodeFacts) *lifecycle.Plan {
	args, _ := json.Marshal(nodeArgs{xname, image}) // strings and numbers
	facts, _ := json.Marshal(f)
	is := func(want power.State) func(context.Context) (bool, error) {
		return func(ctx context.Context) (bool, error) {
			got, err := c.cfg.Power.State(ctx, f.BMC)
			return err == nil && got == want, err
		}
	}
	told := func(ctx context.Context) power.Option {
		return power.WithProgress(func(what, why string) { lifecycle.Notify(ctx, what, why) })
	}
	return &lifecycle.Plan{
		Kind: nodeKind, Target: xname, Args: args, Facts: facts,
		Steps: []lifecycle.Step{
			{ID: "boot-parameters", Summary: "boot " + image.Kernel + " next", Effect: lifecycle.Idempotent,
				Do: func(ctx context.Context) error { return c.setImage(ctx, xname, image) }},
			{ID: "boot-device", Summary: "boot from the network, once", Effect: lifecycle.Idempotent,
				Do: func(ctx context.Context) error {
					return power.SetBoot(ctx, c.cfg.Power, f.BMC, power.Boot{Device: power.PXE, EFI: true}, told(ctx))
				}},
			{ID: "power-off", Summary: "shut the node down", Effect: lifecycle.Idempotent, Done: is(power.Off),
				Timeout: c.bootTimeout() + lifecycle.DefaultStepTimeout,
				Do: func(ctx context.Context) error {
					if err := c.waitIdle(ctx, xname); err != nil {
						return err
					}
					return power.TurnOff(ctx, c.cfg.Power, f.BMC, power.WithSoftFirst(shutdownTime), told(ctx))
				}},
			{ID: "power-on", Summary: "turn the node on", Effect: lifecycle.Idempotent, Done: is(power.On),
				Do: func(ctx context.Context) error { return power.TurnOn(ctx, c.cfg.Power, f.BMC, told(ctx)) }},
			{ID: "boot-script", Summary: "wait until the node has fetched its boot script", Effect: lifecycle.Read, Timeout: c.bootTimeout() + time.Minute,
				Do: func(ctx context.Context) error {
					return lifecycle.Wait(ctx, xname+" to fetch its boot script", poll, c.bootTimeout(), func(ctx context.Context) (bool, string, error) {
						last, err := c.cfg.BSS.LastFetch(ctx, xname, bss.BootScript)
						return last != f.Fetched, "not fetched since the node was turned on", err
					})
				}},
		},
	}
}

// waitIdle waits until no job runs on the node or can begin there: somebody may have returned the node to service since the reboot
// was begun. The session, which sees that too, drains the node again.
func (c *Client) waitIdle(ctx context.Context, xname string) error {
	err := lifecycle.Wait(ctx, xname+" to be drained and idle", poll, c.bootTimeout(), func(ctx context.Context) (bool, string, error) {
		if err := lifecycle.SafePoint(ctx); err != nil {
			return false, "", err
		}
		c.asks <- struct{}{}
		defer func() { <-c.asks }()
		nodes, err := c.cfg.WLM.Nodes(ctx, []string{xname})
		if err != nil || len(nodes) != 1 {
			return false, "the workload manager does not know the node", err
		}
		return nodes[0].Drained && nodes[0].Idle, nodes[0].State, nil
	})
	if err != nil {
		return err
	}
	return lifecycle.CheckLease(ctx)
}

func (c *Client) bootTimeout() time.Duration {
	if c.cfg.BootTimeout > 0 {
		return c.cfg.BootTimeout
	}
	return DefaultBootTimeout
}

// setImage refuses management nodes, whose disks depend on their boot parameters.
func (c *Client) setImage(ctx context.Context, xname string, image Image) error {
	update := func() error {
		return bss.Update(ctx, c.cfg.BSS, xname, func(e *bss.Entry) error {
			if strings.Contains(e.Params, "metal.") {
				return lifecycle.Errorf(lifecycle.Precondition, "", xname, "this is a management node, by its boot parameters: take it out of the group")
			}
			e.Kernel, e.Initrd, e.Params = image.Kernel, image.Initrd, image.Params
			return nil
		})
	}
	err := update()
	if errors.Is(err, lifecycle.NotFound) { // the node has no entry yet
		if err = c.cfg.BSS.Put(ctx, bss.Entry{Hosts: []string{xname}, Kernel: image.Kernel, Initrd: image.Initrd, Params: image.Params}); err == nil {
			err = update()
		}
	}
	return err
}
