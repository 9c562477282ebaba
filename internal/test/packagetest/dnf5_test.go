package packagetest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// dnf5 has an update of shop, and one of web, which is locked. Like dnf 5.4, it accepts
// --downloadonly only after the command, hides a locked package from "repoquery --upgrades"
// (dnf5/commands/repoquery), and succeeds although a %post fails (dnf5/context.cpp).
const dnf5 = `#!/bin/sh
case " $* " in
*" --downloadonly "*"upgrade "*) exit 2 ;;
*" makecache " | *" --downloadonly " | *" repoquery "*" --upgrades ") ;;
*" repolist ") printf '%s\n' 'repo id repo name' 'updates Updates' ;;
*" versionlock list ") printf '%s\n' 'Package name: web' 'evr = 1-1' ;;
*" repoquery "*" web ") echo 'web 2-1' ;;
*" --assumeno upgrade ")
  [ ! -e updated ] || exit 0
  printf '%s\n' 'Package Arch Version Repository Size' 'Upgrading:' ' shop noarch 0:2-1 updates 1.0 KiB' \
    '   replacing shop noarch 0:1-1 updates 1.0 KiB' '' 'Transaction Summary:' ' Upgrading: 1 package'
  echo 'Operation aborted by the user.' >&2
  exit 1 ;;
*" -y upgrade ")
  : >updated
  [ -z "$FAILS" ] || echo '>>> Non-critical error in %post scriptlet: shop-0:2-1.noarch' >&2 ;;
*) exit 2 ;;
esac
`

const rpmForDNF5 = `#!/bin/sh
echo 'web 1-1'
if [ -e updated ]; then echo 'shop 2-1'; else echo 'shop 1-1'; fi
`

func TestExampleActionsWorkWithDNF5(t *testing.T) {
	bin := t.TempDir()
	for name, text := range map[string]string{"dnf": dnf5, "dnf5": dnf5, "rpm": rpmForDNF5} {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte(text), 0o755))
	}
	for _, name := range []string{"awk", "grep", "sed", "sort"} { // and no real package manager
		path, err := exec.LookPath(name)
		require.NoError(t, err)
		require.NoError(t, os.Symlink(path, filepath.Join(bin, name)))
	}

	tests := map[string]struct{ mode, fails, want string }{
		"list":     {mode: "list", want: `^packages: 1 pending \(shop\); 1 held back \(web\)\n$`},
		"download": {mode: "download", want: `^$`},
		"install":  {mode: "install", want: `\npackages: 1 changed \(shop\); 1 held back \(web\)\n$`},

		"a package's script fails": {mode: "install", fails: "yes", want: `shop.*\na script has failed\n$`},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			sh := exec.CommandContext(t.Context(), "/bin/sh", "-c", readScript(t))
			sh.Dir, sh.Env = t.TempDir(), []string{"PATH=" + bin, "FAILS=" + tt.fails}
			sh.Stdin = strings.NewReader("guard=true\nmode=" + tt.mode + "\n")

			out, err := sh.CombinedOutput()

			require.Equal(t, tt.fails != "", err != nil, "%s", out)
			require.Regexp(t, tt.want, string(out))
		})
	}
}
