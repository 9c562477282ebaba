package passhash

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// queueTimeout limits how long a check waits for a free slot.
const queueTimeout = 5 * time.Second

// Config holds the password hash, and limits for the checks.
type Config struct {
	Hash          lifecycle.Secret // "$argon2id$v=19$m=…,t=…,p=…$salt$hash" or "$2b$12$…"
	MaxConcurrent int              // concurrent checks, each with the memory of the hash's parameters; 0 means 2
}

// Checker checks passwords. A Checker is safe for concurrent use.
type Checker struct {
	cfg   Config
	slots chan struct{}
	parse func() (passwordHash, error)
}

// New returns a checker. The first check reports a malformed hash.
func New(cfg Config) *Checker {
	if cfg.MaxConcurrent <= 0 {
		cfg.MaxConcurrent = 2
	}
	return &Checker{
		cfg: cfg, slots: make(chan struct{}, cfg.MaxConcurrent),
		parse: sync.OnceValues(func() (passwordHash, error) { return parseHash(cfg.Hash.Reveal()) }),
	}
}

// Check reports whether the password is correct. Every password, including the empty one, takes the
// same amount of work. Errors: Invalid for a malformed hash; Unavailable when other checks delayed
// this one for longer than 5 s; Canceled and Timeout when ctx ended first.
func (c *Checker) Check(ctx context.Context, password lifecycle.Secret) (bool, error) {
	h, err := c.parse()
	if err != nil {
		return false, lifecycle.Wrap(err, "")
	}

	if err := c.takeSlot(ctx); err != nil {
		return false, lifecycle.Wrap(err, "")
	}
	defer func() { <-c.slots }()

	if err := ctx.Err(); err != nil {
		return false, lifecycle.Wrap(err, "")
	}
	return h.matchesPassword(password), nil
}

// takeSlot takes a free slot, or waits for one until queueTimeout has passed.
func (c *Checker) takeSlot(ctx context.Context) error {
	select {
	case c.slots <- struct{}{}:
		return nil
	default:
	}

	select {
	case c.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(queueTimeout):
		return lifecycle.Unavailable.Errorf("%d passwords are being checked: try again", c.cfg.MaxConcurrent)
	}
}
