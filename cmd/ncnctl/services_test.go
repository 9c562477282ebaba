package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRefusalOfAnUndeclaredServiceShowsBothWaysOut(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/var/lib/redis"}}
		redis := o.Machine("worker1").AddService("redis@orders", "/var/lib/redis")
		require.NoError(o.t, redis.SetData("orders"))

		_, stderr := o.expectNoChange(exitRefused, "rebuild worker1 --dry-run")
		require.Contains(o.t, stderr, "{redis@orders.service: /var/lib/redis}")
		require.Contains(o.t, stderr, "archive.services")
		require.Contains(o.t, stderr, "--waive service:redis@orders.service=REASON")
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
