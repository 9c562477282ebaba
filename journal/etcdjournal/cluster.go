package etcdjournal

import (
	"cmp"
	"context"
	"net/url"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Members returns the members of the journal's etcd.
func (j *Journal) Members(ctx context.Context) (members []journal.Member, err error) {
	err = j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) error {
		list, err := c.MemberList(ctx)
		if err != nil {
			return err
		}

		for _, m := range list.Members {
			members = append(members, journal.Member{
				Name: m.Name, Addrs: hostsOfURLs(slices.Concat(m.PeerURLs, m.ClientURLs)), EtcdID: m.ID,
			})
		}
		return nil
	})
	return members, lifecycle.Wrap(err, "")
}

func hostsOfURLs(urls []string) (hosts []string) {
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil && u.Host != "" {
			hosts = append(hosts, u.Host)
		}
	}
	return hosts
}

// defaultQuota is the default of etcd's --quota-backend-bytes.
const defaultQuota = 2 << 30

// SizeAndQuota returns the size of one member's database, and its quota, in bytes. etcd before 3.6
// does not report its quota, so SizeAndQuota then returns etcd's default of 2 GiB. While etcd
// rejects writes because of its quota, SizeAndQuota returns the sizes together with the error of
// such a write.
func (j *Journal) SizeAndQuota(ctx context.Context) (size, quota int64, err error) {
	err = j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) error {
		server := etcdserverpb.NewMaintenanceClient(c.ActiveConnection())
		status, err := server.Status(ctx, &etcdserverpb.StatusRequest{})
		if err != nil {
			return err
		}
		size, quota = status.GetDbSize(), cmp.Or(status.GetDbSizeQuota(), defaultQuota)

		active, err := server.Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_GET})
		for _, alarm := range active.GetAlarms() { // the alarm persists after a defragmentation
			if alarm.Alarm == etcdserverpb.AlarmType_NOSPACE {
				return quotaExceededError()
			}
		}
		return err
	})
	return size, quota, lifecycle.Wrap(err, "")
}
