package etcdv3

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/etcdconn"
)

// view is the cluster as its members see it.
type view struct {
	tls     *tls.Config
	members []*etcdserverpb.Member
	answers []answer
}

// answer is the answer of one endpoint.
type answer struct {
	endpoint string
	cluster  uint64
	member   uint64 // 0 if the endpoint does not answer
	members  []*etcdserverpb.Member
	alarms   string
	err      error // why the member takes no part in the cluster
}

// look asks every endpoint, and then the client URLs of members that none of them has led to.
func (c *Client) look(ctx context.Context) (view, error) {
	secure, err := c.login().TLS(ctx, c.cfg.Endpoints)
	if err != nil {
		return view{}, err
	}
	v := view{tls: secure, answers: c.askAll(ctx, c.cfg.Endpoints, secure)}
	if err := ctx.Err(); err != nil {
		return v, err
	}
	first := slices.IndexFunc(v.answers, func(a answer) bool { return a.err == nil })
	if first < 0 {
		return v, noQuorum(v.answers)
	}
	for _, a := range v.answers {
		if a.err == nil && a.cluster != v.answers[first].cluster {
			return v, lifecycle.Errorf(lifecycle.Conflict, "", "", "%s and %s belong to different etcd clusters: find out which one is wrong, and stop etcd there",
				v.answers[first].endpoint, a.endpoint)
		}
	}
	v.members = v.answers[first].members
	var urls []string
	for _, m := range v.members {
		if v.answerOf(m.ID) == nil {
			urls = append(urls, m.ClientURLs...)
		}
	}
	v.answers = append(v.answers, c.askAll(ctx, urls, secure)...)
	return v, ctx.Err()
}

// answerOf returns the answer of a member, or nil.
func (v view) answerOf(id uint64) *answer {
	for i, a := range v.answers {
		if a.member == id {
			return &v.answers[i]
		}
	}
	return nil
}

// noQuorum is the error when no endpoint takes part in a cluster.
func noQuorum(answers []answer) error {
	var said []string
	kind := lifecycle.KindOf(answers[0].err)
	for _, a := range answers {
		said = append(said, fmt.Sprintf("%s: %v", a.endpoint, a.err))
		if lifecycle.KindOf(a.err) != kind {
			kind = lifecycle.Unavailable
		}
	}
	if kind == lifecycle.Timeout {
		kind = lifecycle.Unavailable
	}
	return lifecycle.Errorf(kind, "", "", "etcd has no quorum, or cannot be reached: %s", strings.Join(said, "; "))
}

func (c *Client) askAll(ctx context.Context, endpoints []string, secure *tls.Config) []answer {
	answers := make([]answer, len(endpoints))
	var wg sync.WaitGroup
	for i, endpoint := range endpoints {
		wg.Go(func() { answers[i] = c.ask(ctx, endpoint, secure) })
	}
	wg.Wait()
	return answers
}

func (c *Client) ask(ctx context.Context, endpoint string, secure *tls.Config) answer {
	a := answer{endpoint: endpoint}
	a.err = c.with(ctx, endpoint, secure, func(ctx context.Context, client *clientv3.Client) error {
		maintenance := clientv3.NewMaintenanceFromMaintenanceClient(etcdserverpb.NewMaintenanceClient(client.ActiveConnection()), client)
		status, err := maintenance.Status(ctx, endpoint) // answers without a quorum too
		if err != nil {
			return err
		}
		a.cluster, a.member = status.Header.GetClusterId(), status.Header.GetMemberId()
		for _, problem := range status.Errors {
			if strings.Contains(problem, "alarm:") {
				a.alarms += strings.Join(strings.Fields(problem), " ") + "; see etcdctl alarm list"
			}
		}
		if _, err := client.Get(ctx, "health"); err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
			return err
		}
		list, err := client.MemberList(ctx)
		if err != nil {
			return err
		}
		a.members = list.Members
		return nil
	})
	return a
}

// with calls f with a client for one endpoint. The kind of the error is right for a read.
func (c *Client) with(ctx context.Context, endpoint string, secure *tls.Config, f func(context.Context, *clientv3.Client) error) error {
	client, err := dial(endpoint, secure)
	if err != nil {
		return lifecycle.Errorf(lifecycle.Invalid, "", "", "%w", err)
	}
	defer func() { _ = client.Close() }()
	call, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	err = f(call, client)
	if err != nil && ctx.Err() == nil && (call.Err() != nil || etcdconn.Code(err) == codes.DeadlineExceeded) { // gRPC's timer may be the first
		return lifecycle.Errorf(lifecycle.Timeout, "", "", "no answer in %v", c.cfg.Timeout)
	}
	return c.login().Explain(err)
}
