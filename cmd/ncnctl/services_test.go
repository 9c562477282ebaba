package main

import (
	"strings"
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

func TestRestorePromptWarnsBeforeReplacingTheDataOfARunningService(t *testing.T) {
	tests := map[string]struct {
		saved, replaced string
		isRunning       bool
	}{
		"running":           {saved: "/srv", replaced: "/srv/redis", isRunning: true},
		"partly saved":      {saved: "/srv/redis/dump.rdb", replaced: "/srv/redis/dump.rdb", isRunning: true},
		"stopped":           {saved: "/srv"},
		"not in the backup": {saved: "/etc", isRunning: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.site.BackupServices = map[string]string{"redis": "/srv/redis"}
				redis := o.Machine("worker1").AddService("redis", "/srv/redis")
				require.NoError(o.t, redis.SetData("orders"))
				redis.Stop()
				o.expect(exitOK, "backup worker1 --path "+tt.saved)
				if tt.isRunning {
					require.NoError(o.t, redis.Start())
				}

				stderr := o.answer("worker1", exitOK, "restore worker1")

				prompt, _, _ := strings.Cut(stderr, "to continue:")
				if tt.replaced == "" {
					require.NotContains(o.t, prompt, "WARNING")
				} else {
					require.Contains(o.t, prompt, "redis is running. The restore will replace its data in "+tt.replaced)
				}
			})
		})
	}
}
