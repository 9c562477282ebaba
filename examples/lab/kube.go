package lab

import (
	"context"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
)

// serveKube serves the Kubernetes API at an address of its own, because the gateway uses some of
// the same paths. The API is served over TLS, because client-go sends no token without TLS.
func (l *Lab) serveKube(ctx context.Context, f *accessInfo) error {
	ca, err := newCertificateAuthority("kubernetes")
	if err != nil {
		return err
	}
	f.kubeToken = lifecycle.NewSecret(randomHex(16))
	api := fakekube.New(fakekube.Config{
		Cluster: l.cluster, Token: f.kubeToken, NodeAddrs: f.ssh, OnEvent: l.wire.recordKubeRequest,
	})
	url, err := l.startHTTPServer(ctx, api, ca.serverTLSConfig())
	l.closers = append(l.closers, func() error { api.Close(); return nil })
	f.kubeconfig = fakekube.Kubeconfig(url, f.kubeToken, ca.root)
	return err
}

// recordKubeRequest records a request to the Kubernetes API. It leaves out lists and discovery,
// which are so many that nobody would find the other requests.
func (r *eventRecorder) recordKubeRequest(e fakekube.Event) {
	if e.Verb == "list" || e.Verb == "" {
		return
	}
	d := &HTTPDetail{Method: e.Method, Path: e.Path, Status: e.Status}
	if e.Verb != "get" && e.Verb != "watch" && e.Body != "" {
		d.Body = rawOrQuotedJSON(e.Body)
	}
	r.recordEvent(Event{Source: Kubernetes, Node: r.nodeOfKubeRequest(e), What: e.Verb + " " + e.Resource, HTTP: d})
}

// nodeOfKubeRequest returns the node that a request names, or the node of the pod that a request
// evicted or deleted. nodeOfKubeRequest returns "" when the node is not known.
func (r *eventRecorder) nodeOfKubeRequest(e fakekube.Event) string {
	path, _, _ := strings.Cut(e.Path, "?")
	words := strings.Split(strings.TrimPrefix(path, "/api/v1/"), "/")
	if len(words) >= 2 && words[0] == "nodes" {
		return r.nodeNameIfKnown(words[1])
	}

	mayRemove := e.Method == http.MethodPost || e.Method == http.MethodDelete
	namesPod := len(words) >= 4 && words[2] == "pods"
	if !mayRemove || !namesPod {
		return ""
	}
	pod, calls := words[1]+"/"+words[3], r.cluster.Calls()
	for i := len(calls) - 1; i >= 0; i-- {
		c := calls[i]
		isRemoval := c.Op == fakes.KubeEvict || c.Op == fakes.KubeDeletePod
		if isRemoval && c.Name == pod {
			return c.Host
		}
	}
	return ""
}
