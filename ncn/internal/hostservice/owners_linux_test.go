package hostservice

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// newSystem is a new installation beneath a directory. Its database "app" keeps its data in
// lib/data, and had the account "app" on the old system.
type newSystem struct {
	t    *testing.T
	root string
	db   Database

	accountID int    // of "app" on this system
	standIns  string // shell functions that replace programs
}

func installSystem(t *testing.T, accountID int) *newSystem {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	_, root := newLocalMachine(t)
	db := Database{Unit: "app", Dir: root + "/lib/data", User: "app"}
	return &newSystem{t: t, root: root, db: db, accountID: accountID}
}

func (s *newSystem) machine() machine.Machine {
	prelude := fmt.Sprintf("id() { [ \"$3\" = app ] && echo %d; }\n%s\nset -euf", s.accountID, s.standIns)
	replace := []string{"set -euf", prelude, "/var/lib/lifecycle/files", s.root + "/mark"}
	return machine.Machine{Exec: localShell{root: s.root, replace: replace}}
}

// shell runs a script, in which "put ID PATH..." creates directories with that owner and group.
func (s *newSystem) shell(script string) string {
	const put = `put() { id=$1; shift; install -d -o "$id" -g "$id" "$@"; }; `
	cmd := exec.CommandContext(s.t.Context(), "sh", "-ec", put+script)
	cmd.Dir = s.root
	out, err := cmd.CombinedOutput()
	require.NoError(s.t, err, "%s", out)
	return strings.Join(strings.Fields(string(out)), " ")
}

func (s *newSystem) stop() {
	_, err := Stop(s.t.Context(), s.machine(), s.db)
	require.NoError(s.t, err)
}

func (s *newSystem) fixOwners() error { return FixOwners(s.t.Context(), s.machine(), []Database{s.db}) }

// The image creates the service's account, but not its directory.
func TestRestoredDirectoryBelongsToTheServicesNewAccount(t *testing.T) {
	for name, oldID := range map[string]string{"system account": "101", "ordinary account": "1001"} {
		t.Run(name, func(t *testing.T) {
			s := installSystem(t, 102)
			s.stop()
			s.shell("put " + oldID + " lib/data lib/data/table")
			s.stop() // before the kept disks are mounted

			require.NoError(t, s.fixOwners())

			require.Equal(t, "102 102", s.shell("stat -c %u lib/data lib/data/table"))
		})
	}

	t.Run("the node was dead, so only its unit names the account", func(t *testing.T) {
		s := installSystem(t, 102)
		s.db.User = ""
		s.standIns = `systemctl() { case $2 in *=User) echo app ;; *) echo not-found ;; esac; }`
		s.stop()
		s.shell("put 101 lib/data")

		require.NoError(t, s.fixOwners())

		require.Equal(t, "102", s.shell("stat -c %u lib/data"))
	})
}

// In the new image, the name of the directory's owner has the ID of another user's files.
func TestRebuildDoesNotMergeTheOwnersOfAnExport(t *testing.T) {
	// NFS clients and containers do not use the node's accounts.
	for unit, want := range map[string]string{"nfs-server": "1000 1001", "docker": "1000 1001", "smbd": "1001 1000"} {
		t.Run(unit, func(t *testing.T) {
			s := installSystem(t, 1001)
			s.db.Unit = unit
			s.shell("put 0 lib/data")
			s.stop()
			s.shell("put 1000 lib/data lib/data/first; put 1001 lib/data/second")

			require.NoError(t, s.fixOwners())

			require.Equal(t, want, s.shell("stat -c %u lib/data/first lib/data/second"))
		})
	}
}

func TestFixOwnersCanBeRepeated(t *testing.T) {
	for name, interruption := range map[string]string{
		"before the configuration": `find() { case $1 in */etc) exit 1 ;; esac; command find "$@"; }`,
		"before the other user":    `xargs() { exit 1; }`,
		"before the directory":     `chown() { exit 1; }`,
		"before the last group":    `chgrp() { exit 1; }`,
		"after the end":            `trap 'exit 1' EXIT`,
	} {
		t.Run(name, func(t *testing.T) {
			s := installSystem(t, 103) // The image's directory counts, rather than the old name.
			s.db.Owned = []string{s.root + "/lib", s.root + "/etc"}
			s.shell("put 102 lib/data etc/default")
			s.stop()
			s.shell("put 101 lib lib/data lib/data/table etc; put 102 lib/data/other")
			s.standIns = interruption
			require.Error(t, s.fixOwners())

			s.standIns = ""
			require.NoError(t, s.fixOwners())

			require.Equal(t, "102:102", s.shell("stat -c %u:%g lib lib/data lib/data/table etc etc/default | uniq"))
			require.Equal(t, "101:101", s.shell("stat -c %u:%g lib/data/other"))
		})
	}
}

