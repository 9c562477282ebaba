package lab

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// serveKube serves the Kubernetes API on a separate address, because some of its paths collide with
// the gateway's. It uses TLS, because client-go does not send tokens over plain HTTP.
func (l *Lab) serveKube(ctx context.Context, access *accessInfo) error {
	if !l.cfg.hasKubernetes() {
		return nil
	}

	ca, err := newCertificateAuthority("kubernetes")
	if err != nil {
		return err
	}
	access.kubeToken = lifecycle.NewSecret(randomHex(16))
	l.cluster.RegisterSecret(access.kubeToken.Reveal())

	cfg := fakekube.Config{
		Cluster: l.cluster, Token: access.kubeToken, NodeAddrs: access.ssh, OnEvent: l.wire.recordKubeRequest,
	}
	if l.cfg.NoSSH {
		l.cluster.ExecThroughPods() // adds the DaemonSet
		cfg.Exec = access.shells.ExecInPod
	}
	api := fakekube.New(cfg)
	url, err := l.startHTTPServer(ctx, api, ca.serverTLSConfig())
	l.closers = append(l.closers, func() error { api.Close(); return nil })
	access.kubeconfig = fakekube.Kubeconfig(url, access.kubeToken, ca.root)
	return err
}

// recordKubeRequest records a request to the Kubernetes API. It omits list and discovery requests,
// which would drown out the others.
func (r *eventRecorder) recordKubeRequest(e fakekube.Event) {
	if e.Verb == "list" || e.Verb == "" {
		return
	}

	detail := &wirelog.HTTPDetail{Method: e.Method, Path: e.Path, Status: e.Status}
	if e.Verb != "get" && e.Verb != "watch" && e.Body != "" {
		detail.Body = rawOrQuotedJSON(e.Body)
	}
	node := r.nodeOfKubeRequest(e)
	r.recordEvent(wireEvent{Source: Kubernetes, Node: node, What: e.Verb + " " + e.Resource, HTTP: detail})
}

// nodeOfKubeRequest returns the node that a request names, or the node of the pod that a request
// evicted or deleted. It returns "" if the node is unknown.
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

	pod := words[1] + "/" + words[3]
	for _, c := range slices.Backward(r.cluster.Calls()) {
		isRemoval := c.Op == fakes.KubeEvict || c.Op == fakes.KubeDeletePod
		if isRemoval && c.Name == pod {
			return c.Host
		}
	}
	return ""
}
