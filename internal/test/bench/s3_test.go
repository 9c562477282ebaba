package bench_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/bench/cores"
)

const (
	mib         = 1 << 20
	backupFiles = 16 // of 64 MiB
	sshCipher   = "aes128-gcm@openssh.com"
	s3Bucket    = "config-data"
	peerBucket  = "rclone" // which rclone makes, as it needs an access control list
	s3User      = "bench"
	s3Secret    = "bench-secret"
)

// backupRequest is the input of the command s3backup.
type backupRequest struct {
	Addr, Dir, Path, Cipher        string
	Endpoint, Bucket, User, Secret string
}

// backupResult is the output of the command s3backup.
type backupResult struct {
	Bytes               int64
	Put                 float64 // seconds, of the same files into the store alone
	PutWork, StreamWork float64 // seconds of all cores, for all programs
	Stream, ReadBack    float64 // seconds
	PeakMiB             float64
}

// TestBackup compares a backup of 1 GiB over SSH into an S3 store with the two pipes that the
// backup joins, each alone: Debian's ssh with the same tar and cipher into /dev/null, and s3store
// with the same files. The peer is ssh piped into rclone. The content is random, and cannot be
// compressed.
//
// There are three settings. With shared cores, the node, the controller and the store take
// processor time from each other, so the times of the pipes add up. Behind a link of 400 Mbit/s,
// the node is the slower pipe. With half a core each, the three are independent, as three machines
// are.
func TestBackup(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED sshd: it lets root in, so that this must be root, on a machine that may be lost")
	}
	if _, err := exec.LookPath("rclone"); err != nil {
		t.Skip("rclone is not installed: bash internal/test/bench/install.sh")
	}

	t.Setenv("AWS_CA_BUNDLE", "") // rclone refuses it
	dir := t.TempDir()
	addr, sshd := startSSHD(t, dir)
	endpoint, gateway := startGateway(t)
	request := backupRequest{
		Dir: dir, Path: strings.TrimPrefix(createTestFiles(t), "/"), Cipher: sshCipher,
		Endpoint: endpoint, Bucket: s3Bucket, User: s3User, Secret: s3Secret,
	}
	client := filepath.Join(t.TempDir(), "s3backup")
	runProgram(t, nil, "go", "build", "-o", client, "./s3backup")

	slow := slowLink(t, addr, 400e6/8)
	known, err := os.ReadFile(dir + "/known_hosts")
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(addr)
	_, slowPort, _ := net.SplitHostPort(slow)
	require.NoError(t, os.WriteFile(dir+"/known_hosts",
		append(known, strings.Replace(string(known), port, slowPort, 1)...), 0o600))

	request.Addr = slow
	compareBackups(t, "400 Mbit/s", client, request)

	request.Addr = addr
	compareBackups(t, "shared cores", client, request)

	t.Run("half a core each", func(t *testing.T) {
		for _, pid := range []int{sshd, gateway, os.Getpid()} {
			limitToHalfACore(t, pid)
		}
		compareBackups(t, "half a core each", client, request)
	})
}

