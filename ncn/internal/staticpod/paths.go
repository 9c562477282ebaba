package staticpod

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

// Paths that kubeadm uses (kubernetes, cmd/kubeadm/app/constants).
const (
	kubeletConfig = "/var/lib/kubelet/config.yaml"
	manifestDir   = "/etc/kubernetes/manifests"
	defaultPKI    = "/etc/kubernetes/pki"
	// superAdmin is written by "kubeadm init" since 1.29, but never by "kubeadm join".
	superAdmin = "/etc/kubernetes/super-admin.conf"
)

var (
	component  = regexp.MustCompile(`^(etcd|kube-(apiserver|controller-manager|scheduler))$`)
	kubeconfig = regexp.MustCompile(
		`^/etc/kubernetes/(admin|(bootstrap-)?kubelet|controller-manager|scheduler)\.conf$`)
	// certificate matches paths relative to the certificatesDir.
	certificate = regexp.MustCompile(`^(ca|sa|apiserver(-(kubelet|etcd)-client)?|front-proxy-(ca|client)|` +
		`etcd/(ca|server|peer|healthcheck-client))\.(crt|key|pub)$`)
	// ignoredFlag matches the flags that name output paths, and those that name the certificates of
	// an external etcd, which kubeadm copies.
	ignoredFlag = regexp.MustCompile(`^$|^etcd-(ca|cert|key)file$|log[-_](path|file|outputs)$|[-_]dir$`)

	// systemPath matches state, logs, and the files that each installation generates for itself.
	systemPath = regexp.MustCompile(`\.(log|pid|lock)$|^/(proc|sys|dev|run|boot|` +
		`var/(run|lib/(etcd|containerd|lifecycle|rancher|dbus|ca-certificates|kubelet/(pki|pods|config\.yaml)))|` +
		`etc/(hosts|hostname|resolv\.conf|nsswitch\.conf|localtime|timezone|machine-id|(os|lsb)-release|` +
		`passwd|group|g?shadow|(fs|m|crypt)tab|ssh|mdadm(\.conf)?|lvm|pki/ca-trust/extracted|` +
		`(ssl|pki/tls)/(certs/)?(ca-certificates\.crt|ca-bundle\.[a-z.]+|cert\.pem)))(/|$)`)
	// sharedDir matches the system directories that pods commonly mount from the host.
	sharedDir = regexp.MustCompile(`^/(etc(/(kubernetes(/manifests)?|ssl(/certs)?|default|sysconfig|` +
		`pki(/tls(/certs)?|/ca-trust)?|(ca-certificates|cni|systemd|udev|containerd)(/.*)?))?|root|home|usr)?$`)
	// standardDir matches the directories that every node has.
	standardDir = regexp.MustCompile(`^/(home|media|mnt|opt(/cni(/bin)?)?|root|srv|tmp|usr(/local)?|` +
		`(usr/(local/)?)?(s?bin|etc|src|lib(64|exec|/firmware|/modules(/.*)?)?|share(/ca-certificates|/zoneinfo)?)|` +
		`etc/(kubernetes(/manifests|/pki(/etcd)?)?|ssl(/certs)?|pki(/tls(/certs)?|/ca-trust)?|ca-certificates|` +
		`cni(/net\.d)?|default|systemd(/system)?|udev)|` +
		`var(/(cache|lock|spool|tmp|log(/pods|/containers)?|lib(/kubelet(/(device-)?plugins(_registry)?)?)?))?)?$`)
	programOrLog = regexp.MustCompile(`^/((usr/)?(s?bin|lib(64|exec)?|share|src)|var/log|tmp)(/|$)`)

	configDir  = regexp.MustCompile(`/(etc|\.?conf(igs?|\.d)?|certs)(/|$)`)
	configName = regexp.MustCompile(`(\.(conf|cfg|cnf|ya?ml|toml|ini|env|sh|pem|crt|key)|config(\.json)?)$`)
)

// isSupplied reports whether kubeadm or the new installation creates the file.
func (s *search) isSupplied(name string) bool {
	isCertificate := func(dir string) bool { return certificate.MatchString(strings.TrimPrefix(name, dir+"/")) }
	return systemPath.MatchString(name) || kubeconfig.MatchString(name) || name == s.Machine.IdentityFile ||
		slices.ContainsFunc(s.pkiDirs, isCertificate) || slices.Contains(s.controlPlane, name)
}

func looksLikeConfig(name string) bool {
	return configDir.MatchString(path.Dir(name)) || configName.MatchString(name)
}

// IsConfiguration reports whether [Find] saves all files of a path that a static pod mounts.
func IsConfiguration(name string) bool { return configDir.MatchString(name) }

// IsCreatedByInstallation reports whether each installation creates its own version of a path.
func IsCreatedByInstallation(name string) bool {
	return systemPath.MatchString(name) || sharedDir.MatchString(name)
}

// IsControlPlanePod reports whether kubeadm creates the static pod with that name.
func IsControlPlanePod(pod string) bool { return component.MatchString(pod) }
