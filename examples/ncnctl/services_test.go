package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRefusalOfAnUndeclaredServiceShowsBothWaysOut(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		o.site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/var/lib/redis"}}
		redis := o.Machine("worker1").AddService("redis@orders", "/var/lib/redis")
		require.NoError(o.t, redis.SetData("orders"))

		_, said := o.expectNoChange(exitRefused, "rebuild worker1 --dry-run")
		require.Contains(o.t, said, "{redis@orders.service: /var/lib/redis}")
		require.Contains(o.t, said, "archive.services")
		require.Contains(o.t, said, "--waive service:redis@orders.service=REASON")
		o.expectNoChange(exitOK, "rebuild worker1 --dry-run --waive service:redis@orders.service=cache")

		o.site.BackupServices = map[string]string{"redis@orders.service": "/var/lib/redis"}
		plan, _ := o.expectNoChange(exitOK, "rebuild worker1 --dry-run")
		require.Contains(o.t, plan, "redis@orders.service", "the operator learns what will be stopped")

		o.expect(exitOK, "rebuild worker1 --confirm worker1")
		data, err := redis.Data()
		require.NoError(o.t, err)
		require.Equal(o.t, "orders", data)
	})
}
