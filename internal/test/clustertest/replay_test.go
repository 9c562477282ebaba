//go:build linux

package clustertest

import (
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// eavesdropper keeps the bodies of the installer's requests, as anybody on its network could.
type eavesdropper struct {
	mu     sync.Mutex
	bodies []string
}

func startEavesdropper(t *testing.T) *eavesdropper {
	const ipv4 = 0x0008 // ETH_P_IP in network order, so only packets that arrive are seen
	fd, err := syscall.Socket(syscall.AF_PACKET, syscall.SOCK_DGRAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, ipv4)
	require.NoError(t, err)
	require.NoError(t, syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVBUFFORCE, 256<<20))
	socket := os.NewFile(uintptr(fd), "packets")
	t.Cleanup(func() { socket.Close() })

	e := &eavesdropper{}
	body := regexp.MustCompile(`(?s)ticket \S+\nsecret .*`)
	go func() {
		for packet := make([]byte, 1<<16); ; {
			n, err := socket.Read(packet)
			if err != nil {
				return
			}
			if found := body.Find(packet[:n]); found != nil {
				e.mu.Lock()
				e.bodies = append(e.bodies, string(found))
				e.mu.Unlock()
			}
		}
	}()
	return e
}

// lastBody returns the newest request that has a line with the key.
func (e *eavesdropper) lastBody(t *testing.T, key string) (last string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, body := range e.bodies {
		if strings.Contains(body, "\n"+key+" ") {
			last = body
		}
	}
	require.NotEmpty(t, last, "no request with %s", key)
	return last
}

// whileImpersonating freezes the worker, and gives its address to the host.
func (l *netbootLab) whileImpersonating(t *testing.T, attack func()) {
	l.n1.machine.signal(t, syscall.SIGSTOP)
	defer l.n1.machine.signal(t, syscall.SIGCONT)
	runIP(t, "address add %s/32 dev lo", workerIP)
	defer runIP(t, "address del %s/32 dev lo", workerIP)
	attack()
}

// requireSpentTicketIsUseless acts as an attacker who has read the ticket on the console.
func requireSpentTicketIsUseless(t *testing.T, begin string) {
	t.Run("the ticket alone", func(t *testing.T) {
		status, script := askAsWorker(t, http.MethodGet, "ipxe", "")
		require.Equal(t, http.StatusOK, status)
		require.Equal(t, "#!ipxe\nexit 1\n", script)

		begin = replaceLines(begin, "secret", strings.Repeat("5", 64))
		requireRefusal(t, "begin", begin)

		login := strings.Join(strings.SplitAfter(begin, "\n")[:2], "")
		_, key := newSSHKey(t)
		requireRefusal(t, "done", login+"hostkey "+key+"\n")
		requireRefusal(t, "failed", login+"reason forged\n")
	})
}

// requireFinishedOrderIsClosed acts as an attacker who has recorded the requests and their secret.
func requireFinishedOrderIsClosed(t *testing.T, begin, done string) {
	t.Run("recorded requests", func(t *testing.T) {
		requireRefusal(t, "begin", begin)
		_, key := newSSHKey(t)
		requireRefusal(t, "done", replaceLines(done, "hostkey", key))
	})
}

func replaceLines(body, key, value string) string {
	return regexp.MustCompile("(?m)^"+key+" .*").ReplaceAllLiteralString(body, key+" "+value)
}

func requireRefusal(t *testing.T, endpoint, body string) {
	status, response := askAsWorker(t, http.MethodPost, endpoint, body)
	require.Contains(t, []int{http.StatusForbidden, http.StatusConflict}, status, "%s: %s", endpoint, response)
}

func askAsWorker(t *testing.T, method, endpoint, body string) (status int, response string) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(workerIP)}}
	client := http.Client{
		Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}, Timeout: time.Minute,
	}

	req, err := http.NewRequestWithContext(t.Context(), method, bootServer+"/boot/"+endpoint, strings.NewReader(body))
	require.NoError(t, err)
	resp, err := client.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(text)
}
