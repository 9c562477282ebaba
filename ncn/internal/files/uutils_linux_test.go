package files

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup/dirstore"
)

// uutilsMv imitates the mv of uutils 0.0.30, as in Debian 13, which follows links when it checks
// its arguments. It cannot move a file named "stuck".
const uutilsMv = `#!/bin/sh
move() { [ "${1##*/}" != stuck ] && /bin/mv -fT "$1" "$2"; }
if [ "$1" = -fT ]; then
  [ ! -d "$3" ] && move "$2" "$3" || { echo "cannot move $2" >&2; exit 1; }
  exit
fi
shift
status=0
for file; do
  [ "$file" = ./ ] || { [ -e "$file" ] && move "$file" "./${file##*/}"; } || status=1
done
exit $status`

func TestRestoreWithTheMvOfUutils(t *testing.T) {
	tests := map[string]struct{ saved, damage, wantError string }{
		"missing link":              {damage: "rm link file"},
		"link to a file":            {damage: "ln -sfn file link"},
		"link to a directory":       {damage: "ln -sfn cache link"},
		"file that cannot be moved": {saved: "touch stuck", damage: "ln -sfn cache stuck", wantError: "cannot move"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			r := backUpDataOfAUser(t, toolbox{name: "sh", shell: []string{"/bin/sh"}})
			r.tree = tree{r.pathOf("home/data")}
			r.shell(t, "ln -s cache/deep link; "+tt.saved) // the link has no target while it is staged
			r.backup.Store = dirstore.New(dirstore.Config{Dir: t.TempDir()})
			r.backUp(t)
			r.shell(t, tt.damage)
			bin := tree{t.TempDir()}
			bin.putEntry(t, "mv", uutilsMv, 0o700, 0)
			runner := r.newRunner()
			runner.path = bin.dir + ":" + os.Getenv("PATH")

			err := r.runRestore(t.Context(), runner)

			if tt.wantError != "" {
				require.ErrorContains(t, err, tt.wantError)
				require.Equal(t, "cache\n", r.shell(t, "readlink stuck"), "the old version stays")
				return
			}
			require.NoError(t, err)
			require.Equal(t, "cache/deep\nfile\n", r.shell(t, "readlink link; ls file"))
		})
	}
}
