package kubeadm

import (
	"context"
	"encoding/base64"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// ownPathFlag matches the flags with a path that kubeadm sets by itself (kubernetes,
// cmd/kubeadm/app/phases: controlplane/manifests.go and etcd/local.go).
var ownPathFlag = regexp.MustCompile(`^((authentication-|authorization-)?kubeconfig|data-dir|` +
	`etcd-(ca|cert|key)file|kubelet-client-(certificate|key)|(client|requestheader-client|root)-ca-file|` +
	`(proxy-client|cluster-signing)-(cert|key)-file|service-account-(signing-|private-)?key-file|` +
	`tls-(cert|private-key)-file|(peer-)?(cert|key|trusted-ca)-file)$`)

// component is a section of the ClusterConfiguration.
type component struct {
	ExtraArgs any `yaml:"extraArgs"`
}

func (c component) hasFlag(name string) bool {
	byName, _ := c.ExtraArgs.(object) // v1beta3
	list, _ := c.ExtraArgs.([]any)    // v1beta4
	return byName[name] != nil || slices.ContainsFunc(list, func(item any) bool {
		arg, _ := item.(object)
		return arg["name"] == name
	})
}

// parseComponents returns the sections in the output of probe.sh, by the names of their pods.
func parseComponents(probe answer) (map[string]component, error) {
	var config struct {
		APIServer         component `yaml:"apiServer"`
		ControllerManager component `yaml:"controllerManager"`
		Scheduler         component
		Etcd              struct{ Local component }
	}
	text, err := base64.StdEncoding.DecodeString(probe.last("configuration"))
	if err == nil {
		err = yaml.Unmarshal(text, &config)
	}
	return map[string]component{
		"kube-apiserver": config.APIServer, "kube-controller-manager": config.ControllerManager,
		"kube-scheduler": config.Scheduler, "etcd": config.Etcd.Local,
	}, err
}

// checkFlags refuses to erase an intact master whose manifests have flags that name a path, and
// that a join would not write again (I24).
func checkFlags(ctx context.Context, t ncn.Task, probe answer) error {
	if t.Node.Role != lifecycle.Master || !t.Outline.Erases || !t.Outline.Answers || !t.Outline.Serves {
		return nil
	}
	a, err := ask(ctx, t.Host, scripts.Command("kubeadm.settings")) // the note does not have the flags
	if err != nil {
		return err
	}
	components, err := parseComponents(probe)
	var lost []string
	for _, pod := range slices.Sorted(maps.Keys(components)) {
		for _, name := range a["path-flag:"+pod] {
			if !ownPathFlag.MatchString(name) && !components[pod].hasFlag(name) {
				lost = append(lost, pod+" --"+name)
			}
		}
	}
	if len(lost) == 0 {
		return nil
	}
	if err != nil {
		return lifecycle.Precondition.Errorf("the ConfigMap kubeadm-config cannot be parsed (%w); correct it", err)
	}
	return lifecycle.Precondition.Errorf("%s would lose flags that the ConfigMap kubeadm-config lacks (%s); "+
		"add them to its extraArgs and their mounts to its extraVolumes, or remove them from the manifests",
		t.Node.Name, strings.Join(lost, ", "))
}
