package fakes

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/stableid"
	"github.com/ncnkit/lifecycle/power"
)

// UUID returns the UUID of the mainboard, which DMI and the BMC report.
func (m *Machine) UUID() string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.uuid
}

// ReplaceBoard gives the machine a new mainboard, with a new UUID and without a boot override. The disks, the MAC
// addresses, the BMC's address and login, and the power state stay.
func (m *Machine) ReplaceBoard() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.runDueTimers()
	m.uuid, m.boot = stableid.UUID("dmi", m.uuid), power.Boot{Device: power.DeviceNone}
}

// ReplaceDisks replaces the machine's disks by blank ones with new WWNs and serial numbers. All files are lost, and
// so is a master's etcd data. USB media and the OSD disks of a storage node stay. The error is Precondition while
// the machine is on.
func (m *Machine) ReplaceDisks() error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.runDueTimers()
	if m.power != power.Off {
		return lifecycle.Errorf(lifecycle.Precondition, "fakes.ReplaceDisks", m.node.Name, "the machine is on: turn it off")
	}
	for i, old := range m.disks {
		if old.Tran == "usb" || m.node.Role == lifecycle.Storage && i >= 2 { // the system is on the first two disks
			continue
		}
		blank := &Device{Name: old.Name, Type: old.Type, Size: old.Size, Tran: old.Tran, Model: old.Model, Transport: old.Transport}
		blank.WWN, blank.Serial = stableid.Disk(m.node.Name, old.Name, old.WWN)
		m.disks[i] = blank
	}
	m.erasedTables = nil
	m.clearSystemState()
	if m.node.Role == lifecycle.Master {
		_ = m.c.etcd.Erase(m.node.Name)
	}
	return nil
}
