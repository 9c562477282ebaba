package advice

import (
	"cmp"
	"slices"
	"strings"
)

// optionNames maps each setting that the library's errors name to its flag or site file key; see
// [lifecycle.OptionError].
var optionNames = map[string]string{
	"Site.Installer":             "installer (with CSM: gateway)",
	"Site.Platform.Boot":         "gateway",
	"Site.Platform.EtcdPeers":    "gateway",
	"Site.Platform.Tests":        "gateway",
	"Services.IMS":               "gateway",
	"Site.Power":                 "nodes.NAME.bmc",
	"Site.Backups":               "backups",
	"Site.Etcd":                  "etcd",
	"Site.ExternalEtcd":          "datastore: external",
	"Site.NetworkFirst":          "bmcs.networkFirst",
	"Boot.EFI":                   "bmcs.firmware",
	"power.AllowLocked":          "bmcs.locks.allowLocked",
	"power.AllowLockServiceDown": "bmcs.locks.allowUnasked",
	"power.AllowUnlisted":        "bmcs.locks.allowUnlisted",
	"Config.Sudo":                "ssh.sudo",
	"Config.KeyFile":             "ssh.key",
	"tls.Config.RootCAs":         "ca",
	"Consent.Accept":             "--accept NODE:ID=REASON",
	"Consent.Disks":              "--disk NODE=ID",
	"Consent.Unreachable":        "--unreachable NODE",
	"NoDrain":                    "--no-drain",
	"Rule.Unmanaged":             "--drain-unmanaged NAMESPACE (drain: --unmanaged)",
}

// NameOptions translates the library's settings into ncnctl's names for them, such as "backups in
// the site file".
func NameOptions(options []string) string {
	var names []string
	for _, option := range options {
		if name := cmp.Or(optionNames[option], option); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	text := strings.Join(names, " and ")
	if strings.HasPrefix(text, "--") {
		return text
	}
	return text + " in the site file"
}

// OptionHint returns a hint that names the flags or site file keys for the given settings.
func OptionHint(options []string) string { return "the setting is " + NameOptions(options) }
