// Package staticpod finds the files that a node's static pods need and that neither kubeadm nor the
// image provides on a new installation: the site's own manifests, the configuration that they
// mount, and the files named in control plane flags.
package staticpod

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Class determines how a backup treats a file.
type Class string

// The classes of files that are saved.
const (
	Own     Class = "own"     // the site created or changed the file
	Default Class = "default" // the file came with the old installation, so the new installation's version wins
)

// Dir is a directory that must exist for a pod to start. A backup saves its mode and owner, but
// only those of its files that are saved for another reason.
const Dir Class = "dir"

// The classes of files that are needed but not saved.
const (
	Keys       Class = "keys"       // encryption keys for Secrets, which must not reach the store
	SuperAdmin Class = "superAdmin" // kubeadm's kubeconfig that bypasses RBAC
	Link       Class = "link"       // a link to a file that is not saved
	Large      Class = "large"      // a directory with too many files to be configuration
	Log        Class = "log"        // a log file that must exist before its pod starts
	Content    Class = "content"    // a directory whose files a pod reads
	Unparsed   Class = "unparsed"   // a manifest whose files are unknown
)

// IsSaved reports whether a backup has the files of the class.
func (c Class) IsSaved() bool { return c == Own || c == Default }

// KeysRemedy tells the operator how to get files of class Keys into a backup.
const KeysRemedy = "encrypt the backups, or set archive.allowUnencryptedKeys"

// DescribeLoss explains why a file will be missing on a new installation, and how to avoid that.
func (c Class) DescribeLoss(name string) (loss, remedy string) {
	switch c {
	case Keys:
		return name + " has the encryption keys of secrets, which an unencrypted backup leaves out, " +
				"and the API server cannot start without the file",
			"before the backup, " + KeysRemedy + "; or let an action supply the file"
	case SuperAdmin:
		return "a static pod needs " + name + ", which kubeadm does not write at a join",
			"change its manifest to mount admin.conf"
	case Link:
		return "a static pod needs " + name + ", a link to a path that is not saved",
			"change the pod to use the link's target"
	case Large:
		return fmt.Sprintf("a static pod mounts %s, which is not saved because it has over %d files", name, maxFiles),
			"add it to the paths of the backup"
	case Content:
		return "a static pod reads " + name + ", whose files are not all saved", "add it to the paths of the backup"
	case Log:
		return "a static pod does not start without " + name + ", a log that is not saved",
			"give its hostPath the type FileOrCreate"
	case Unparsed:
		return "the manifest " + name + " cannot be parsed, so its files are not saved", "correct or remove it"
	case Own, Default, Dir:
	}
	return "a static pod needs " + name + ", which is missing from the files to restore",
		"choose a backup that has it"
}

// Set is the result of a search. It is stored in a backup's record.
type Set struct {
	Files map[string]Class `json:"files,omitempty"` // by absolute path
	// Pods are the mirror pods of the saved manifests, as NAMESPACE/NAME, by the manifest's path.
	Pods map[string]string `json:"pods,omitempty"`
	// EtcdData is the database directory of kubeadm's etcd, if its manifest names one.
	EtcdData string `json:"etcdData,omitempty"`
}

// Paths returns the files of these classes, sorted, and relative to /.
func (s Set) Paths(classes ...Class) (all []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Files)) {
		if slices.Contains(classes, s.Files[name]) {
			all = append(all, strings.TrimPrefix(name, "/"))
		}
	}
	return all
}

// Restores reports whether a restore of the set creates a file or a directory.
func (s Set) Restores(name string) bool {
	isInside := func(saved string) bool { return pathtree.IsWithin("/"+saved, name) }
	return slices.ContainsFunc(s.Paths(Own, Default, Dir), isInside)
}

// FirstDifference returns a file that the two sets classify differently, or "".
func (s Set) FirstDifference(other Set) string {
	for _, files := range []map[string]Class{s.Files, other.Files} {
		for _, name := range slices.Sorted(maps.Keys(files)) {
			if s.Files[name] != other.Files[name] {
				return name
			}
		}
	}
	return ""
}

// Query describes a search.
type Query struct {
	Machine     machine.Machine
	MaySaveKeys bool
	// Covers reports whether the site's own backup paths include an absolute path.
	Covers func(string) bool
	// Earlier is the set from the installation's last backup or restore. Its files stay in the
	// result while the manifests that would name them are missing, for example before the node has
	// joined.
	Earlier Set
}

// maxFiles limits the entries beneath one mounted directory.
const maxFiles = 200

