package sshrun_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestReplaceHost(t *testing.T) {
	newKeys := []ssh.PublicKey{keyFromSeed(t, "b").PublicKey()}
	a := strings.TrimSpace(authorizedKeyLine(keyFromSeed(t, "a"))) // the old key
	b := strings.TrimSpace(authorizedKeyLine(keyFromSeed(t, "b")))
	names := []string{"ncn-w001", "10.1.1.4"}
	kept := "ncn-w001,10.1.1.4 " + b + "\n"
	tests := map[string]struct{ before, after string }{
		"empty":            {"", kept},
		"one of the names": {"ncn-w001 " + a + "\n", kept},
		"both":             {"ncn-w001,10.1.1.4 " + a + " comment\n", kept},
		"several lines": {
			"ncn-w001 " + a + "\nncn-w002 " + a + "\n10.1.1.4 " + a + "\n", "ncn-w002 " + a + "\n" + kept,
		},
		"other aliases stay": {"ncn-w001,w1.nmn " + a + " c\n", "w1.nmn " + a + " c\n" + kept},
		"no newline at end":  {"ncn-w002 " + a, "ncn-w002 " + a + "\n" + kept},
		"comments, markers": {
			"# ncn-w001 x\n\n@cert-authority ncn-w001 " + a + "\n@revoked * " + a + "\n",
			"# ncn-w001 x\n\n@cert-authority ncn-w001 " + a + "\n@revoked * " + a + "\n" + kept,
		},
		"wildcard":         {"ncn-w* " + a + "\n", "ncn-w*,!ncn-w001 " + a + "\n" + kept},
		"wildcard, twice":  {"ncn-w*,!ncn-w001 " + a + "\n", "ncn-w*,!ncn-w001 " + a + "\n" + kept},
		"all hosts":        {"* " + a + "\n", "*,!ncn-w001,!10.1.1.4 " + a + "\n" + kept},
		"negated and name": {"!ncn-w009,ncn-w001 " + a + "\n", kept},
		"similar names":    {"ncn-w0011,xncn-w001 " + a + "\n", "ncn-w0011,xncn-w001 " + a + "\n" + kept},
		"other port":       {"[ncn-w001]:2222 " + a + "\n", "[ncn-w001]:2222 " + a + "\n" + kept},
		"port written out": {"[ncn-w001]:22 " + a + "\n", kept},
		"upper case":       {"NCN-W001 " + a + "\n", kept},
		"tabs":             {"\tncn-w001\t" + a + "\n", kept},
		"malformed":        {"ncn-w002\nnonsense here\n", "ncn-w002\nnonsense here\n" + kept},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got := sshrun.ReplaceHost([]byte(tt.before), names, newKeys)

			require.Empty(t, cmp.Diff(tt.after, string(got)))
		})
	}

	t.Run("hashed", func(t *testing.T) {
		hashed := func(host string) string { return knownhosts.HashHostname(host) + " " + a + "\n" }
		other := hashed("ncn-w002")
		before := hashed("ncn-w001") + other + hashed("10.1.1.4")

		require.Equal(t, other+kept, string(sshrun.ReplaceHost([]byte(before), names, newKeys)))
	})
}

// FuzzReplaceHost checks with the parser of x/crypto that the stored key is the only plain key of
// the node's names, and that other hosts are unchanged.
func FuzzReplaceHost(f *testing.F) {
	a := strings.TrimSpace(authorizedKeyLine(keyFromSeed(f, "a")))
	seeds := []string{
		"", "ncn-w001 " + a, "ncn-w* " + a + "\n# c", "@cert-authority *.nmn " + a, "@revoked * " + a, "|1|x|y " + a,
		knownhosts.HashHostname("ncn-w001") + " " + a, "[ncn-w001]:22,!x,* " + a + " c\r\n", "ncn-w001,, " + a,
		"!ncn-w001 " + a, "10.1.1.4:22 " + a, "::1 " + a,
	}

	for _, seed := range seeds {
		f.Add(seed)
	}
	anywhere := &net.TCPAddr{IP: net.IPv4zero}
	kept, old := keyFromSeed(f, "b").PublicKey(), keyFromSeed(f, "a").PublicKey()

	f.Fuzz(func(t *testing.T, before string) {
		names, keys := []string{"ncn-w001", "10.1.1.4"}, []ssh.PublicKey{kept}
		after := sshrun.ReplaceHost([]byte(before), names, keys)
		require.Equal(t, string(after), string(sshrun.ReplaceHost(after, names, keys)), "it must be idempotent")

		if strings.Contains(before, "@") || strings.Contains(before, base64Of(kept)) {
			return
		}
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(dir+"/before", []byte(before), 0o600))
		require.NoError(t, os.WriteFile(dir+"/after", after, 0o600))
		checkBefore, err := knownhosts.New(dir + "/before")
		if err != nil {
			return
		}
		checkAfter, err := knownhosts.New(dir + "/after")
		require.NoError(t, err)

		for _, name := range []string{"ncn-w001:22", "10.1.1.4:22"} {
			require.NoError(t, checkAfter(name, anywhere, kept))
			require.Error(t, checkAfter(name, anywhere, old))
		}
		for _, name := range []string{"ncn-w002:22", "ncn-w001:2222", "w1.nmn:22"} {
			wasKnown := checkBefore(name, anywhere, old) == nil
			isKnown := checkAfter(name, anywhere, old) == nil
			require.Equal(t, wasKnown, isKnown, name)
			require.Error(t, checkAfter(name, anywhere, kept))
		}
	})
}