func compareBackups(t *testing.T, setting, client string, request backupRequest) {
	t.Helper()
	text, err := json.Marshal(request)
	require.NoError(t, err)

	_, port, _ := net.SplitHostPort(request.Addr)
	tar := fmt.Sprintf("ssh -F none -c %s -i %[2]s/id -o IdentitiesOnly=yes -o UserKnownHostsFile=%[2]s/known_hosts "+
		"-o StrictHostKeyChecking=yes "+
		"-o BatchMode=yes -p %s root@127.0.0.1 tar --create --file=- --directory=/ --numeric-owner "+
		"--blocking-factor=128 --sort=name -- %s",
		sshCipher, request.Dir, port, request.Path)
	// Without the option, rclone waits a second before each part, for a response that this gateway
	// does not send.
	const rclone = "rclone --config= --expect-continue-timeout=0"
	object := fmt.Sprintf(
		`':s3,provider=Other,region=us-east-1,access_key_id=%s,secret_access_key=%s,endpoint="%s":%s/tar'`,
		request.User, request.Secret, request.Endpoint, peerBucket)

	for range *rounds {
		from, fromWork := timeShell(t, tar+" >/dev/null")
		peer, peerWork := timeShell(t, tar+" | "+rclone+" rcat "+object)
		// Otherwise the kernel would write the object to disk during the next measurement.
		timeShell(t, rclone+" deletefile "+object)

		var ours backupResult
		require.NoError(t, json.Unmarshal(runProgram(t, bytes.NewBuffer(text), client, "-profile="+*profile), &ours))
		require.Greater(t, ours.Bytes, int64(backupFiles*64*mib))

		t.Logf("backup of 1 GiB, %s: %.2f s, %.2f of the speed of the slower pipe (ssh and tar %.2f s, "+
			"s3store %.2f s), "+
			"%.2f of ssh into rclone (%.2f s); read back in %.2f s; peak %.0f MiB; load %s",
			setting, ours.Stream, max(from, ours.Put)/ours.Stream, from, ours.Put, peer/ours.Stream, peer,
			ours.ReadBack, ours.PeakMiB, readLoadAverage())
		t.Logf("backup of 1 GiB, %s: seconds of all %d cores: the backup %.1f, ssh and tar %.1f, s3store %.1f, ssh "+
			"into rclone %.1f",
			setting, runtime.NumCPU(), ours.StreamWork, fromWork, ours.PutWork, peerWork)
	}
}

// limitToHalfACore limits a process and its future children until the test ends. The limit is a
// control group of version 1 beneath the group of the process: see cgroups(7).
func limitToHalfACore(t *testing.T, pid int) {
	t.Helper()
	groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	require.NoError(t, err)
	own := regexp.MustCompile(`:cpu(?:,cpuacct)?:(.*)`).FindStringSubmatch(string(groups))
	if own == nil {
		t.Skip("SKIPPED half a core each: this machine has no cpu controller of cgroups version 1")
	}

	parent := filepath.Join("/sys/fs/cgroup/cpu", own[1])
	group, err := os.MkdirTemp(parent, "bench-")
	if err != nil {
		t.Skipf("SKIPPED half a core each: %v", err)
	}
	set := func(file string, n int) { require.NoError(t, os.WriteFile(file, []byte(strconv.Itoa(n)), 0o600)) }
	t.Cleanup(func() {
		set(parent+"/cgroup.procs", pid)
		require.Eventually(t, func() bool { return os.Remove(group) == nil }, 10*time.Second, 10*time.Millisecond,
			"%s is still in use", group)
	})

	set(group+"/cpu.cfs_period_us", 20_000)
	set(group+"/cpu.cfs_quota_us", 10_000)
	set(group+"/cgroup.procs", pid)
}

// timeShell runs a shell command, and returns its duration and the whole machine's CPU time.
func timeShell(t *testing.T, command string) (seconds, work float64) {
	t.Helper()
	began, busy := time.Now(), cores.BusySeconds()
	runProgram(t, nil, "bash", "-o", "pipefail", "-c", command)
	return time.Since(began).Seconds(), cores.BusySeconds() - busy
}

// slowLink starts a proxy for addr that limits downloads to rate bytes per second.
func slowLink(t *testing.T, addr string, rate float64) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })

	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", addr)
			if err != nil {
				_ = client.Close()
				continue
			}

			go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
			go func() {
				defer client.Close()
				copyAtRate(client, server, rate)
			}()
		}
	}()
	return l.Addr().String()
}