func TestFixOwnersLeavesWhatAnActionGaveToTheNewAccount(t *testing.T) {
	s := installSystem(t, 102)
	s.stop()
	s.shell("put 101 lib/data; touch -d '1 minute ago' mark; put 102 lib/data/keys")

	require.NoError(t, s.fixOwners())

	require.Equal(t, "102 102", s.shell("stat -c %u lib/data lib/data/keys"))
}

// Changing the owner makes a file newer than the mark that every restore leaves.
func TestFixOwnersKeepsGroupsApartAfterARestore(t *testing.T) {
	s := installSystem(t, 102)
	s.shell("put 102 lib/data")
	s.stop()
	s.shell("put 101 lib/data lib/data/table; put 102 lib/data/other; echo returning backup image >mark")
	s.shell(`until touch now && [ -n "$(find now -newer mark)" ]; do :; done`) // File times are coarse.

	require.NoError(t, s.fixOwners())

	require.Equal(t, "102:102 101:101", s.shell("stat -c %u:%g lib/data/table lib/data/other"))
}

// A reboot empties /run, so the node no longer knows who owned the image's directory.
func TestFixOwnersAfterARebootThatFollowsTheRestore(t *testing.T) {
	s := installSystem(t, 102)
	s.shell("put 102 lib/data")
	s.stop()
	s.shell("put 101 lib/data lib/data/table; echo returning backup image >mark")
	s.shell("rm -r run")
	s.stop()

	require.NoError(t, s.fixOwners())

	require.Equal(t, "102 102", s.shell("stat -c %u lib/data lib/data/table"))
}

// The service's account owns the parent of its directory, as with /var/lib/postgresql/15/main.
func TestFixOwnersFollowsOnlyTheLinksOfRoot(t *testing.T) {
	tests := map[string]struct{ link, want string }{
		"a user's link":             {"ln -s ../other/data lib; chown -h 102 lib/data", "101 101"},
		"a user's link in a parent": {"rmdir lib; ln -s other lib; chown -h 102 . lib", "101 101"},
		"a user's link behind root's": {
			"ln -s hop lib/data; ln -s ../other/data lib/hop; chown -h 102 lib/hop",
			"101 101",
		},
		"a link that only root could create": {"rmdir lib; ln -s other lib; chown -h 102 lib", "102 102"},
		"root's link":                        {"ln -s ../other/data lib", "102 102"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := installSystem(t, 102)
			s.stop()
			s.shell("put 102 lib; put 101 other/data other/data/table; " + tt.link)

			err := s.fixOwners()

			require.Equal(t, tt.want, s.shell("stat -c %u other/data other/data/table"))
			require.Equal(t, tt.want == "101 101", err != nil, "error: %v", err)
		})
	}
}

func skipWithout(t *testing.T, program string) {
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("SKIPPED: %s is not installed", program)
	}
}

func TestFixOwnersRenumbersACLs(t *testing.T) {
	skipWithout(t, "setfacl")
	for name, interruption := range map[string]string{"at once": "", "repeated": "chown() { exit 1; }"} {
		t.Run(name, func(t *testing.T) {
			s := installSystem(t, 102)
			s.shell("put 102 lib/data")
			s.stop()
			s.shell(`put 101 lib/data; put 0 'lib/data/a\n b'
				setfacl -m u:101:rw,u:102:r,u:7:x,g:101:r,d:u:101:w lib/data lib/data/a*`)
			s.standIns = interruption
			_ = s.fixOwners()
			s.standIns = ""

			require.NoError(t, s.fixOwners())

			const want = "user:7:--x user:101:r-- user:102:rw- group:102:r-- default:user:102:-w-"
			require.Equal(t, want+" "+want, s.shell("getfacl -cnE lib/data lib/data/a* | grep ':[0-9]'"))
		})
	}

	t.Run("without setfacl", func(t *testing.T) {
		s := installSystem(t, 102)
		s.stop()
		s.shell("put 101 lib/data; setfacl -m u:101:r lib/data")
		s.standIns = `command() { [ "$2" != setfacl ]; }`

		require.Error(t, s.fixOwners())

		require.Equal(t, "101", s.shell("stat -c %u lib/data"))
	})
}

