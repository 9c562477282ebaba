package direct

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/power"
)

// DefaultBootTimeout is how long a node may take to fetch its boot script after it was turned on.
const DefaultBootTimeout = 20 * time.Minute

// Config says what nodes boot, and how they are reached. All fields but the last are required.
type Config struct {
	BSS   bss.API
	Power power.Controller
	// WLM is that of the sessions. A node is turned off only while it is drained and idle.
	WLM crus.WLM
	// BMC returns the BMC of a node. Each node needs one of its own.
	BMC func(ctx context.Context, xname string) (power.BMC, error)
	// Images are the boot templates, by the name that a session's UpgradeTemplateID has.
	Images map[string]Image
	// Journal keeps the reboots. It may be that of the sessions.
	Journal     lifecycle.Journal
	BootTimeout time.Duration // Default: [DefaultBootTimeout]
}

// Image is what a node boots, a plain value. The kernel command line replaces that of the node.
type Image struct {
	Kernel string `json:"kernel"`
	Initrd string `json:"initrd"`
	Params string `json:"params"`
}

// Client is a [crus.Boot]. A Client is safe for concurrent use.
type Client struct {
	cfg  Config
	jobs *job.Service
	stop chan struct{}
	asks chan struct{} // a slot for each call of WLM

	mu      sync.Mutex
	driven  map[string]bool // reboots that this process drives
	closed  bool
	driving sync.WaitGroup
}

var _ crus.Boot = (*Client)(nil)

// New returns a client. New does no I/O.
func New(cfg Config) *Client {
	c := &Client{cfg: cfg, stop: make(chan struct{}), asks: make(chan struct{}, 8), driven: map[string]bool{}}
	kind := job.Define(job.Definition[rebootArgs, struct{}]{Rollout: c.make})
	c.jobs = job.New(cfg.Journal, kind).With(lifecycle.WithStop(c.stop))
	return c
}

// Close stops the reboots that this client drives where another one can continue them, and returns when they have stopped.
func (c *Client) Close() {
	c.mu.Lock()
	if !c.closed {
		c.closed = true
		close(c.stop)
	}
	c.mu.Unlock()
	c.driving.Wait()
}

// Template implements [crus.Boot].
func (c *Client) Template(_ context.Context, name string) error {
	_, err := c.image(name)
	return lifecycle.Wrap(err, "direct.Template", "")
}

func (c *Client) image(name string) (Image, error) {
	image, ok := c.cfg.Images[name]
	switch {
	case !ok:
		return image, lifecycle.Errorf(lifecycle.NotFound, "", "", "there is no image %q: add it to Config.Images", name)
	case image.Kernel == "" || image.Initrd == "" || image.Params == "":
		return image, lifecycle.Errorf(lifecycle.Invalid, "", "", "the image %s lacks its kernel, initrd or kernel command line: set all three", name)
	}
	return image, nil
}

// Start implements [crus.Boot].
func (c *Client) Start(ctx context.Context, name, template string, xnames []string) error {
	return lifecycle.Wrap(c.start(ctx, name, template, xnames), "direct.Start", "")
}

func (c *Client) start(ctx context.Context, name, template string, xnames []string) error {
	if c.cfg.BSS == nil || c.cfg.Power == nil || c.cfg.BMC == nil || c.cfg.WLM == nil {
		return lifecycle.Errorf(lifecycle.Invalid, "", "", "set BSS, Power, BMC and WLM of direct.Config")
	}
	if len(xnames) == 0 {
		return lifecycle.Errorf(lifecycle.Invalid, "", "", "no nodes are selected")
	}
	image, err := c.image(template)
	if err != nil {
		return err
	}
	if _, err := c.jobs.Submit(ctx, rebootArgs{name, image, xnames}, job.WithID(name)); err != nil {
		return err
	}
	c.drive(name)
	return nil
}

// drive takes a reboot to its end in the background, unless this or another process does. [Client.Look] tries again.
func (c *Client) drive(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.driven[name] {
		return
	}
	c.driven[name] = true
	c.driving.Go(func() {
		_ = c.jobs.Drive(context.Background(), name) // the journal has what became of each node
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.driven, name)
	})
}

// Look implements [crus.Boot]. A reboot that nobody drives, because its process died, is continued.
func (c *Client) Look(ctx context.Context, name string) (crus.Reboot, error) {
	s, err := c.jobs.Get(ctx, name)
	if err == nil && s.Kind != rebootKind {
		err = lifecycle.Errorf(lifecycle.NotFound, "", "", "%s is no reboot", name)
	}
	if err != nil {
		return crus.Reboot{}, lifecycle.Wrap(err, "direct.Look", "")
	}
	r := crus.Reboot{Since: s.Began, Ended: s.State != lifecycle.Open, Failed: map[string]string{}}
	for _, h := range s.Hosts {
		switch h.State {
		case job.Waiting, job.Running:
		case job.Done:
			r.Booted = append(r.Booted, h.Name)
		default:
			r.Failed[h.Name] = cmp.Or(h.Message, string(h.State))
		}
	}
	if !r.Ended {
		c.drive(name)
	} else if s.State != lifecycle.Done {
		r.Why = s.Message
	}
	return r, nil
}
