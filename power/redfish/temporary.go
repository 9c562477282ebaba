package redfish

import (
	"net/http"

	"github.com/ncnkit/lifecycle"
)

// temporaryRefusals lists the temporary refusals that had no effect, by the last part of their
// message ID. Precondition concerns the machine, Unavailable the BMC. The HTTP status does not
// distinguish them from final refusals (400) or from failures with an unknown outcome (500).
var temporaryRefusals = map[string]lifecycle.Kind{
	// DMTF's Base registry (DSP8011).
	"ChassisPowerStateOnRequired":   lifecycle.Precondition,
	"ChassisPowerStateOffRequired":  lifecycle.Precondition,
	"ResourceInStandby":             lifecycle.Precondition,
	"ResourceInUse":                 lifecycle.Precondition,
	"ServiceShuttingDown":           lifecycle.Unavailable,
	"ServiceTemporarilyUnavailable": lifecycle.Unavailable,

	// HPE iLO.
	"InvalidOperationForSystemState": lifecycle.Precondition, // after a power-off; sushy, connector.py
	"UnableToModifyDuringSystemPOST": lifecycle.Precondition, // ironic, redfish/management.py
	"ResourceNotReadyRetry":          lifecycle.Unavailable,  // iLO's registry

	// Dell iDRAC.
	"ActionParameterValueConflict": lifecycle.Precondition, // after a power-off; ironic, redfish/power.py
	"SYS518":                       lifecycle.Unavailable,  // sushy, connector.py
	"SWC0700":                      lifecycle.Unavailable,  // also for reads; quadsproject/badfish, issue 129
	"RAC0508":                      lifecycle.Unavailable,  // microsoft/lisa, pull request 4421
}

// temporaryRefusalKind returns the kind of a response in temporaryRefusals, or "".
func (r response) temporaryRefusalKind() lifecycle.Kind {
	if r.status == http.StatusUnauthorized || r.status == http.StatusLocked {
		return "" // a retry could lock the user out, and a lock is not temporary
	}
	for _, m := range r.errorMessages() {
		if kind := temporaryRefusals[m.shortID()]; kind != "" {
			return kind
		}
	}
	return ""
}