// The kernel clears a file's capabilities when its owner or group changes.
func TestFixOwnersKeepsCapabilities(t *testing.T) {
	skipWithout(t, "setcap")
	s := installSystem(t, 102)
	s.shell("put 102 lib/data")
	s.stop()
	s.shell(`put 101 lib/data; cd lib/data; echo program >ping; touch plain; chown 101:101 ping plain
		chmod 750 ping; setcap cap_net_raw+ep ping`)

	require.NoError(t, s.fixOwners())

	require.Equal(t, "ping plain 102:102 102:102 750 program",
		s.shell("cd lib/data; ls -A; stat -c %u:%g ping plain; stat -c %a ping; cat ping"))
	require.Contains(t, s.shell("getcap lib/data/ping"), "cap_net_raw")
}

// The stand-in for chown lets the service's account replace a directory after find has listed it.
func TestFixOwnersDoesNotFollowALinkThatReplacesADirectory(t *testing.T) {
	s := installSystem(t, 102)
	s.stop()
	s.shell(`put 101 lib/data lib/data/sub lib/data/sub/shadow; put 0 etc etc/shadow bin
		cat >bin/chown <<END
#!/bin/sh
[ -L $PWD/lib/data/sub ] || { mv $PWD/lib/data/sub $PWD/lib/moved; ln -s $PWD/etc $PWD/lib/data/sub; }
exec $(command -v chown) "\$@"
END
		chmod +x bin/chown`)
	s.standIns = "PATH=" + s.root + "/bin:$PATH"

	_ = s.fixOwners() // find may notice the change

	require.Equal(t, "0 102", s.shell("stat -c %u etc/shadow lib/moved/shadow"))
}

// The stand-in for mv lets the service's account act once the files with ACLs have been listed.
func TestFixOwnersSetsNoACLOnAFileThatWasSwappedIn(t *testing.T) {
	skipWithout(t, "setfacl")
	tests := map[string]string{
		"symbolic link":    "ln -sf $PWD/other/file lib/data/sub/file",
		"link in a parent": "rm -r lib/data/sub; ln -s $PWD/other lib/data/sub; command chown -h 101 lib/data/sub",
		"root's file":      "command chown 0 other/file; ln -f other/file lib/data/sub/file",
	}
	for name, swap := range tests {
		t.Run(name, func(t *testing.T) {
			s := installSystem(t, 102)
			s.stop()
			s.shell(`put 101 lib/data lib/data/sub other; touch lib/data/sub/file other/file
				chown 101 lib/data/sub/file other/file; setfacl -m u:101:rw lib/data/sub/file`)
			swap := "(cd " + s.root + "; " + swap + "; touch swapped)"
			s.standIns = `mv() { command mv "$@"; case $2 in *,acls) ` + swap + " ;; esac; }"

			_ = s.fixOwners() // only a link is an error

			require.FileExists(t, s.root+"/swapped")
			require.Empty(t, s.shell("getfacl -s other/file"))
		})
	}
}

// The stand-in for xargs lets the account replace the directory after its files have changed owner.
func TestFixOwnersDoesNotFollowALinkThatReplacesTheDirectoryItself(t *testing.T) {
	s := installSystem(t, 102)
	s.stop()
	s.shell("put 101 lib lib/data; put 0 etc")
	s.standIns = "xargs() (cd " + s.root + "/lib; mv data moved; ln -s ../etc data; chown -h 101 data)"

	require.Error(t, s.fixOwners())

	require.Equal(t, "0", s.shell("stat -c %u etc"))
}

// In a list of lines, the part of the name after the newline would be the path of another file.
func TestFixOwnersIsNotMisledByANewlineInAName(t *testing.T) {
	s := installSystem(t, 102)
	s.stop()
	s.shell("put 101 lib/data; put 102 home \"lib/data/a\n$PWD/home\"")

	require.NoError(t, s.fixOwners())

	require.Equal(t, "102", s.shell("stat -c %u home"))
}

// The stand-in for mktemp returns a directory that the service's account has replaced.
func TestFixOwnersCopiesCapabilitiesOnlyInADirectoryOfRoot(t *testing.T) {
	skipWithout(t, "setcap")
	s := installSystem(t, 102)
	s.stop()
	s.shell(`put 101 lib/data; put 0 bin; touch lib/data/ping; chown 101 lib/data/ping
		setcap cap_net_raw+ep lib/data/ping
		printf '#!/bin/sh\ninstall -d -m 700 -o 101 swapped; echo swapped' >bin/mktemp; chmod +x bin/mktemp`)
	s.standIns = "PATH=" + s.root + "/bin:$PATH"

	require.Error(t, s.fixOwners())

	require.Equal(t, "101", s.shell("stat -c %u lib/data/ping; ls -A lib/data/swapped"))
}
