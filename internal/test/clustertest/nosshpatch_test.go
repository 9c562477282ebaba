package clustertest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The package restarts the runtime of the pod through which it is being installed. That ends the
// connection, and must not end apt.
func (c *cluster) patchWithAPackageThatRestartsContainerd(t *testing.T) {
	const readStart = "systemctl show -P InvocationID containerd"
	n3, packages := c.guests[2], webPool{cluster: c}
	packages.buildPackage(t, "n3/runtime.deb", "runtime", 1, "true")
	c.runOn(t, n3, `dpkg --install /runtime.deb
		rm -f /etc/apt/apt.conf.d/*mmdebstrap
		echo 'deb [trusted=yes] http://`+mirrorAddr+` ./' >/etc/apt/sources.list`)
	packages.startMirror(t, mirrorAddr, packages.buildPackage(t, "mirror/runtime.deb", "runtime", 2,
		"echo began >>/etc/updated; systemctl restart containerd; echo ended >>/etc/updated"))
	started := c.runOn(t, n3, readStart)

	out := c.runNcnctl(t, "maintain n3 --action patch --confirm n3")

	require.Contains(t, out, "1 changed (runtime)")
	require.Equal(t, "began\nended\n", readFile(t, c.filePath("n3/etc/updated")))
	require.Equal(t, "installed 2", c.runOn(t, n3, "dpkg-query -Wf '${db:Status-Status} ${Version}' runtime"))
	require.NotEqual(t, started, c.runOn(t, n3, readStart))
}
