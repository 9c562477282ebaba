package fakes

import (
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memetcd"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
	"github.com/ncnkit/lifecycle/ncn/netboot"
)

// Calls to the installer of a kubeadm site: [Cluster.Netboot], or the build flag.
const (
	InstallerRead   Op = "installer.read" // Call.Name is "check" or "status"
	InstallerArm    Op = "installer.arm"
	InstallerAdmit  Op = "installer.admit"
	InstallerDisarm Op = "installer.disarm"
)

const (
	bootServerURL     = "http://10.77.0.1:8080"
	kubeadmKubernetes = "v1.34.3"
	operatorKey       = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ops"
)

// kubeadmSite is what a kubeadm site has in place of the services of CSM.
type kubeadmSite struct {
	server    http.Handler       // the boot server; nil if there is none
	installer *netboot.Installer // from the last call of Cluster.Netboot
	joins     kubeadmState
}

// kubeadmNodes returns the inventory of a kubeadm site.
func (l Layout) kubeadmNodes() []lifecycle.Node {
	groups := []struct {
		prefix string
		role   lifecycle.Role
		count  int
	}{
		{"master", lifecycle.Master, l.Masters},
		{"worker", lifecycle.Worker, l.Workers},
		{"host", lifecycle.Standalone, l.Standalone},
	}

	nodes := slices.Clone(l.Nodes)
	for _, group := range groups {
		for i := range group.count {
			n := lifecycle.Node{Name: fmt.Sprint(group.prefix, i+1), Role: group.role}
			n.Addr = fmt.Sprintf("10.77.%d.%d", len(nodes)/200, 11+len(nodes)%200)
			if !l.NoBMC {
				n.BMC = n.Name + "-bmc"
			}
			nodes = append(nodes, n)
		}
	}
	return nodes
}

func (c *Cluster) initKubeadmSite() {
	c.kubeadmVersion = kubeadmKubernetes
	for _, n := range c.layout.kubeadmNodes() {
		c.addKubeadmMachine(n)
		if n.Role == lifecycle.Master {
			peer := "https://" + c.machines[n.Name].ipAddress() + ":2380"
			c.initialEtcdMembers = append(c.initialEtcdMembers, etcd.Member{Name: n.Name, Peer: peer})
		}
	}

	c.etcd = memetcd.New(c.initialEtcdMembers...)
	c.initCompute()
	c.initKubernetes()
}

func (c *Cluster) configureKubeadmSite(site *ncn.Site) {
	site.Installer = c.Netboot(site.Journal)
	site.Platform = ncn.Platform{Actions: []ncn.Action{kubeadm.Join(kubeadm.Config{})}, Note: kubeadm.Note}
	if c.layout.NoBMC {
		site.Power = nil
		site.NetworkFirst = true
	}
}

// ServeBoot sets the boot server of a kubeadm site. Each request has the node's Addr as its
// RemoteAddr, and the first is for /boot/ipxe. With nil, no server responds. Default: the server
// from the last call to [Cluster.Netboot] or [Cluster.Site].
func (c *Cluster) ServeBoot(server http.Handler) {
	defer c.wakeGuards()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	c.kubeadm.server = server
}

// Netboot returns a netboot installer that stores its orders in the journal, and makes it the boot
// server. Its calls pass through the cluster's hooks, faults and checks. It has the templates for
// FAI, and the images debian/12 (the default), debian/13 and debian/14. [Cluster.Site] calls
// Netboot with [Cluster.Journal].
func (c *Cluster) Netboot(journal journal.Journal) ncn.Installer {
	templates, _ := netboot.Templates("fai") // never fails
	installer := netboot.New(netboot.Config{
		Journal:        journal,
		Server:         bootsrv.Config{Content: bootsrv.NewFS(bootDir{templates}), BaseURL: bootServerURL},
		Image:          ncn.ImageRef{Path: "debian", Version: "12"},
		AuthorizedKeys: []string{operatorKey},
	})
	c.ServeBoot(installer.Handler())

	c.mu.Lock()
	defer c.mu.Unlock()
	c.kubeadm.installer = installer
	return netbootClient{c, installer}
}

// bootDir has the shipped templates, and the files of the images.
type bootDir struct{ templates fs.FS }

var kubeadmImageFile = regexp.MustCompile(`^kickstarts/debian-1[234]\.(linux|initrd|squashfs|base\.tar\.zst)$`)

func (d bootDir) Open(name string) (fs.File, error) {
	if kubeadmImageFile.MatchString(name) {
		return imageFile{strings.NewReader("\x00 binary"), path.Base(name)}, nil
	}
	return d.templates.Open(name)
}

// imageFile is a file, and its own [fs.FileInfo]. Only tests may link testing/fstest.
type imageFile struct {
	*strings.Reader
	name string
}

func (f imageFile) Stat() (fs.FileInfo, error) { return f, nil }
func (f imageFile) Close() error               { return nil }
func (f imageFile) Name() string               { return f.name }
func (f imageFile) Mode() fs.FileMode          { return 0o644 }
func (f imageFile) ModTime() time.Time         { return time.Time{} }
func (f imageFile) IsDir() bool                { return false }
func (f imageFile) Sys() any                   { return nil }