type search struct {
	Query
	node
	found        Set
	controlPlane []string // kubeadm's manifests
	pkiDirs      []string
}

// Find reads the node's static pod manifests and returns the files that they need.
func Find(ctx context.Context, q Query) (Set, error) {
	s := &search{
		Query: q, pkiDirs: []string{defaultPKI},
		node:  node{machine: q.Machine, entries: map[string]*entry{}, kubeletFlags: map[string]string{}},
		found: Set{Files: map[string]Class{}, Pods: map[string]string{}},
	}
	manifests, isConfigured := s.listManifests(ctx)
	s.fetch(ctx, manifests...)
	pods := map[string]pod{}
	for _, name := range manifests {
		pods[name] = s.parseManifest(ctx, name)
	}

	for _, name := range s.controlPlane {
		s.keepFilesOfFlags(ctx, pods[name])
	}
	for _, name := range manifests {
		if !s.isSupplied(name) {
			s.keepPod(ctx, name, pods[name])
		}
	}
	for _, name := range manifests {
		if s.isSupplied(name) || !s.isFromImage(ctx, name) {
			s.keepRequiredPaths(ctx, pods[name])
		}
	}
	if !isConfigured || s.isComponentMissing() {
		s.keepEarlierFiles(ctx)
	}

	if s.err != nil {
		return Set{}, s.err
	}
	if len(s.found.Files) == 0 {
		return Set{EtcdData: s.found.EtcdData}, nil
	}
	return s.found, nil
}

// listManifests returns the paths of the manifests, and whether the kubelet's configuration sets
// their location. Like the kubelet, it accepts a single file, or all files in a directory whose
// names do not begin with a dot (kubernetes, pkg/kubelet/config/file.go).
func (s *search) listManifests(ctx context.Context) (all []string, isConfigured bool) {
	s.fetch(ctx, kubeletConfig, manifestDir)
	dropIns := slices.DeleteFunc(slices.Clone(s.read(ctx, s.kubeletFlags["config-dir"]).children),
		func(name string) bool { return path.Ext(name) != ".conf" })
	configured := ""
	for _, config := range append([]string{cmp.Or(s.kubeletFlags["config"], kubeletConfig)}, dropIns...) {
		walk(s.read(ctx, config).data, func(key, value string) {
			if key == "staticPodPath" && value != "" {
				configured = resolve(config, value)
			}
		})
	}
	configured = cmp.Or(s.kubeletFlags["pod-manifest-path"], configured)

	dir := path.Clean(cmp.Or(configured, manifestDir))
	if s.read(ctx, dir).isFile {
		all = append(all, dir)
	}
	for _, name := range s.read(ctx, manifestDir).children { // kubeadm always writes there
		if dir != manifestDir && s.isComponent(name, pod{}) {
			all = append(all, name)
		}
	}
	all = append(all, s.read(ctx, dir).children...)
	return slices.DeleteFunc(all, func(name string) bool { return path.Base(name)[0] == '.' }), configured != ""
}

// isComponent reports whether a manifest is a kubeadm control plane component. That includes a copy
// under another file name, which could displace the new manifest if it were restored.
func (s *search) isComponent(name string, p pod) bool {
	stem, _, _ := strings.Cut(path.Base(name), ".")
	isCopy := p.Metadata.Namespace == "kube-system" && component.MatchString(p.Metadata.Name)
	hasComponentName := isCopy || component.MatchString(stem)
	return s.Machine.Node.Role == lifecycle.Master && hasComponentName
}

func (s *search) isComponentMissing() bool {
	isMissing := func(name string) bool { return !slices.Contains(s.controlPlane, manifestDir+"/kube-"+name+".yaml") }
	return s.Machine.Node.Role == lifecycle.Master &&
		slices.ContainsFunc([]string{"apiserver", "controller-manager", "scheduler"}, isMissing)
}

func (s *search) parseManifest(ctx context.Context, name string) (p pod) {
	data := s.read(ctx, name).data
	err := yaml.Unmarshal(data, &p)
	mayNameFiles := bytes.Contains(data, []byte("hostPath")) || bytes.Contains(data, []byte("=/"))
	if err != nil && mayNameFiles {
		s.found.Files[name] = Unparsed
	}
	if !s.isComponent(name, p) {
		return p
	}

	s.controlPlane = append(s.controlPlane, name)
	for _, c := range p.containers() {
		for _, arg := range c.arguments() {
			if dir, ok := strings.CutSuffix(arg.path, "/apiserver-kubelet-client.key"); ok {
				s.pkiDirs = append(s.pkiDirs, dir)
			}
			if arg.flag == "data-dir" {
				s.found.EtcdData, _ = c.hostPath(arg.path + "/member")
			}
		}
	}
	return p
}

