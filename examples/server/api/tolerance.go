package api

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/ncn"
)

// ClusterTolerance tells how many more nodes may fail. A service that the site lacks is missing.
type ClusterTolerance struct {
	Etcd *Tolerance `json:"etcd,omitempty"` // masters; below 0, the quorum is lost
	Ceph *Tolerance `json:"ceph,omitempty"` // storage nodes; 1 means at least 1
}

// Tolerance has a number of nodes, or the reason why the number is unknown.
type Tolerance struct {
	Nodes *int   `json:"nodes,omitempty"`
	Error string `json:"error,omitempty"`
}

const (
	toleranceMaxAge  = 5 * time.Second // bounds the commands that readers can cause on storage nodes
	toleranceTimeout = 30 * time.Second
)

// toleranceCache has the last response. Its lock is a channel, so that a request can stop waiting.
type toleranceCache struct {
	lock     chan struct{}
	response ClusterTolerance
	expires  time.Time
}

func (s *Server) getCachedFaultTolerance(c *apiCall, _ none) (ClusterTolerance, error) {
	ctx, cache := c.Context(), &s.tolerance
	select {
	case cache.lock <- struct{}{}:
		defer func() { <-cache.lock }()
	case <-ctx.Done():
		return ClusterTolerance{}, fmt.Errorf("stopped while waiting for etcd and Ceph: %w", ctx.Err())
	}
	if !time.Now().Before(cache.expires) {
		cache.response = s.fetchEtcdCephTolerance(ctx)
		cache.expires = time.Now().Add(toleranceMaxAge)
	}
	return cache.response, nil
}

func (s *Server) fetchEtcdCephTolerance(ctx context.Context) (t ClusterTolerance) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), toleranceTimeout) // other callers share the response
	defer cancel()
	var wg sync.WaitGroup
	if s.Site.Etcd != nil {
		wg.Go(func() {
			members, err := s.Site.Etcd.Members(ctx)
			t.Etcd = newTolerance(etcd.FaultTolerance(members), err)
		})
	}
	if nodes, err := ncn.CephTolerance(ctx, s.Site); !errors.Is(err, lifecycle.NotFound) {
		t.Ceph = newTolerance(nodes, err)
	}
	wg.Wait()
	return t
}

func newTolerance(nodes int, err error) *Tolerance {
	if err != nil {
		return &Tolerance{Error: err.Error()}
	}
	return &Tolerance{Nodes: &nodes}
}