func base64Of(k ssh.PublicKey) string { return strings.Fields(string(ssh.MarshalAuthorizedKey(k)))[1] }

func newKnownHostsRunner(t *testing.T, file string) *sshrun.Runner {
	t.Helper()
	r := sshrun.New(sshrun.Config{KnownHosts: file})
	t.Cleanup(func() { require.NoError(t, r.Close()) })
	return r
}

func TestKeepHostKeys(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "known_hosts")
	a, b := authorizedKeyLine(keyFromSeed(t, "a")), authorizedKeyLine(keyFromSeed(t, "b"))
	node := lifecycle.Node{Name: "ncn-w001", Addr: "10.1.1.4:2222"}
	require.NoError(t, os.WriteFile(file, []byte("[10.1.1.4]:2222 "+a+"ncn-w002 "+a), 0o640))
	require.NoError(t, os.Symlink(file, dir+"/link"))
	r := newKnownHostsRunner(t, dir+"/link")

	require.NoError(t, r.SetHostKeys(t.Context(), node, []string{b, a}))

	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, "ncn-w002 "+a+"[ncn-w001]:2222,[10.1.1.4]:2222 "+b+"[ncn-w001]:2222,[10.1.1.4]:2222 "+a,
		string(text))
	info, err := os.Lstat(file)
	require.NoError(t, err)
	require.Equal(t, "-rw-r-----", info.Mode().String())
	info, err = os.Lstat(dir + "/link")
	require.NoError(t, err)
	require.Equal(t, os.ModeSymlink, info.Mode().Type())

	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 3, "nothing is left but the file, its link and its lock")
}

func TestKeepHostKeysRefuses(t *testing.T) {
	a, b := authorizedKeyLine(keyFromSeed(t, "a")), authorizedKeyLine(keyFromSeed(t, "b"))
	node := lifecycle.Node{Name: "ncn-w001"}
	tests := map[string]struct {
		before string
		node   lifecycle.Node
		keys   []string
		kind   lifecycle.Kind
	}{
		"no key":       {node: node, kind: lifecycle.Invalid},
		"nonsense":     {node: node, keys: []string{"ssh-ed25519 nonsense"}, kind: lifecycle.Invalid},
		"two in one":   {node: node, keys: []string{a + b}, kind: lifecycle.Invalid},
		"options":      {node: node, keys: []string{"no-pty " + a}, kind: lifecycle.Invalid},
		"hostile name": {node: lifecycle.Node{Name: "x\n* " + a}, keys: []string{a}, kind: lifecycle.Invalid},
		"hostile zone": {
			node: lifecycle.Node{Name: "x", Addr: "[fe80::1%e\n* " + a + "]:22"},
			keys: []string{a},
			kind: lifecycle.Invalid,
		},
		"revoked": {before: "@revoked * " + a, node: node, keys: []string{b, a}, kind: lifecycle.Denied},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "known_hosts")
			require.NoError(t, os.WriteFile(file, []byte(tt.before), 0o600))

			err := newKnownHostsRunner(t, file).SetHostKeys(t.Context(), tt.node, tt.keys)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, tt.before, string(text))
		})
	}

	require.ErrorIs(t, newKnownHostsRunner(t, "").SetHostKeys(t.Context(), node, []string{a}), lifecycle.Invalid)
}

// Two Runners, like two processes, can store the keys of many nodes in one file concurrently.
func TestKeepHostKeysIsSerialized(t *testing.T) {
	file := filepath.Join(t.TempDir(), "known_hosts")
	runners := []*sshrun.Runner{newKnownHostsRunner(t, file), newKnownHostsRunner(t, file)}

	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			node := lifecycle.Node{Name: "ncn-w0" + string(rune('a'+i))}
			require.NoError(t, runners[i%2].SetHostKeys(t.Context(), node,
				[]string{authorizedKeyLine(keyFromSeed(t, node.Name))}))
		})
	}
	wg.Wait()

	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, 20, strings.Count(string(text), "\n"))
}

func TestALockHeldElsewhereEndsWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "known_hosts")
		lock, err := os.Create(file + ".lock")
		require.NoError(t, err)
		defer func() { _ = lock.Close() }()
		require.NoError(t, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))

		begin := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = newKnownHostsRunner(t, file).SetHostKeys(ctx, lifecycle.Node{Name: "ncn-w001"},
			[]string{authorizedKeyLine(keyFromSeed(t, "a"))})

		require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
		require.Equal(t, time.Second, time.Since(begin))
		require.NoFileExists(t, file)
	})
}