func (s *search) keepFilesOfFlags(ctx context.Context, p pod) {
	for _, c := range p.containers() {
		seen := map[string]bool{}
		for _, arg := range c.arguments() {
			if name, _ := c.hostPath(arg.path); arg.flag == "encryption-provider-config" {
				mayHaveKeys := !isKeyless(s.read(ctx, name).data)
				s.keepFile(ctx, name, mayHaveKeys)
			} else if !ignoredFlag.MatchString(arg.flag) {
				s.keepWithReferences(ctx, c, arg.path, seen)
			}
		}
		for _, m := range c.Mounts { // a pod does not start without a file that it mounts
			if m.ReadOnly && !sharedDir.MatchString(m.source) && !programOrLog.MatchString(m.source) {
				s.keep(ctx, m.source)
			}
		}
	}
}

// keepWithReferences keeps a file and, recursively, the files that it references. inside is the
// file's path in the container.
func (s *search) keepWithReferences(ctx context.Context, c container, inside string, seen map[string]bool) {
	name, _ := c.hostPath(inside)
	if seen[name] || !s.keep(ctx, name).IsSaved() {
		return
	}
	seen[name] = true
	for _, reference := range listReferences(s.read(ctx, name).data) {
		s.keepWithReferences(ctx, c, resolve(inside, reference), seen)
	}
}

// keepPod keeps the files of a pod that kubeadm does not manage. If the pod came with the image,
// only the site's changes are kept.
func (s *search) keepPod(ctx context.Context, manifest string, p pod) {
	isFromImage := s.isFromImage(ctx, manifest)
	isSaved := !isFromImage && s.keep(ctx, manifest).IsSaved()
	if isSaved && p.Metadata.Name != "" && len(p.Spec.Containers) > 0 {
		namespace := cmp.Or(p.Metadata.Namespace, "default")
		s.found.Pods[manifest] = namespace + "/" + p.Metadata.Name + "-" + s.Machine.Node.Name
	}

	for _, name := range slices.DeleteFunc(s.listPodConfiguration(ctx, p), s.isSupplied) {
		if !isFromImage || !s.isFromImage(ctx, name) {
			s.keep(ctx, name)
		}
	}
}

// listPodConfiguration returns the configuration files that a pod mounts or names in an argument.
func (s *search) listPodConfiguration(ctx context.Context, p pod) (needed []string) {
	for _, v := range p.Spec.Volumes {
		needed = append(needed, s.listConfiguration(ctx, path.Clean(v.HostPath.Path), p.isReadOnly(v.Name))...)
	}
	for _, c := range p.containers() {
		for _, m := range c.Mounts {
			if m.SubPath != "" {
				needed = append(needed, s.listConfiguration(ctx, m.source, m.ReadOnly)...)
			}
		}
		for _, arg := range c.arguments() {
			name, isMounted := c.hostPath(arg.path)
			isConfig := looksLikeConfig(name) || strings.Contains(arg.flag, "config")
			if isMounted && isConfig {
				needed = append(needed, name)
			}
		}
	}
	return needed
}

// isFromImage reports whether a file came with the image. It requires the installation stamp,
// because without that a file can predate the reference time and still belong to the site.
func (s *search) isFromImage(ctx context.Context, name string) bool {
	e := s.read(ctx, name)
	return s.isStamped && e.isInstalled && s.read(ctx, e.realPath).isInstalled && !s.wasOwn(name)
}

// wasOwn reports whether the earlier set classified the file as the site's own. This guards against
// an installer whose clock was ahead, which makes restored files look as old as the image.
func (s *search) wasOwn(name string) bool {
	return s.Earlier.Files[name] == Own
}

// listConfiguration returns the files of a mount that are neither data nor system files.
func (s *search) listConfiguration(ctx context.Context, source string, isReadOnly bool) []string {
	if s.isSupplied(source) || sharedDir.MatchString(source) || programOrLog.MatchString(source) {
		return nil
	}
	mayBeConfig := isReadOnly || looksLikeConfig(source)
	e := s.read(ctx, source)
	switch {
	case e.isFile && mayBeConfig:
		return []string{source}
	case configDir.MatchString(source):
		return s.listTree(ctx, source)
	case isReadOnly || !pathtree.IsWithin(source, "/var"):
		return slices.DeleteFunc(slices.Clone(e.children), func(name string) bool { return !looksLikeConfig(name) })
	}
	return nil
}

