package disk

// Contents describes what is on a node's disks.
type Contents struct {
	Mounts []Mount `json:"mounts,omitempty"` // mounts on non-system disks
	Survey Survey  `json:"survey,omitzero"`
	// WasRead is true if Mounts and Survey are complete, and may replace those in the last backup.
	WasRead bool `json:"wasRead,omitempty"`
}

// NewContents returns the contents of the devices, which must come from ListDevicesWithMounts.
// pending lists the mounts that have yet to be restored on a partially rebuilt node.
func NewContents(devices []Device, pending []Mount) Contents {
	return Contents{Mounts: MergeMounts(pending, FindMountsOffRoot(devices)), Survey: NewSurvey(devices), WasRead: true}
}

// KeptMounts returns the mounts that are not on the erased disks, split into data, which the new
// system mounts, and the old installation's state.
func (c Contents) KeptMounts(erased []string) (data, state []Mount) {
	for _, m := range c.Mounts {
		switch {
		case m.IsOn(erased): // not kept
		case m.IsData():
			data = append(data, m)
		default:
			state = append(state, m)
		}
	}
	return data, state
}

// ErasedData returns the data on the erased disks. If erased is empty, as for an unreachable node
// whose disks were not named, it assumes the system disks, or all disks if the survey lists no
// system disk.
func (c Contents) ErasedData(erased []string) (data []Content) {
	if len(erased) == 0 {
		erased = c.Survey.System
	}
	for _, d := range c.Survey.Data {
		if len(erased) == 0 || d.IsOn(erased) {
			data = append(data, d)
		}
	}
	return data
}
