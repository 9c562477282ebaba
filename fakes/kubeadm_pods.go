package fakes

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file simulates the static pods of a kubeadm site (kubernetes, pkg/kubelet/config/file.go).

const (
	kubeletConfig = "/var/lib/kubelet/config.yaml"
	manifestDir   = "/etc/kubernetes/manifests"
)

// printPodFiles simulates pod-files.sh, on a system without packages.
func (m *Machine) printPodFiles(identityFile string, paths []string, w io.Writer) {
	if m.files[ncn.StampFile] != nil {
		fmt.Fprintln(w, "stamped")
	}

	since := cmp.Or(m.files[ncn.StampFile], m.files[identityFile], m.files[machineIDFile], &File{})
	for _, name := range paths {
		switch f, err := m.statFile(name); {
		case err != nil:
		case f.Mode.IsDir():
			fmt.Fprintf(w, "dir %s\nreal %s\n", name, m.resolveSymlinks(name))
			for _, child := range m.listDir(name) {
				fmt.Fprintln(w, "child", path.Base(child))
			}
		case f.Mode.IsRegular():
			fmt.Fprintf(w, "file %s\nreal %s\n", name, m.resolveSymlinks(name))
			if link := m.files[path.Clean(name)].Link; link != "" {
				fmt.Fprintln(w, "link", link)
			}
			if len(m.filesChangedAfter(name, since.ModTime)) == 0 {
				fmt.Fprintln(w, "installed")
			}
			fmt.Fprintln(w, "data", base64.StdEncoding.EncodeToString(f.Data))
		}
	}
	fmt.Fprintln(w, "end")
}

func (m *Machine) listDir(dir string) []string {
	return slices.DeleteFunc(m.filesUnder(dir), func(name string) bool { return path.Dir(name) != dir })
}

// rememberClusterConfiguration stands in for kubeadm's ConfigMaps: a join writes the flags and the
// staticPodPath that a test has given the machine. Other changes of these files are lost.
func (m *Machine) rememberClusterConfiguration() {
	for name := range m.kubeadm.configured {
		if data, err := m.readFile(name); err == nil {
			m.kubeadm.configured[name] = renderSettings(data)
		}
	}
}

// renderSettings returns a manifest or a KubeletConfiguration with only the simulated fields.
func renderSettings(data []byte) string {
	var settings struct {
		Pod podManifest `yaml:",inline"`
		Dir string      `yaml:"staticPodPath,omitempty"`
	}
	if yaml.Unmarshal(data, &settings) != nil {
		return ""
	}
	if settings.Dir == "" && len(settings.Pod.Spec.Containers) == 0 {
		return ""
	}

	data, _ = yaml.Marshal(settings)
	return string(data)
}

func (m *Machine) writeConfiguredFile(name, byDefault string) {
	if m.kubeadm.configured == nil {
		m.kubeadm.configured = map[string]string{}
	}
	m.kubeadm.configured[name] = cmp.Or(m.kubeadm.configured[name], byDefault)
	m.putFile(name, m.kubeadm.configured[name], 0o600)
}

type podManifest struct {
	Kind     string
	Metadata struct{ Name, Namespace string }
	Spec     struct {
		Containers []struct {
			Command, Args []string
			Mounts        []struct {
				Name     string
				Path     string `yaml:"mountPath"`
				SubPath  string `yaml:"subPath"`
				ReadOnly bool   `yaml:"readOnly"`
			} `yaml:"volumeMounts"`
		}
		Volumes []struct {
			Name     string
			HostPath struct{ Path, Type string } `yaml:"hostPath"`
		}
	}
}

