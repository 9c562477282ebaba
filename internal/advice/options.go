package advice

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// The tables in this file translate the settings that the library's errors name; see
// [lifecycle.OptionError].

// siteKeys maps a setting to its key in the site file.
var siteKeys = map[string]string{
	"Site.Installer":             "installer (with CSM: gateway)",
	"Site.Platform.Boot":         "gateway",
	"Site.Platform.EtcdPeers":    "gateway",
	"Site.Platform.Tests":        "gateway",
	"Services.IMS":               "gateway",
	"Site.Power":                 "nodes.NAME.bmc",
	"Node.BMC":                   "nodes.NAME.bmc",
	"Site.Backups":               "backups",
	"Site.BackupServices":        "archive.services",
	"Store.Sealer":               "encrypt",
	"Site.Kube":                  "kubeconfig",
	"Site.LockFile":              "journal",
	"Site.Etcd":                  "etcd",
	"Site.ExternalEtcd":          "datastore: external",
	"Site.NetworkFirst":          "bmcs.networkFirst",
	"Boot.EFI":                   "bmcs.firmware",
	"power.AllowLocked":          "bmcs.locks.allowLocked",
	"power.AllowLockServiceDown": "bmcs.locks.allowUnasked",
	"power.AllowUnlisted":        "bmcs.locks.allowUnlisted",
	"backup.AllowLinksTo":        "archive.linksTo",
	"Config.Sudo":                "ssh.sudo",
	"Config.KeyFile":             "ssh.key",
	"tls.Config.RootCAs":         "ca",
	"Config.HTTP":                "ca",
	"Config.Server.BaseURL":      "installer.netboot.url",
	"Site.Exec":                  "ssh",
	"Config.KnownHosts":          "ssh.knownHosts",
	"Config.CipherSuites":        "bmcs.cipherSuites",
	"Config.Privilege":           "bmcs.privilege",
	"Config.Roots":               "bmcs.ca",
	"Config.Pins":                "bmcs.pins",
	"Config.Systems":             "bmcs.systems",
	"Config.Auth":                "bmcs.auth",
	"Config.Bucket":              "s3.bucket",
	"Config.Region":              "s3.region",
	"Config.Endpoint":            "s3.endpoint",
}

// flagNames maps a setting of a request to its flag. The keys without a dot are JSON keys of the
// spec. None of them may also be a key of the site file.
var flagNames = map[string]string{
	"Policy.MaxConcurrent":      "--max-concurrent",
	"Policy.MaxUnavailable":     "--max-unavailable",
	"Policy.MaxPerGroup":        "--max-per-zone",
	"Policy.Canary":             "--canary",
	"Policy.Waves.Size":         "--wave",
	"Policy.Waves.Soak":         "--soak",
	"Policy.Budget.Total":       "--failure-budget",
	"Policy.Serial":             "--zone-by-zone",
	"Policy.Windows":            "--window",
	"Policy.NotBefore":          "--not-before",
	"Policy.NotAfter":           "--not-after",
	"Spec.Actions":              "--action or --set",
	"Spec.Checks":               "--check or --set",
	"Spec.Configuration":        "--configuration",
	"Spec.Docs":                 "--docs",
	"Spec.Drain":                "the --drain-* flags",
	"Spec.Force":                "--force",
	"Spec.If":                   "--if",
	"Spec.Image":                "--image",
	"Spec.Paths":                "--path",
	"Spec.RebootIf":             "--reboot-if",
	"Spec.StorageConfiguration": "--storage-configuration",
	"Spec.StorageImage":         "--storage-image",
	"Spec.WorkerImage":          "--worker-image",
	"NoDrain":                   "--no-drain",
	"rebootIf":                  "--reboot-if",
	"storageConfiguration":      "--storage-configuration",
	"storageImage":              "--storage-image",
	"workerImage":               "--worker-image",
}

// phrase matches a quoted value, a remark for Go programmers, or a word. A word includes dots,
// slashes and the like, so that no part of a path, a name or an address is taken for a setting.
var phrase = regexp.MustCompile(`"(\\.|[^"\\])*"| \(in Go, [^()]*\)|[\w/=@-]+(\.[\w/=@-]+)*`)

// usersText matches the first label after which a message may contain its users' own words.
var usersText = regexp.MustCompile(strings.Join([]string{
	`\b(action|check)[- ]\S+( fails| returned no result)?: `, // an error of the site's own code
	`its function failed: `,                                  // the same, for a condition
	`exit status|\n`,                                         // a command's output
	`(^|paused |canceled |skipped )by |waived(: | \()`,       // an operator's reason
}, "|"))

