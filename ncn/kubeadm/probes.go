package kubeadm

import (
	"cmp"
	"fmt"
	"time"
)

// probe is a liveness, readiness or startup probe of a container.
type probe struct {
	Request struct {
		Host, Path, Port, Scheme string
		Headers                  []struct{ Name, Value string } `yaml:"httpHeaders"`
	} `yaml:"httpGet"`
	Other map[string]any `yaml:",inline"` // times, thresholds and other kinds of request
}

// currentProbePaths has today's paths for those that kubeadm wrote for etcd up to 1.30, and for the
// scheduler up to 1.31. Neither had a readiness probe then (kubernetes, pull requests 124465 and
// 126945).
var currentProbePaths = map[string]string{
	"etcd /health?exclude=NOSPACE&serializable=true": "/livez",
	"etcd /health?serializable=false":                "/readyz",
	"kube-scheduler /healthz":                        "/livez",
}

// kubeadm derives the failure threshold of the startup probes from its timeout for the control
// plane, which is not in the ConfigMap kubeadm-config (kubernetes, cmd/kubeadm/app/util/staticpod).
const (
	startupProbePeriod      = 10 * time.Second
	defaultStartupThreshold = int(4 * time.Minute / startupProbePeriod)
	joinStartupThreshold    = int(masterJoinTimeout / startupProbePeriod)
)

// addProbes adds the probes in a form that does not depend on the kubeadm that wrote them, because
// a node's kubeadm is upgraded before its manifests.
func (plane controlPlane) addProbes(pod string, c container) {
	if c.Readiness == nil && c.Liveness != nil && currentProbePaths[pod+" "+c.Liveness.Request.Path] != "" {
		c.Readiness = &probe{
			Request: c.Liveness.Request,
			Other:   map[string]any{"failureThreshold": 3, "periodSeconds": 1, "timeoutSeconds": 15},
		}
		c.Readiness.Request.Path = "/readyz"
	}

	if c.Startup != nil && c.Startup.Other["failureThreshold"] == joinStartupThreshold { // after an earlier rebuild
		c.Startup.Other["failureThreshold"] = defaultStartupThreshold
	}

	for kind, p := range map[string]*probe{"liveness": c.Liveness, "readiness": c.Readiness, "startup": c.Startup} {
		if p == nil {
			continue
		}
		p.Request.Path = cmp.Or(currentProbePaths[pod+" "+p.Request.Path], p.Request.Path)
		for _, port := range c.Ports { // newer versions name the port
			if port.Name == p.Request.Port {
				p.Request.Port = port.Number
			}
		}
		plane.add(pod+" "+kind+"Probe", fmt.Sprint(*p))
	}
}