func (p podManifest) listWritablePaths() (paths []string) {
	for _, v := range p.Spec.Volumes {
		for _, c := range p.Spec.Containers {
			for _, at := range c.Mounts {
				if at.Name == v.Name && v.HostPath.Path != "" && !at.ReadOnly {
					paths = append(paths, path.Join(v.HostPath.Path, at.SubPath))
				}
			}
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// listStaticPods reads the manifests. For short tests, a pod without a name is named after its
// file, in kube-system.
func (m *Machine) listStaticPods() (all []kubemodel.StaticPod) {
	if m.kubeadm == nil {
		return nil
	}

	var config struct {
		Dir string `yaml:"staticPodPath"`
	}
	data, _ := m.readFile(kubeletConfig)
	_ = yaml.Unmarshal(data, &config)

	for _, name := range m.listDir(path.Clean(cmp.Or(config.Dir, manifestDir))) {
		var p podManifest
		data, _ := m.readFile(name)
		stem, _, _ := strings.Cut(path.Base(name), ".")
		if stem == "" || yaml.Unmarshal(data, &p) != nil || p.Kind != "Pod" {
			continue
		}

		namespace := "default"
		if p.Metadata.Name == "" || slices.Contains(controlPlanePods(), stem) {
			namespace = "kube-system"
		}
		all = append(all, kubemodel.StaticPod{
			Namespace: cmp.Or(p.Metadata.Namespace, namespace), Name: cmp.Or(p.Metadata.Name, stem),
			Fails: m.isMissingFileOf(p), HostPaths: p.listWritablePaths(),
		})
	}
	return all
}

func controlPlanePods() []string {
	return []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"}
}

var (
	inputFlag = regexp.MustCompile(`^--[a-z-]*(?:config|(?:config|policy|auth|ca)-file)=(/.*)`)
	// unsimulatedFile matches the files of kubeadm and of the image that the simulated machines do
	// not have.
	unsimulatedFile = regexp.MustCompile(
		`^/etc/(ssl/certs/ca-certificates\.crt|kubernetes/((scheduler|controller-manager)\.conf|` +
			`pki/(etcd/|front-proxy-)?ca\.crt))$`)
	// unsimulatedDir matches such directories.
	unsimulatedDir = regexp.MustCompile(`^/((proc|sys|dev|(var/)?run)(/.*)?|boot|home|mnt|opt(/cni/bin)?|srv|tmp|` +
		`usr|(usr/)?(local/)?(s?bin|lib(64|/modules)?|share(/ca-certificates|/zoneinfo)?)|` +
		`etc/(ssl(/certs)?|ca-certificates|pki|cni/net\.d|kubernetes/pki(/etcd)?)|` +
		`var/(tmp|log(/pods|/containers)?|lib/(etcd|containerd|kubelet/pods)))?$`)
)

// isMissingFileOf reports whether a volume of the type File or Directory is missing (kubernetes,
// pkg/volume/hostpath, checkType), or a file that a flag names.
func (m *Machine) isMissingFileOf(p podManifest) bool {
	needed := p.listInputFiles()
	for _, v := range p.Spec.Volumes {
		switch hostPath := v.HostPath; hostPath.Type {
		case "File":
			needed = append(needed, hostPath.Path)
		case "Directory":
			if !unsimulatedDir.MatchString(path.Clean(hostPath.Path)) && !m.isDir(m.resolveSymlinks(hostPath.Path)) {
				return true
			}
		}
	}

	return slices.ContainsFunc(needed, func(name string) bool {
		_, err := m.statFile(name)
		return err != nil && !unsimulatedFile.MatchString(name)
	})
}

// listInputFiles returns the host paths of the files that the containers' flags name.
func (p podManifest) listInputFiles() (files []string) {
	sources := map[string]string{}
	for _, v := range p.Spec.Volumes {
		sources[v.Name] = v.HostPath.Path
	}

	for _, c := range p.Spec.Containers {
		for _, word := range slices.Concat(c.Command, c.Args) {
			flag := inputFlag.FindStringSubmatch(word)
			if flag == nil {
				continue
			}

			name, innermost := flag[1], ""
			for _, at := range c.Mounts {
				if pathtree.IsWithin(flag[1], at.Path) && len(at.Path) > len(innermost) {
					name = path.Join(sources[at.Name], at.SubPath, strings.TrimPrefix(flag[1], at.Path))
					innermost = at.Path
				}
			}
			files = append(files, name)
		}
	}
	return files
}

// notifyKubelet lets the kubelet see a test's change of files.
func (m *Machine) notifyKubelet() {
	if m.kubeadm != nil && m.cluster.kube != nil {
		m.rememberClusterConfiguration()
		m.cluster.kube.HandleFileChange(m.node.Name)
	}
}
