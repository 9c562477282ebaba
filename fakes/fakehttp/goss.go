package fakehttp

import (
	"net"
	"net/http"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// NewGossHandler serves the goss-servers of all nodes (goss v0.4.10, Cray-HPE/csm-testing's
// goss-servers.cfg): /SUITE for requests with the host NODE.hmn (health checks only at their port
// of the cluster's release), and /goss/NODE/SUITE for any host, so that one listener can serve all
// nodes. New serves the latter path too. The handler is safe for concurrent use.
//
// The status is 200 if all tests passed, and otherwise 503, both with goss's JSON. If the node is
// not up, the connection closes without an answer.
func NewGossHandler(c *fakes.Cluster) http.Handler {
	mux := http.NewServeMux()
	routeGoss(mux, c)
	mux.HandleFunc("/{suite}", func(w http.ResponseWriter, r *http.Request) {
		host, port, err := net.SplitHostPort(r.Host)
		if err != nil {
			host = r.Host
		}
		node, ok := strings.CutSuffix(host, ".hmn")
		if want := gossHealthCheckPort(c.Release(), r.PathValue("suite")); !ok ||
			want != "" && port != "" && port != want {
			http.NotFound(w, r)
			return
		}
		serveGoss(w, r, c, node)
	})
	return mux
}

// gossHealthCheckPort returns the port of a role's health checks, or "" for another suite.
func gossHealthCheckPort(release fakes.Release, suite string) string {
	port := map[string]string{
		"ncn-healthcheck-master": "8994", "ncn-healthcheck-worker": "9000", "ncn-healthcheck-storage": "9001",
	}[suite]
	if port != "" && release > fakes.CSM12 {
		return "8997"
	}
	return port
}

func routeGoss(mux *http.ServeMux, c *fakes.Cluster) {
	mux.HandleFunc("/goss/{node}/{suite}", func(w http.ResponseWriter, r *http.Request) {
		serveGoss(w, r, c, r.PathValue("node"))
	})
}

// serveGoss ignores the method, like goss.
func serveGoss(w http.ResponseWriter, r *http.Request, c *fakes.Cluster, node string) {
	text, passed, err := c.GossServerResponse(r.Context(), node, r.PathValue("suite"))
	switch {
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		http.NotFound(w, r)
		return
	case lifecycle.KindOf(err) == lifecycle.Unavailable:
		dropConnection(w)
		return
	case err != nil:
		writeInjectedFault(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	if !passed {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = w.Write(text)
}