// copyAtRate copies rate bytes per second until either side fails.
func copyAtRate(dst io.Writer, src io.Reader, rate float64) {
	buffer := make([]byte, 256<<10)
	for next := time.Now(); ; {
		n, readErr := src.Read(buffer)
		_, writeErr := dst.Write(buffer[:n])
		if readErr != nil || writeErr != nil {
			return
		}

		next = next.Add(time.Duration(float64(n) / rate * 1e9))
		if late := time.Since(next); late > 50*time.Millisecond { // idle time does not allow a burst
			next = next.Add(late)
		}
		time.Sleep(time.Until(next))
	}
}

// createTestFiles writes 1 GiB of random files, and returns their directory.
func createTestFiles(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	random := mathrand.NewChaCha8([32]byte{1})
	for i := range backupFiles {
		f, err := os.Create(filepath.Join(dir, fmt.Sprintf("file-%02d", i)))
		require.NoError(t, err)
		_, err = io.CopyN(f, random, 64*mib)
		require.NoError(t, errors.Join(err, f.Close()))
	}
	return dir
}

// startSSHD starts OpenSSH on a free port, and writes root's key and known_hosts to dir.
func startSSHD(t *testing.T, dir string) (addr string, pid int) {
	t.Helper()
	sshd := findProgram(t, "sshd")
	require.NoFileExists(t, "/etc/cray/xname", "this is a management node: run this elsewhere")
	require.NoError(t, os.MkdirAll("/run/sshd", 0o755)) // compiled in; the package's service makes it at boot
	for _, name := range []string{"id", "host"} {
		runProgram(t, nil, findProgram(t, "ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", dir+"/"+name)
	}

	addr = freeAddr(t)
	_, port, _ := net.SplitHostPort(addr)
	write := func(name, text string) { require.NoError(t, os.WriteFile(dir+"/"+name, []byte(text), 0o600)) }
	public := func(name string) string {
		text, err := os.ReadFile(dir + "/" + name + ".pub")
		require.NoError(t, err)
		return string(text)
	}

	write("authorized_keys", public("id"))
	write("known_hosts", "[127.0.0.1]:"+port+" "+public("host"))
	write("config", "ListenAddress "+addr+"\nHostKey "+dir+"/host\nAuthorizedKeysFile "+dir+`/authorized_keys
PidFile none
UsePAM no
UseDNS no
StrictModes no
PermitRootLogin prohibit-password
PasswordAuthentication no
KbdInteractiveAuthentication no
PermitUserRC no
SetEnv HOME=`+dir+"\n")

	return addr, serveUntilEnd(t, addr, sshd, "-D", "-e", "-f", dir+"/config")
}

// startGateway starts versitygw, as internal/test/itest/install.sh built it, on a bucket in a
// directory.
func startGateway(t *testing.T) (url string, pid int) {
	t.Helper()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	gateway := findProgram(t, filepath.Join(cache, "ncnkit-lifecycle", "versitygw-1.8.0"))
	dir := t.TempDir()
	addr := freeAddr(t)
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "data", s3Bucket), 0o700))

	pid = serveUntilEnd(t, addr, gateway, "--port", addr, "--access", s3User, "--secret", s3Secret, "--keep-alive",
		"--quiet", "posix", filepath.Join(dir, "data"))
	return "http://" + addr, pid
}

func freeAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}

// serveUntilEnd starts a server, waits until it listens, and stops it when the test ends.
func serveUntilEnd(t *testing.T, addr, name string, args ...string) (pid int) {
	t.Helper()
	server := exec.Command(name, args...)
	var output bytes.Buffer
	server.Stdout, server.Stderr = &output, &output
	require.NoError(t, server.Start())

	t.Cleanup(func() {
		_ = server.Process.Signal(os.Interrupt)
		killed := time.AfterFunc(5*time.Second, func() { _ = server.Process.Kill() })
		_ = server.Wait()
		killed.Stop()
		if t.Failed() {
			t.Logf("%s: %s", name, &output)
		}
	})

	require.Eventually(t, func() bool {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			_ = c.Close()
		}
		return err == nil
	}, 20*time.Second, 10*time.Millisecond, "%s does not listen", name)
	return server.Process.Pid
}
