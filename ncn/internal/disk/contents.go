package disk

// Contents tell what is on the disks of a node.
type Contents struct {
	Mounts []Mount `json:"mounts,omitempty"` // of the disks beside the system
	Survey Survey  `json:"survey,omitzero"`
	// WasRead means that both are complete, and may replace those of the last backup.
	WasRead bool `json:"wasRead,omitempty"`
}

// NewContents returns the contents of the devices, which are those of ListDevicesWithMounts.
// pending has the mounts that a partially rebuilt node has yet to get.
func NewContents(devices []Device, pending []Mount) Contents {
	return Contents{Mounts: MergeMounts(pending, FindMountsOffRoot(devices)), Survey: NewSurvey(devices), WasRead: true}
}

// KeptMounts returns the mounts that are not on the erased disks: those that the new system gets,
// and those with the state of the old one.
func (c Contents) KeptMounts(erased []string) (data, state []Mount) {
	for _, m := range c.Mounts {
		switch {
		case m.IsOn(erased):
		case m.IsData():
			data = append(data, m)
		default:
			state = append(state, m)
		}
	}
	return data, state
}

// ErasedData returns the data on the erased disks. If the disks of an unreachable node are not
// named, the system's disks count, or all if the survey has none.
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
