package bootsrv

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
)

// specVersion is a version of Ignition's config format. The zero specVersion means unknown.
type specVersion struct{ major, minor int }

func (v specVersion) String() string { return fmt.Sprintf("%d.%d.0", v.major, v.minor) }

func (v specVersion) isAfter(other specVersion) bool {
	return cmp.Or(cmp.Compare(v.major, other.major), cmp.Compare(v.minor, other.minor)) > 0
}

func parseSpecVersion(text string) specVersion {
	first, rest, _ := strings.Cut(text, ".")
	second, _, _ := strings.Cut(rest, ".")
	major, majorErr := strconv.Atoi(first)
	minor, minorErr := strconv.Atoi(second)
	if majorErr != nil || minorErr != nil {
		return specVersion{}
	}
	return specVersion{major, minor}
}

// specVersionOf returns the version of an Ignition config.
func specVersionOf(config []byte) specVersion {
	var fields struct{ Ignition struct{ Version string } }
	_ = json.Unmarshal(config, &fields) // the Compiler has checked the config
	return parseSpecVersion(fields.Ignition.Version)
}

// describeVersionMismatch returns a note for the audit if the client cannot read a config of this
// version. Ignition names its latest version in the header Accept, and gives up on a later one:
//
//	Accept: application/vnd.coreos.ignition+json;version=3.3.0, */*;q=0.1
//
// The config is still served, because the header also accepts any other type.
func describeVersionMismatch(accept string, served specVersion) string {
	var latest specVersion
	for mediaRange := range strings.SplitSeq(accept, ",") {
		mediaType, params, _ := strings.Cut(mediaRange, ";")
		_, version, _ := strings.Cut(params, "version=")
		v := parseSpecVersion(strings.TrimPrefix(version, `"`))
		if strings.TrimSpace(mediaType) == ignitionMediaType && v.isAfter(latest) {
			latest = v
		}
	}

	if latest == (specVersion{}) || !served.isAfter(latest) {
		return ""
	}
	return fmt.Sprintf("the node's Ignition accepts versions up to %s, and will refuse this config of version %s: "+
		"lower the config's version, or boot a newer Ignition", latest, served)
}
