package kubeadm

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

func componentNames() []string {
	return []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"}
}

// controlPlane maps setting names, such as "etcd --data-dir", to their values, which may be secret.
type controlPlane map[string]map[string]bool

var (
	// varyingSetting matches the NAME=VALUE settings that kubeadm itself writes differently from
	// one join to the next (kubernetes, cmd/kubeadm/app/phases: etcd/local.go and
	// controlplane/volumes.go).
	varyingSetting = regexp.MustCompile(strings.Join([]string{
		// These depend on the etcd members at the time of the join.
		`^etcd --(name|initial-cluster(-state|-token)?)=`,
		// These depend on the kubeadm and etcd versions.
		`^etcd --(experimental-initial-corrupt-check|feature-gates=InitialCorruptCheck)=true$`,
		`^etcd --(experimental-)?watch-progress-notify-interval=5s$`,
		// These depend on kubeadm's environment and on which directories exist.
		`^\S+ env \w*(?i:_proxy)=`,
		`^\S+ mount /(etc/(ssl/certs|pki(/ca-trust|/tls/certs)?)|(etc|usr(/local)?/share)/ca-certificates)=`,
		`^\S+ mount /usr/libexec/kubernetes/kubelet-plugins/volume/exec=`,
	}, "|"))
	flagWord     = regexp.MustCompile(`(?s)^--?([a-z][\w.-]*)(=.*)?$`)
	unsafeInName = regexp.MustCompile(`[^\w ./-]`) // the names are used as loss IDs
)

type manifest struct {
	Spec struct {
		Containers     []container
		InitContainers []container `yaml:"initContainers"`
		Volumes        []struct {
			Name     string
			HostPath struct{ Path string } `yaml:"hostPath"`
		}
	}
}

type container struct {
	Name          string
	Command, Args []string
	Env           []struct {
		Name, Value string
		From        any `yaml:"valueFrom"`
	}
	Mounts []struct {
		Name    string
		Path    string `yaml:"mountPath"`
		SubPath string `yaml:"subPath"`
	} `yaml:"volumeMounts"`
}

func parseControlPlane(files map[string][]byte) controlPlane {
	all := controlPlane{}
	for _, pod := range componentNames() {
		var m manifest
		if yaml.Unmarshal(files[pod], &m) != nil { // drop the error, which can quote a secret value
			all.add(pod+" unparsed manifest", "")
			continue
		}
		for i, c := range slices.Concat(m.Spec.Containers, m.Spec.InitContainers) {
			isOnlyContainer := i == 0 && len(m.Spec.Containers) == 1
			if c.Name == pod || isOnlyContainer {
				all.addContainer(pod, m, c)
			} else {
				all.add(pod+" container "+c.Name, "")
			}
		}
	}
	return all
}

func (plane controlPlane) addContainer(pod string, m manifest, c container) {
	plane.addFlags(pod, slices.Concat(c.Command, c.Args))
	for _, v := range c.Env {
		plane.add(pod+" env "+v.Name, fmt.Sprint(v.Value, v.From))
	}
	sources := map[string]string{}
	for _, v := range m.Spec.Volumes {
		sources[v.Name] = v.HostPath.Path
	}
	for _, mount := range c.Mounts {
		plane.add(pod+" mount "+path.Clean(mount.Path), path.Join(sources[mount.Name], mount.SubPath))
	}
}

func (plane controlPlane) addFlags(pod string, words []string) {
	for i := 0; i < len(words); i++ {
		flag := flagWord.FindStringSubmatch(words[i])
		if flag == nil {
			plane.add(pod+" command", words[i])
			continue
		}
		value, hasValue := strings.CutPrefix(flag[2], "=")
		switch {
		case hasValue:
		case i+1 < len(words) && !strings.HasPrefix(words[i+1], "--"):
			i++
			value = words[i]
		default:
			value = "true"
		}
		plane.add(pod+" --"+strings.ReplaceAll(flag[1], "_", "-"), value)
	}
}

func (plane controlPlane) add(name, value string) {
	name = unsafeInName.ReplaceAllString(name, "?")
	if varyingSetting.MatchString(name + "=" + value) {
		return
	}
	if plane[name] == nil {
		plane[name] = map[string]bool{}
	}
	plane[name][value] = true
}
