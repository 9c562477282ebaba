package fakes

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/ncnkit/lifecycle/internal/rpmfile"
)

// BuildEmptyRPM returns an rpm package without files. ncn.Spec.Docs accepts a file with this
// content.
func BuildEmptyRPM(name, version, release, arch string) []byte {
	var b bytes.Buffer
	lead := make([]byte, 96)
	copy(lead, []byte{0xed, 0xab, 0xee, 0xdb, 3, 0}) // magic number, format 3.0
	copy(lead[10:], name+"-"+version+"-"+release)
	b.Write(lead)

	writeRPMHeader(&b, nil) // a signature header without a signature
	writeRPMHeader(&b, []rpmTag{
		{rpmTagName, name}, {rpmTagVersion, version}, {rpmTagRelease, release}, {rpmTagArch, arch},
	})
	return b.Bytes()
}

// Numbers from rpm's rpmtag.h.
const (
	rpmTagName    = 1000
	rpmTagVersion = 1001
	rpmTagRelease = 1002
	rpmTagArch    = 1022

	rpmStringType = 6
)

type rpmTag struct {
	tag  uint32
	text string
}

func writeRPMHeader(b *bytes.Buffer, tags []rpmTag) {
	var index, store bytes.Buffer
	for _, t := range tags {
		_ = binary.Write(&index, binary.BigEndian, []uint32{t.tag, rpmStringType, uint32(store.Len()), 1})
		store.WriteString(t.text + "\x00")
	}

	b.Write([]byte{0x8e, 0xad, 0xe8, 1, 0, 0, 0, 0}) // magic number, version 1
	_ = binary.Write(b, binary.BigEndian, []uint32{uint32(len(tags)), uint32(store.Len())})
	b.Write(index.Bytes())
	b.Write(store.Bytes())
}

// LockRPMDatabase locks a node's package database for a time, like a configuration run.
func (c clusterInternals) LockRPMDatabase(node string, d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	m := c.machines[node]
	m.rpmLocks++
	c.clock.ScheduleAfter(d, func() { m.rpmLocks-- })
}

// InstalledPackage returns the name, version and architecture (NEVRA) of an installed package, and
// whether it is installed. Only packages that a run has installed are known.
func (m *Machine) InstalledPackage(name string) (nevra string, ok bool) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	nevra, ok = m.packages[name]
	return nevra, ok
}

// InstallPackage simulates `rpm -Uvh --force`. Errors have the text of rpm.
func (m machineInternals) InstallPackage(data []byte) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	return m.installRPM(data)
}

func (m *Machine) installRPM(data []byte) error {
	if m.rpmLocks > 0 {
		return errors.New(
			"can't create transaction lock on /usr/lib/sysimage/rpm/.rpm.lock (Resource temporarily unavailable)")
	}
	p, err := rpmfile.Read(bytes.NewReader(data))
	if err != nil {
		return errors.New("not an rpm package (or package manifest)")
	}

	if m.packages == nil {
		m.packages = map[string]string{}
	}
	m.packages[p.Name] = p.NEVRA()
	if p.Name == "docs-csm" {
		m.writeDocsCSMScripts()
	}
	return nil
}

// installDocsPackage simulates docs.sh.
func (m *Machine) installDocsPackage(args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	data, err := io.ReadAll(stdin)
	isComplete := err == nil && fmt.Sprintf("%x", sha256.Sum256(data)) == args[2]
	if !isComplete {
		fmt.Fprintln(stderr, "the package did not arrive whole")
		return &exitError{65}
	}

	if err := m.installRPM(data); err != nil {
		fmt.Fprintf(stderr, "error: %v\n", err)
		return &exitError{75}
	}
	if m.packages[args[0]] != args[1] {
		fmt.Fprintf(stderr, "rpm does not have %s after it installed it\n", args[1])
		return &exitError{65}
	}
	fmt.Fprintln(stdout, "installed")
	return nil
}

// printDocsStatus simulates docs-status.sh.
func (m *Machine) printDocsStatus(args []string, stdout io.Writer) {
	if m.packages[args[0]] == args[1] {
		fmt.Fprintln(stdout, "installed")
		return
	}
	fmt.Fprintln(stdout, "absent")
}