func (s *search) listTree(ctx context.Context, dir string) []string {
	all := []string{dir}
	for i := 0; i < len(all); i++ {
		children := slices.DeleteFunc(slices.Clone(s.read(ctx, all[i]).children), s.isSupplied)
		all = append(all, children...)
		if len(all) > 1+maxFiles {
			if !s.Covers(dir) {
				s.found.Files[dir] = Large
			}
			return nil
		}
		s.fetch(ctx, children...)
	}
	return all
}

func (s *search) keepEarlierFiles(ctx context.Context) {
	for _, name := range s.Earlier.Paths(Own, Default, Keys) {
		name = "/" + name
		class := s.keepFile(ctx, name, s.Earlier.Files[name] == Keys)
		if pod := cmp.Or(s.found.Pods[name], s.Earlier.Pods[name]); pod != "" && class.IsSaved() {
			s.found.Pods[name] = pod
		}
	}
	for _, name := range s.Earlier.Paths(Dir) {
		s.keepDir(ctx, "/"+name)
	}
}

// keepRequiredPaths adds the volumes that must exist before the pod starts.
func (s *search) keepRequiredPaths(ctx context.Context, p pod) {
	for _, v := range p.Spec.Volumes {
		name := path.Clean(v.HostPath.Path)
		isLog := pathtree.IsWithin(name, "/var/log") || path.Ext(name) == ".log"
		isOwnLog := isLog && !p.isReadOnly(v.Name)
		switch {
		case v.HostPath.Type == "Directory":
			s.keepDir(ctx, name)
			if s.found.Files[name] == Dir && p.isReadOnly(v.Name) && s.hasUnsavedContent(ctx, name) {
				s.found.Files[name] = Content // package volume handles directories that pods write to
			}
		case v.HostPath.Type == "File" && isOwnLog && !s.Covers(name) && s.found.Files[name] == "":
			s.found.Files[name] = Log
		}
	}
}

func (s *search) hasUnsavedContent(ctx context.Context, dir string) bool {
	return !programOrLog.MatchString(dir) && slices.ContainsFunc(s.read(ctx, dir).children, func(name string) bool {
		isKnown := s.found.Files[name] != "" || s.found.Restores(name) || s.isSupplied(name) || s.Covers(name)
		return !isKnown && !s.isFromImage(ctx, name)
	})
}

// keepDir adds a directory that the kubelet does not create (kubernetes, pkg/volume/hostpath).
func (s *search) keepDir(ctx context.Context, name string) {
	if s.found.Files[name] != "" || s.isSupplied(name) || standardDir.MatchString(name) || s.Covers(name) {
		return
	}
	e := s.read(ctx, name)
	switch {
	case !e.isDir:
	case e.realPath == name || e.realPath == "/usr"+name: // /lib is a link on most systems
		s.found.Files[name] = Dir
	case !s.found.Restores(name): // an empty directory must not take the place of the link
		s.found.Files[name] = Link
	}
}

// keep is keepFile for a file that is not known to hold encryption keys.
func (s *search) keep(ctx context.Context, name string) Class { return s.keepFile(ctx, name, false) }

// keepFile adds a file and, if it is a link, its target. It returns the file's class, or "" if
// there is nothing to keep.
func (s *search) keepFile(ctx context.Context, name string, hasKeys bool) Class {
	if class := s.found.Files[name]; class != "" || s.isSupplied(name) || !s.read(ctx, name).isFile {
		return class
	}

	file := s.read(ctx, name)
	s.found.Files[name] = Link // provisional, to stop the recursion on a link cycle
	isDangling := file.target != "" && !s.keepFile(ctx, file.target, hasKeys).IsSaved()
	mustWithhold := false
	if !s.MaySaveKeys {
		mustWithhold = hasKeys || HasKeys(file.data)
	}

	class := Own
	switch {
	case mustWithhold:
		class = Keys
		if s.Covers(file.realPath) {
			s.found.Files[file.realPath] = Keys
		}
	case s.Covers(name): // the site's backup paths always count as its own
	case name == superAdmin:
		class = SuperAdmin
	case isDangling:
		class = Link
	case file.isPackaged, file.isInstalled && !s.wasOwn(name):
		class = Default
	}
	s.found.Files[name] = class
	return class
}
