package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
)

const asServer = "LIFECYCLE_TEST_SERVER"

// waitTimeout bounds every wait of a test: 20 rebuilds take 30 s on two busy cores.
const waitTimeout = 5 * time.Minute

// TestMain makes this binary the server, for tests that kill it.
func TestMain(m *testing.M) {
	if file := os.Getenv(asServer); file != "" {
		os.Args = []string{"server", file}
		main()
		return
	}
	os.Exit(m.Run())
}

type client struct {
	t     testing.TB
	url   string
	token string
}

// listenOnAnyPort changes the lab's server configuration to use a free port, and returns its text.
func listenOnAnyPort(t testing.TB, l *lab.Lab) string {
	text, err := os.ReadFile(l.ServerConfigPath())
	require.NoError(t, err)
	text = bytes.Replace(text, []byte("127.0.0.1:8080"), []byte("127.0.0.1:0"), 1)
	require.NoError(t, os.WriteFile(l.ServerConfigPath(), text, 0o600))
	return string(text)
}

// startServer runs the server in a child process, and returns its URL. The channel receives the
// rest of the log when the server exits.
func startServer(t testing.TB, file string) (*exec.Cmd, string, <-chan string) {
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), asServer+"="+file)
	out, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	lines := bufio.NewScanner(out)
	for lines.Scan() {
		var line struct{ Msg, URL string }
		if json.Unmarshal(lines.Bytes(), &line) == nil && line.Msg == "serving" {
			log := make(chan string, 1)
			go func() {
				var rest strings.Builder
				for lines.Scan() {
					rest.WriteString(lines.Text() + "\n")
				}
				log <- rest.String()
			}()
			return cmd, line.URL, log
		}
		t.Log(lines.Text())
	}
	require.Fail(t, "the server does not serve")
	return nil, "", nil
}

func (c client) sendRequest(method, path, body string, into any) int {
	req, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, strings.NewReader(body))
	require.NoError(c.t, err)
	req.Header.Set("Authorization", "Bearer "+c.token)

	resp, err := http.DefaultClient.Do(req)
	require.NoError(c.t, err)
	defer resp.Body.Close()
	require.NoError(c.t, json.NewDecoder(resp.Body).Decode(into))
	return resp.StatusCode
}

// A server that is killed in the middle of 20 jobs continues all of them when it is started again,
// and erases no node twice.
func TestKilledServerContinuesItsJobs(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	const nodes = 20
	dir := filepath.Join(t.TempDir(), "lab")
	l, err := lab.Start(t.Context(), lab.Config{Dir: dir, Masters: 1, Workers: nodes, Speed: 1000})
	require.NoError(t, err)
	defer l.Close()
	config := listenOnAnyPort(t, l)
	site, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), fmt.Appendf(site, "limits: {maxUnavailable: %d}\n", nodes/2), 0o600))

	// Until the kill, no job gets beyond the restore of its node.
	restoring := make(chan string, nodes)
	killed := make(chan struct{})
	release := sync.OnceFunc(func() { close(killed) })
	defer release()
	l.Cluster().OnCall(func(c fakes.Call) error {
		if c.Name != "ncn.restore" {
			return nil
		}
		restoring <- c.Host
		<-killed
		return errors.New("the server was killed")
	}, nil)

	cmd, url, _ := startServer(t, l.ServerConfigPath())
	c := client{t, url, fetchToken(t, dir, config)}
	jobs := map[string]string{} // by host
	for i := range nodes {
		host := fmt.Sprintf("ncn-w%03d", i+1)
		var status job.Status
		require.Equal(t, 202, c.sendRequest("POST", "/ncn/rebuild", `{"hosts":["`+host+`"]}`, &status))
		jobs[host] = status.ID
	}

	var unfinished string
	select {
	case unfinished = <-restoring:
	case <-time.After(waitTimeout):
		require.Fail(t, "no node was installed")
	}
	require.NoError(t, cmd.Process.Kill())
	_ = cmd.Wait()
	l.Cluster().OnCall(nil, nil)
	release()

	var log <-chan string
	cmd, c.url, log = startServer(t, l.ServerConfigPath())
	for _, id := range jobs {
		for end := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) {
			var status job.Status
			require.Equal(t, 200, c.sendRequest("GET", "/ncn/rebuild/"+id, "", &status))
			if status.State == "done" {
				break
			}
			require.EqualValues(t, "open", status.State, status)
			require.True(t, time.Now().Before(end), "the job does not end: %v", status)
		}
	}

	for _, n := range l.Nodes()[1:] { // the first node is the master
		require.Equal(t, 2, n.Generation, "%s was installed once", n.Name)
		require.False(t, n.Armed, n.Name)
	}
	require.Empty(t, l.Violations())

	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	rest := <-log
	require.Contains(t, rest, "stopping at the next safe point")
	require.Contains(t, rest, "job "+jobs[unfinished]+": rebuild ended: done")
	require.NoError(t, cmd.Wait())
}

func fetchToken(t testing.TB, dir, config string) string {
	url := regexp.MustCompile(`url: (\S+)`).FindStringSubmatch(config)[1]
	text, err := os.ReadFile(filepath.Join(dir, "credentials.json"))
	require.NoError(t, err)
	var secrets map[string]struct{ Username, Password string }
	require.NoError(t, json.Unmarshal(text, &secrets))

	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url,
		strings.NewReader("grant_type=client_credentials"))
	require.NoError(t, err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.SetBasicAuth(secrets["token"].Username, secrets["token"].Password)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()

	var response struct {
		Token string `json:"access_token"`
	}
	require.NoError(t, json.NewDecoder(resp.Body).Decode(&response))
	return response.Token
}