// netbootClient passes the calls of an installer through the cluster.
type netbootClient struct {
	cluster   *Cluster
	installer ncn.Installer
}

func (n netbootClient) call(ctx context.Context, call Call, do func() error) error {
	call.By, _ = lifecycle.ExecutionFrom(ctx)
	call.Writes = call.Op != InstallerRead
	defer n.cluster.wakeGuards()
	return clusterInternals{n.cluster}.Intercept(ctx, call, func(*Call) error { return do() })
}

func (n netbootClient) Check(ctx context.Context, order ncn.InstallOrder) error {
	call := Call{Op: InstallerRead, Host: order.Node.Name, Name: "check"}
	return n.call(ctx, call, func() error { return n.installer.Check(ctx, order) })
}

func (n netbootClient) Status(ctx context.Context, node lifecycle.Node) (status ncn.InstallStatus, err error) {
	err = n.call(ctx, Call{Op: InstallerRead, Host: node.Name, Name: "status"}, func() (err error) {
		status, err = n.installer.Status(ctx, node)
		return err
	})
	return status, err
}

func (n netbootClient) Arm(ctx context.Context, order ncn.InstallOrder) error {
	return n.call(ctx, Call{Op: InstallerArm, Host: order.Node.Name}, func() error {
		n.cluster.noteOrder(ctx, order)
		return n.installer.Arm(ctx, order)
	})
}

func (n netbootClient) RequiresAdmission() bool { return n.installer.RequiresAdmission() }

func (n netbootClient) Admit(ctx context.Context, order ncn.InstallOrder) error {
	return n.call(ctx, Call{Op: InstallerAdmit, Host: order.Node.Name}, func() error {
		n.cluster.noteOrder(ctx, order)
		return n.installer.Admit(ctx, order)
	})
}

func (n netbootClient) Disarm(ctx context.Context, node lifecycle.Node) error {
	call := Call{Op: InstallerDisarm, Host: node.Name}
	return n.call(ctx, call, func() error { return n.installer.Disarm(ctx, node) })
}

// noteOrder records which run is responsible for the node's next installation, for the checks.
func (c *Cluster) noteOrder(ctx context.Context, order ncn.InstallOrder) {
	c.mu.Lock()
	defer c.mu.Unlock()
	by, _ := lifecycle.ExecutionFrom(ctx)
	if m := c.machines[order.Node.Name]; m != nil && m.kubeadm != nil {
		m.kubeadm.armedBy = by.Run
		m.kubeadm.order = order
	}
}

// hasOpenOrder reports whether the boot server would start an installer on the machine.
func (m *Machine) hasOpenOrder() bool {
	if m.cluster.kubeadm.installer == nil {
		return false
	}
	status, err := m.cluster.kubeadm.installer.Status(context.Background(), m.node)
	return err == nil && status.Next.Armed
}

// SetBuildFlag arms a node of a kubeadm site, like Foreman's build mode. Call it from the Arm
// method of your own [ncn.Installer]. At its next network boot, the node erases its first disk
// without asking, installs the image without [ncn.StampFile], and clears the flag.
func (c *Cluster) SetBuildFlag(ctx context.Context, node string, image ncn.ImageRef) error {
	return c.withKubeadmMachine(ctx, Call{Op: InstallerArm, Host: node, Writes: true}, func(m *Machine, call *Call) {
		m.kubeadm.buildFlag = &image
		m.kubeadm.armedBy = call.By.Run
	})
}

// ClearBuildFlag undoes [Cluster.SetBuildFlag].
func (c *Cluster) ClearBuildFlag(ctx context.Context, node string) error {
	return c.withKubeadmMachine(ctx, Call{Op: InstallerDisarm, Host: node, Writes: true}, func(m *Machine, _ *Call) {
		m.kubeadm.buildFlag = nil
	})
}

// BuildFlag returns the state of the flag that [Cluster.SetBuildFlag] sets.
func (c *Cluster) BuildFlag(ctx context.Context, node string) (next ncn.BootSettings, err error) {
	err = c.withKubeadmMachine(ctx, Call{Op: InstallerRead, Host: node, Name: "status"}, func(m *Machine, _ *Call) {
		if image := m.kubeadm.buildFlag; image != nil {
			next = ncn.BootSettings{Armed: true, Image: *image}
		}
	})
	return next, err
}

// BuildFailure returns why the last installation triggered by [Cluster.SetBuildFlag] failed, or "".
// The reason is kept until the next installation begins. See [InstallerFails].
func (c *Cluster) BuildFailure(ctx context.Context, node string) (reason string, err error) {
	err = c.withKubeadmMachine(ctx, Call{Op: InstallerRead, Host: node, Name: "failure"}, func(m *Machine, _ *Call) {
		reason = m.kubeadm.buildFailure
	})
	return reason, err
}

func (c *Cluster) withKubeadmMachine(ctx context.Context, call Call, effect func(*Machine, *Call)) error {
	return c.runCallUnderLock(ctx, call, func(call *Call) error {
		m := c.machines[call.Host]
		if m == nil || m.kubeadm == nil {
			return lifecycle.Wrap(lifecycle.NotFound.Errorf("no kubeadm machine has this name"), call.Host)
		}
		effect(m, call)
		return nil
	})
}
