package releasetest_test

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// This podman builds nothing. It checks that the context has what the Containerfile copies.
const fakePodman = `#!/bin/sh -e
case $1 in
  build) echo "$3" >platform; cd "$8"; ls $(sed -n 's/^COPY \(.*\) [^ ]*$/\1/p' "$5") >/dev/null ;;
  save) echo "$4 $(cat platform)" >"$3"; rm platform ;;
esac
`

func TestReleaseSavesAnImageForEachLinuxArchive(t *testing.T) {
	if _, err := exec.LookPath("sha256sum"); err != nil {
		t.Skip("the release workflow runs on Linux")
	}
	u := newMaintainer(t)
	require.NoError(t, os.WriteFile(u.dir+"/podman", []byte(fakePodman), 0o700))
	u.run(`set -e; mkdir .ci dist; cp "$ROOT"/.ci/{image,changelog} .ci; echo '## 1.2.3' >CHANGELOG.md
		for name in lifecycle_1.2.3_{linux_amd64,linux_arm64,darwin_arm64}; do
			mkdir $name; cp -R "$ROOT/cmd/ncnctl/deploy" $name; touch $name/{ncnctl,LICENSE,THIRD_PARTY_LICENSES}
			tar -czf dist/$name.tar.gz $name
		done`)

	u.run(`PATH=$PWD:$PATH bash .ci/image`)

	require.Equal(t, "ncnctl:1.2.3 linux/amd64\nncnctl:1.2.3 linux/arm64", u.run("gzip -dc dist/ncnctl-image_1.2.3_*"))
	require.Equal(t, "ncnctl-image_1.2.3_linux_amd64.tar.gz: OK\nncnctl-image_1.2.3_linux_arm64.tar.gz: OK",
		u.run("cd dist && sha256sum -c SHA256SUMS"))
}
