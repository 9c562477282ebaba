package machine

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVolumesScriptWithTheLsOfUutils(t *testing.T) {
	const lsOfUutils = `#!/bin/sh
echo "ls: unknown io error: 'Os { code: 20, kind: NotADirectory, message: \"Not a directory\" }'" >&2
exit 1` // as in 0.0.30, for a path below a file
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{"/bin/findmnt": "#!/bin/sh", "/bin/ls": lsOfUutils, "/file": ""})

	listing := runScriptUnderRoot(t, root, "ncn.volumes", "1\n"+root+"/file/dir\n")

	require.Regexp(t, "\nabsent .*/file/dir\n$", listing)
}
