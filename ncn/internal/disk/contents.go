package disk

import "slices"

// Contents describes what is on a node's disks.
type Contents struct {
	Mounts []Mount `json:"mounts,omitempty"` // NFS shares, and mounts on non-system disks
	Survey Survey  `json:"survey,omitzero"`
	// WasRead is true if Mounts and Survey are complete, and may replace those in the last backup.
	WasRead bool `json:"wasRead,omitempty"`
}

// NewContents returns the contents of the devices, which must come from ListDevicesWithMounts.
// pending lists the mounts that have yet to be restored on a partially rebuilt node.
func NewContents(devices []Device, pending []Mount) Contents {
	return Contents{Mounts: MergeMounts(pending, FindMountsOffRoot(devices)), Survey: NewSurvey(devices), WasRead: true}
}

// NewContentsForWipe is NewContents for a node that a run wipes. It lists only shares and raw data,
// because no disk is remounted, and SelectForWipe already refuses foreign data with a signature.
func NewContentsForWipe(devices []Device, pending []Mount, own Layout) Contents {
	var survey Survey
	for _, l := range listLayers(physicalDisks(devices)) {
		if l.hasRawData() && l.disks[0].Tran != "usb" {
			survey.Data = append(survey.Data, l.newContent("raw data"))
		}
	}
	sortAndNumber(survey.Data)

	shares, lost := listShares(devices)
	survey.LostShares = slices.DeleteFunc(lost, func(s LostShare) bool {
		return slices.Contains(own.ImageMounts, s.Target)
	})
	return Contents{Mounts: MergeMounts(pending, sortForMounting(shares)), Survey: survey, WasRead: true}
}

// hasRawData reports whether a program may use the device directly, as some databases do. A logical
// volume is judged by its group instead.
func (d *Device) hasRawData() bool {
	return d.isNonzero && len(d.Children) == 0 && d.Type != "lvm" && !d.isBootPartition()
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
