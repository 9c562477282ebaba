package itest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn"
)

// ncn.Backup saves a node's files through the real sshd and tar to a real S3 server. ncn.Restore
// then detects and repairs each kind of damage.
func TestBackupAndRestoreOfANode(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	n.site.Exec = n.exec // runs the real backup script, because this node gets its own /root
	n.site.Backups = startGateway(t).newStore(t)
	_, initErr := backup.InitStore(t.Context(), n.site.Backups)
	require.NoError(t, initErr)

	var progress []string
	n.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventWait {
			progress = append(progress, e.Detail)
		}
	}

	run := func(operation func() error) {
		n.runs++
		require.NoError(t, operation())
	}
	host := n.site.Host("ncn-w001")
	restore := func() error { return ncn.Restore(testContext(t), host) }
	files := func() string {
		return n.runInNamespace(t, `cd /root
find . -printf '%p %M %U:%G %l\n' | sort
find . -type f -exec sha256sum {} + | sort`)
	}

	n.runInNamespace(t, `mount -t tmpfs -o mode=700 none /root
cd /root
mkdir -m 750 .ssh .ssh/keys .ssh/empty
head -c 3000000 /dev/urandom >.ssh/large
echo ops >.ssh/authorized_keys
echo key >.ssh/keys/id
ln .ssh/keys/id .ssh/hard
ln -s keys/id .ssh/id
ln -s /root/.ssh/large .ssh/absolute
chown -h 12:34 .ssh/keys .ssh/id .ssh/large
chmod 2770 .ssh/keys`)
	before := files()

	run(func() error { return ncn.Backup(testContext(t), host) })
	run(restore)
	require.Empty(t, progress, "there is nothing to restore")

	damages := []string{
		"rm -r /root/.ssh",
		"chmod 700 /root/.ssh/keys",
		"chown 0 /root/.ssh/keys",
		"chmod 600 /root/.ssh/keys/id",
		"rmdir /root/.ssh/empty",
		"ln -sfn large /root/.ssh/id",
		"rm /root/.ssh/absolute; touch /root/.ssh/absolute",
		"echo x >>/root/.ssh/large",
	}
	for _, damage := range damages {
		n.runInNamespace(t, damage)
		require.NotEqual(t, before, files(), damage)

		progress = nil
		run(restore)
		require.Equal(t, before, files(), damage)
		require.Len(t, progress, 1, damage)
	}

	require.Equal(t, []string{"the files of ncn-w001: added: 0, replaced: 1, the same: 2"}, progress)
}