// Reword returns an error's text with flags and site file keys in place of the library's names for
// them, and without remarks of the form "(in Go, ...)". It leaves quoted values, paths, reasons and
// the output of scripts as they are.
func Reword(text string) string {
	own := text
	if at := usersText.FindStringIndex(text); at != nil {
		own = text[:at[0]]
	}

	line := phrase.ReplaceAllStringFunc(own, func(name string) string {
		if strings.HasPrefix(name, " (in Go, ") {
			return ""
		}
		return cmp.Or(flagNames[name], siteKeys[name], name)
	})
	if line != own { // see [lifecycle.OptionError.Error]
		line = strings.Replace(line, " is nil; set it", " is missing from the site file", 1)
		line = strings.Replace(line, " are nil; set them", " are missing from the site file", 1)
	}
	return line + text[len(own):]
}

// optionHints maps each other setting to a hint that names its flag or command.
var optionHints = map[string]string{
	"Config.SudoPassword": "to give sudo a password, use -K, or the credential sudo or sudo/NODE",
	"Consent.Disks":       "to name the disks to erase, use --disk NODE=ID",
	"Consent.Unreachable": "to rebuild an unreachable node from its last backup, use --unreachable NODE",
	"CurrentFiles":        "to keep the node's files, run ncnctl restore NODE --from current",
	"NoDrain":             "to leave the pods on the node, use --no-drain",
	"Policy.StartFirst":   "to start the new pod first, use --drain-start-first 5m",
	"Rule.Unmanaged":      "to evict unmanaged or protected pods, use --drain-unmanaged NAMESPACE",
	"Spec.Actions":        "to name an action, use --action NAME; to only reboot, run ncnctl reboot --if CONDITION",
	"Spec.Force":          "to force a power command, use --force REASON",
	"Spec.Image":          "--image sets the image of masters and workers",
	"Spec.StorageImage":   "--storage-image sets the image of storage nodes",
	"Spec.WorkerImage":    "--worker-image sets the image of workers",
	"OpBackup":            "to make a backup, run ncnctl backup NODE",
	"OpSetBootParameters": "to set the image, run ncnctl step boot-parameters NODE --image IMAGE",
	"OpDisarm":            "to disarm the node, run ncnctl step disarm NODE",
	"OpPowerOff":          "to turn the node off, run ncnctl power off NODE --force REASON",
	"OpPreRebuild":        "to promote another master, run ncnctl step pre-rebuild NODE",
	"OpPrepareEtcd":       "to prepare etcd, run ncnctl step etcd-prepare NODE",
	"OpRestore":           "to restore the node's files, run ncnctl restore NODE",
	"OpUnlock":            "to force the unlock, run ncnctl unlock NODE --force REASON",
}

// keyedHints maps a setting that has a key, such as "Spec.Waive[postgres]", to the start of its
// hint and to the prefix of the flag's value.
var keyedHints = map[string]struct{ start, prefix string }{
	"Spec.Waive":     {"to waive it, use --waive ", ""},
	"Consent.Accept": {"to accept the loss, use --accept ", "NODE:"},
}

// NameSiteKeys returns the site file's keys for the library's settings, such as "backups in the
// site file".
func NameSiteKeys(options []string) string {
	var names []string
	for _, option := range options {
		if name := cmp.Or(siteKeys[option], option); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return strings.Join(names, " and ") + " in the site file"
}

// TrimWaiverNotes removes from an error's text the notes that [OptionHint] would repeat.
func TrimWaiverNotes(text string, options []string) string {
	for _, option := range options {
		if name, isWaiver := strings.CutPrefix(strings.TrimSuffix(option, "]"), "Spec.Waive["); isWaiver {
			text = strings.ReplaceAll(text, " ("+name+" can be waived)", "")
		}
	}
	return text
}

// OptionHint returns a hint that names the flags, commands or site file keys for the given
// settings.
func OptionHint(options []string) string {
	var inSiteFile, hints []string
	for _, option := range options {
		name, key, _ := strings.Cut(strings.TrimSuffix(option, "]"), "[")
		switch keyed, isKeyed := keyedHints[name]; {
		case isKeyed: // a loss ID may contain a file name from the node
			hints = append(hints, keyed.start+ShellJoin([]string{formatReasonFlag(keyed.prefix, key, "REASON")}))
		case optionHints[option] != "":
			hints = append(hints, optionHints[option])
		default:
			inSiteFile = append(inSiteFile, option)
		}
	}
	if len(inSiteFile) > 0 {
		hints = slices.Insert(hints, 0, "see "+NameSiteKeys(inSiteFile))
	}
	return strings.Join(hints, "; ")
}
