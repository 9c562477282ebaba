package database_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// workerSite is as much of a cluster as the checks look at. Tests change its fields between calls.
type workerSite struct {
	kube.API // what the checks must not use: nil

	pods    []kube.Pod
	objects map[kube.ObjectQuery][]kube.Object // by group, resource, namespace, name
	fails   error                              // of every read
}

func (s *workerSite) Pods(_ context.Context, q kube.PodQuery) (kube.PodList, error) {
	var list kube.PodList
	for _, p := range s.pods {
		if q.Namespace != "" && p.Namespace != q.Namespace || q.Node != "" && p.Node != q.Node {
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
			return list, fmt.Errorf("the toy knows no selector %q", q.Labels)
		}
		list.Pods = append(list.Pods, p)
	}
	return list, s.fails
}

func (s *workerSite) Objects(_ context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if s.fails != nil {
		return nil, s.fails
	}
	if q.Version == "" {
		return nil, fmt.Errorf("no version: %+v", q)
	}
	if list, ok := s.objects[kube.ObjectQuery{Resource: q.Resource, Namespace: q.Namespace, Name: q.Name}]; ok {
		return list, nil
	}
	return nil, lifecycle.NotFound.Errorf("no %s %s/%s", q.Resource, q.Namespace, q.Name)
}

// newWorkerSite returns a healthy cluster with an etcd and a Postgres cluster on three workers.
func newWorkerSite() *workerSite {
	s := &workerSite{objects: map[kube.ObjectQuery][]kube.Object{}}
	s.addEtcdCluster("cray-bos-etcd", nil)
	s.addPostgres("services", "cray-sls-postgres", 3)
	s.pods = append(s.pods, workerPod("metallb-system", "metallb-speaker-x", "ncn-w001", nil))
	return s
}

func workerReady(status string) []kube.Condition {
	return []kube.Condition{{Type: "Ready", Status: status, Reason: "Because", Message: "of the test"}}
}

func workerPod(namespace, name, node string, labels map[string]string) kube.Pod {
	return kube.Pod{
		Meta: kube.Meta{Namespace: namespace, Name: name, Labels: labels, Annotations: map[string]string{}},
		Node: node, Phase: kube.Running, Conditions: workerReady("True"),
	}
}

// putObject puts an object where a get finds it, and adds it to the lists of its resource.
func (s *workerSite) putObject(_, _, resource, namespace, name string, annotations map[string]string, body any) {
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

func (s *workerSite) addEtcdCluster(name string, size *int) {
	spec := map[string]any{}
	n := 3
	if size != nil {
		spec["size"], n = *size, *size
	}
	s.putObject("etcd.database.coreos.com", "v1beta2", "etcdclusters", "services", name, nil,
		map[string]any{"spec": spec})
	for i := range n {
		s.pods = append(s.pods, workerPod("services", fmt.Sprintf("%s-%d", name, i), fmt.Sprintf("ncn-w%03d", i%3+1),
			map[string]string{"app": "etcd", "etcd_cluster": name}))
	}
}

// findPod returns the pod of that name, to be changed.
func (s *workerSite) findPod(name string) *kube.Pod {
	for i := range s.pods {
		if s.pods[i].Name == name {
			return &s.pods[i]
		}
	}
	return &kube.Pod{}
}
