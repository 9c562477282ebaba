package files

import (
	"archive/tar"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// This file finds the extended attributes of a node's files, which backups do not preserve. Such a
// loss requires explicit consent (I24). They include ACLs and file capabilities; see xattr(7).

// AttributesLoss is the kind of loss that an operator accepts to add a path to
// Backup.MayLoseAttributes.
const AttributesLoss = "attributes"

// systemAttributePattern matches the attributes that security modules, file systems, systemd and
// download tools set by themselves.
var systemAttributePattern = regexp.MustCompile(`^(security\.(selinux|sehash|restorecon_last|ima|evm|apparmor|SMACK)|` +
	`(trusted|user)\.(overlay|fuseoverlayfs)\.|btrfs\.|bcachefs|trusted\.SGI_ACL_|system\.nfs4_|` +
	`user\.(crtime_usec|random-seed-creditable|coredump\.|validatefs\.|xdg\.|mime_type|[Ll]ibrepo\.))`)

// systemACLPattern matches the paths on which systemd and its tmpfiles.d set ACLs.
var systemACLPattern = regexp.MustCompile(`^((var|run)/log/journal|var/lib/(systemd/coredump|tpm2-tss))(/|$)`)

// attribute is one extended attribute of a file, whose path is relative to /.
type attribute struct{ file, name string }

func (a attribute) isACL() bool { return strings.HasPrefix(a.name, "system.posix_acl_") }

func (a attribute) isSetBySystem() bool {
	isSystemACL := a.isACL() && systemACLPattern.MatchString(a.file)
	return isSystemACL || systemAttributePattern.MatchString(a.name)
}

func (a attribute) describe() string {
	switch {
	case a.name == "":
		return "may have attributes that tar cannot list"
	case a.isACL():
		return "has an ACL"
	case a.name == "security.capability":
		return "has file capabilities"
	}
	return "has the extended attribute " + strconv.Quote(a.name)
}

// parseAttributes returns the attributes in the output of changed-files.sh, except for those that
// the system sets. A path that tar could not list gets an attribute with an empty name.
func parseAttributes(listing string) (all []attribute) {
	var file string
	var devices deviceFilter
	var isSkipped bool
	names := map[string][]string{} // by file, because tar does not repeat them for a hard link
	for line := range strings.SplitSeq(listing, "\n") {
		if sizeAndName, ok := strings.CutPrefix(line, "  x: "); ok {
			_, name, _ := strings.Cut(sizeAndName, " ")
			if a := (attribute{file, name}); !a.isSetBySystem() && !isSkipped {
				all = append(all, a)
				names[file] = append(names[file], name)
			}
		} else if root, ok := strings.CutPrefix(line, "unlisted "); ok {
			all = append(all, attribute{file: root})
		} else if h, ok := parseTarLine(line); ok {
			file = h.Name
			isSkipped = devices.skip(h)
			if h.Typeflag == tar.TypeLink {
				for _, name := range names[h.Linkname] {
					all = append(all, attribute{file, name})
				}
			}
		}
	}
	return all
}

// checkLosesNoAttributes returns an error if files would be restored without their attributes. The
// error names one file for each backup path.
func (b Backup) checkLosesNoAttributes(listing string) error {
	if b.Source != b.Prefix { // the node's current files are not the ones being restored
		return nil
	}

	var found, losses []string
	roots := b.backupPaths()
	for _, a := range parseAttributes(listing) {
		if isBeneath(a.file, b.Kept...) || isBeneath(a.file, b.MayLoseAttributes...) || b.isWithheld(a.file) {
			continue
		}
		root := a.file
		if i := slices.IndexFunc(roots, func(root string) bool { return isBeneath(a.file, root) }); i >= 0 {
			root = roots[i]
		}
		if loss := AttributesLoss + ":/" + root; !slices.Contains(losses, loss) {
			losses = append(losses, loss)
			found = append(found, "/"+a.file+" "+a.describe())
		}
	}

	if len(found) == 0 {
		return nil
	}
	refusal := lifecycle.Precondition.Errorf("%s; backups do not preserve ACLs, capabilities or extended attributes: "+
		"move such files to a kept disk, or accept losing all attributes beneath a path (loss ID: %s)",
		strings.Join(found, ", "), strings.Join(losses, ", "))
	for _, loss := range losses {
		refusal = lifecycle.WrapOption(refusal, "Consent.Accept["+loss+"]")
	}
	return refusal
}
