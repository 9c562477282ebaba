package database_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// stubKube has the parts of the Kubernetes API that the checks read.
type stubKube struct {
	kube.API // nil, so any other call panics

	pods    []kube.Pod
	objects map[kube.ObjectQuery][]kube.Object // by resource, namespace and name
	readErr error                              // of every read
}

func (s *stubKube) Pods(_ context.Context, q kube.PodQuery) (kube.PodList, error) {
	var list kube.PodList
	for _, p := range s.pods {
		inOtherNamespace := q.Namespace != "" && p.Namespace != q.Namespace
		onOtherNode := q.Node != "" && p.Node != q.Node
		if inOtherNamespace || onOtherNode {
			continue
		}

		switch q.Labels {
		case "":
		case "statefulset.kubernetes.io/pod-name":
			if p.Labels[q.Labels] == "" {
				continue
			}
		case "application=spilo", "app=etcd":
			if key, value, _ := strings.Cut(q.Labels, "="); p.Labels[key] != value {
				continue
			}
		default:
			return list, fmt.Errorf("the stub does not support the selector %q", q.Labels)
		}
		list.Pods = append(list.Pods, p)
	}
	return list, s.readErr
}

func (s *stubKube) Objects(_ context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if s.readErr != nil {
		return nil, s.readErr
	}
	if q.Version == "" {
		return nil, fmt.Errorf("no version: %+v", q)
	}
	if list, ok := s.objects[kube.ObjectQuery{Resource: q.Resource, Namespace: q.Namespace, Name: q.Name}]; ok {
		return list, nil
	}
	return nil, lifecycle.NotFound.Errorf("no %s %s/%s", q.Resource, q.Namespace, q.Name)
}

// newStubKube returns a healthy cluster with an etcd and a Postgres cluster on three workers.
func newStubKube() *stubKube {
	s := &stubKube{objects: map[kube.ObjectQuery][]kube.Object{}}
	s.addEtcdCluster("cray-bos-etcd", nil)
	s.addPostgres("services", "cray-sls-postgres", 3)
	s.pods = append(s.pods, runningPod("metallb-system", "metallb-speaker-x", "ncn-w001", nil))
	return s
}

func readyCondition(status string) []kube.Condition {
	return []kube.Condition{{Type: "Ready", Status: status, Reason: "Because", Message: "of the test"}}
}

func runningPod(namespace, name, node string, labels map[string]string) kube.Pod {
	return kube.Pod{
		Meta: kube.Meta{Namespace: namespace, Name: name, Labels: labels, Annotations: map[string]string{}},
		Node: node, Phase: kube.Running, Conditions: readyCondition("True"),
	}
}

// putObject puts an object where a get finds it, and adds it to the lists of its resource.
func (s *stubKube) putObject(resource, namespace, name string, annotations map[string]string, body any) {
	text, err := json.Marshal(body)
	if err != nil {
		text = []byte(err.Error())
	}

	o := kube.Object{Meta: kube.Meta{Namespace: namespace, Name: name, Annotations: annotations}, JSON: text}
	s.objects[kube.ObjectQuery{Resource: resource, Namespace: namespace, Name: name}] = []kube.Object{o}
	for _, ns := range []string{"", namespace} {
		key := kube.ObjectQuery{Resource: resource, Namespace: ns}
		s.objects[key] = append(s.objects[key], o)
	}
}

func (s *stubKube) addEtcdCluster(name string, size *int) {
	spec := map[string]any{}
	n := 3
	if size != nil {
		spec["size"], n = *size, *size
	}
	s.putObject("etcdclusters", "services", name, nil, map[string]any{"spec": spec})

	for i := range n {
		s.pods = append(s.pods, runningPod("services", fmt.Sprintf("%s-%d", name, i), fmt.Sprintf("ncn-w%03d", i%3+1),
			map[string]string{"app": "etcd", "etcd_cluster": name}))
	}
}

// findPod returns the pod of that name, to be changed.
func (s *stubKube) findPod(name string) *kube.Pod {
	for i := range s.pods {
		if s.pods[i].Name == name {
			return &s.pods[i]
		}
	}
	return &kube.Pod{}
}
