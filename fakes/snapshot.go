package fakes

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/ncn"
)

// DescribeNodeState returns a description of a node's state in the cluster, without values that
// differ between equivalent runs, such as boot IDs and times. Tests use the text to compare the
// result of an interrupted run with that of an uninterrupted one.
func (c *Cluster) DescribeNodeState(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	m := c.machines[name]
	if m == nil {
		return ""
	}

	var b strings.Builder
	bootData, _ := c.bss.BootData(m.node.XName)
	fmt.Fprintf(&b, "power %s up %v finished %v generation %d image %s boot %v\n", m.power, m.up, m.bootFinished,
		m.generation, m.image, m.boot)
	fmt.Fprintf(&b, "params %s\nkernel %s\ninitrd %s\nhost keys %v\n",
		bootData.Params, bootData.Kernel, bootData.Initrd, m.knownHostKeys)
	if m.kubeadm != nil {
		fmt.Fprintf(&b, "armed %v\n", m.isArmed())
	}

	for _, d := range m.devices.ListDevices("") {
		fmt.Fprintf(&b, "device %s %s %s %q at %q\n", d.Name, d.Type, d.WWN, d.Signature, d.Mount)
	}
	for _, name := range m.filesUnder("/") {
		file := withoutVaryingContent(name, m.files[name])
		fmt.Fprintf(&b, "file %s %v %d:%d %.8x %s\n",
			name, file.Mode, file.UID, file.GID, sha256.Sum256(file.Data), file.Link)
	}
	for _, name := range slices.Sorted(maps.Keys(m.packages)) {
		fmt.Fprintf(&b, "package %s\n", m.packages[name])
	}

	fmt.Fprintf(&b, "objects %v\n", c.stableBackupKeys(name))
	c.kube.DescribeNode(&b, name)
	return b.String()
}

// withoutVaryingContent returns a file without the parts that differ between equivalent runs.
func withoutVaryingContent(name string, file *File) *File {
	switch name {
	case filesMark: // its second word is a backup's prefix, which has a time
		stage, _, _ := strings.Cut(string(file.Data), " ")
		return &File{Mode: file.Mode, Data: []byte(stage)}
	case ncn.StampFile: // its first line is the ID of an order
		_, image, _ := strings.Cut(string(file.Data), "\n")
		return &File{Mode: file.Mode, Data: []byte(image)}
	}
	return file
}

// stableBackupKeys returns the sorted keys of a node's stored objects, without their random parts.
func (c *Cluster) stableBackupKeys(node string) []string {
	var keys []string
	for key := range c.objects {
		if hostOfBackupKey(key) == node {
			keys = append(keys, stripRandomArchiveSuffix(key))
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys) // killed attempts leave archives without a manifest
}
