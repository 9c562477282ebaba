package ceph

import "strings"

// HostStatus is the health of a Ceph cluster, and the state of one host's monitor and OSDs.
type HostStatus struct {
	Healthy       bool   // the cluster reports HEALTH_OK
	OnlyWarns     bool   // the cluster reports HEALTH_WARN
	InHealthCheck bool   // a health check names the host or one of its OSDs
	Crashed       bool   // Ceph warns about recent crashes
	OKToStop      bool   // the cluster stays available without the host
	NoOut         bool   // the noout flag is set on the host
	Up            bool   // the host's monitor and all its OSDs are running
	OSDs          int    // number of the host's OSDs
	Summary       string // one line, for display
}

// parseHostStatus parses the output of ceph-status.sh. Missing lines count as false.
func parseHostStatus(out string) HostStatus {
	hasLine := func(word string) bool { return strings.Contains(out, "\n"+word+"\n") }
	health, rest, _ := strings.Cut(out, "\nosds")
	osds, _, _ := strings.Cut(rest, "\n")
	return HostStatus{
		Healthy:       strings.HasPrefix(out, "health HEALTH_OK"),
		OnlyWarns:     strings.HasPrefix(out, "health HEALTH_WARN"),
		InHealthCheck: hasLine("blamed"),
		Crashed:       hasLine("crashed"),
		OKToStop:      hasLine("stoppable"),
		NoOut:         hasLine("noout"),
		Up:            hasLine("up"),
		OSDs:          len(strings.Fields(osds)),
		Summary:       strings.ReplaceAll(strings.TrimSpace(health), "\n    ", ": "),
	}
}

// HealthWaiver is the name of the waiver that sets Client.AcceptsWarnings.
const HealthWaiver = "ceph-health"

// DescribeUnhealthy returns the message for an unhealthy cluster.
func (s HostStatus) DescribeUnhealthy() string {
	nextStep := "see ceph health detail"
	if s.Crashed {
		nextStep = "read the reports in ceph crash ls-new, and clear each with ceph crash archive ID"
	}

	text := "Ceph is not healthy (" + s.Summary + "); " + nextStep
	if s.OnlyWarns {
		text += " (" + HealthWaiver + " can be waived)"
	}
	return text
}
