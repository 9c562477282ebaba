// Package platformsign recognizes the nodes of a platform at a site that lacks its plug-in.
package platformsign

import "strings"

// Detect returns the name of the platform whose boot service decides what a node with this kernel
// command line does at its next boot, or "".
func Detect(cmdline string) string {
	for param := range strings.FieldsSeq(cmdline) {
		// A boot from disk drops metal.server, but keeps root (metal-provision, metal-lib.sh).
		if strings.HasPrefix(param, "metal.server=") || param == "root=live:LABEL=SQFSRAID" {
			return "CSM"
		}
	}
	return ""
}
