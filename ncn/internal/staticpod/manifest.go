package staticpod

import (
	"bytes"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// pod holds the manifest fields that can reference files.
type pod struct {
	Metadata struct{ Name, Namespace string }
	Spec     struct {
		Containers     []container
		InitContainers []container `yaml:"initContainers"`
		Volumes        []struct {
			Name     string
			HostPath struct{ Path, Type string } `yaml:"hostPath"`
		}
	}
}

type container struct {
	Command, Args []string
	Env           []struct{ Name, Value string }
	Mounts        []mount `yaml:"volumeMounts"`
}

type mount struct {
	Name     string
	Path     string `yaml:"mountPath"`
	SubPath  string `yaml:"subPath"`
	ReadOnly bool   `yaml:"readOnly"`
	source   string // path on the node; empty unless the volume is a hostPath
}

// containers returns all containers, with the sources of their mounts.
func (p pod) containers() []container {
	all := slices.Concat(p.Spec.InitContainers, p.Spec.Containers)
	for _, c := range all {
		for i, m := range c.Mounts {
			for _, v := range p.Spec.Volumes {
				if v.Name == m.Name && v.HostPath.Path != "" {
					c.Mounts[i].source = path.Join(v.HostPath.Path, m.SubPath)
				}
			}
		}
	}
	return all
}

// isReadOnly reports whether no container can write to a volume.
func (p pod) isReadOnly(volume string) bool {
	return !slices.ContainsFunc(p.containers(), func(c container) bool {
		return slices.ContainsFunc(c.Mounts, func(m mount) bool { return m.Name == volume && !m.ReadOnly })
	})
}

// hostPath translates a container path to a node path, using the innermost matching mount. A path
// outside all hostPath mounts is returned unchanged.
func (c container) hostPath(name string) (onHost string, isMounted bool) {
	onHost = name
	longest := 0
	for _, m := range c.Mounts {
		if target := path.Clean(m.Path); m.source != "" && pathtree.IsWithin(name, target) && len(target) > longest {
			onHost = path.Join(m.source, strings.TrimPrefix(name, target))
			longest = len(target)
		}
	}
	return onHost, longest > 0
}

// argument is an absolute path in the value of a flag or a variable.
type argument struct{ flag, path string }

// arguments returns the absolute paths in the container's command line and environment. It splits
// shell commands, and lists such as --tls-sni-cert-key=CERT,KEY:DOMAIN.
func (c container) arguments() (all []argument) {
	words := slices.Concat(c.Command, c.Args)
	for _, v := range c.Env {
		words = append(words, "--"+v.Name+"="+v.Value)
	}
	isSeparator := func(r rune) bool { return strings.ContainsRune("=,:; \n\"'", r) }
	flag := ""
	for _, word := range words {
		for part := range strings.FieldsFuncSeq(word, isSeparator) {
			if strings.HasPrefix(part, "-") {
				flag = strings.TrimLeft(part, "-")
			} else if path.IsAbs(part) && !strings.HasPrefix(part, "//") { // "//" follows a URL scheme
				all = append(all, argument{flag, path.Clean(part)})
			}
		}
		if _, value, _ := strings.Cut(word, "="); path.IsAbs(value) && strings.Contains(value, " ") {
			all = append(all, argument{flag, path.Clean(value)})
		}
	}
	return all
}

// walk visits each key of the YAML or JSON documents in data, up to the first syntax error.
func walk(data []byte, visit func(key, value string)) {
	var descend func(*yaml.Node)
	descend = func(n *yaml.Node) {
		for i, child := range n.Content {
			if n.Kind == yaml.MappingNode && i%2 == 1 {
				visit(n.Content[i-1].Value, child.Value)
			}
			descend(child)
		}
	}
	for decoder := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var document yaml.Node
		if decoder.Decode(&document) != nil {
			return
		}
		descend(&document)
	}
}

// referenceKey matches the fields that name files in a kubeconfig, and in the configurations of
// admission, authorization, egress and the scheduler (Kubernetes reference, "Configuration APIs").
var referenceKey = regexp.MustCompile(
	`(?i)(file|path|kubeconfig|certificate-authority|client-?(cert|certificate|key)|caBundle|^command)$`)

// listReferences returns the paths that a configuration file names.
func listReferences(data []byte) (all []string) {
	walk(data, func(key, value string) {
		if value != "" && referenceKey.MatchString(key) {
			all = append(all, value)
		}
	})
	return all
}

// HasKeys reports whether data is an EncryptionConfiguration that may have keys.
func HasKeys(data []byte) bool {
	const kind = "EncryptionConfiguration"
	isEncryptionConfig := false
	if bytes.Contains(data, []byte(kind)) {
		walk(data, func(key, value string) {
			if key == "kind" && value == kind {
				isEncryptionConfig = true
			}
		})
	}
	return isEncryptionConfig && !isKeyless(data)
}

var secretField = regexp.MustCompile(`\bsecret["']?\s*:`) // also in a comment

// isKeyless reports whether an EncryptionConfiguration has only providers without local keys.
func isKeyless(data []byte) bool {
	hasKeylessProvider := false
	walk(data, func(key, _ string) {
		if key == "kms" || key == "identity" {
			hasKeylessProvider = true
		}
	})
	return hasKeylessProvider && !secretField.Match(data)
}
