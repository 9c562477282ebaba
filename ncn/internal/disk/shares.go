package disk

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// This file handles shares: the fstab entries that are on no disk, such as NFS, CIFS and FUSE.

// LostShare is a share that a new installation does not get. Its source and options are never read,
// because they can hold a password.
type LostShare struct {
	Target string `json:"target"`
	Type   string `json:"type"`
}

// IsShare reports whether the mount is an NFS export, or a bind mount of a directory in one.
func (m Mount) IsShare() bool { return m.Source != "" }

// parseShares returns the shares in the output of mounts.sh, as a device that is not a disk.
func parseShares(listing string) (network Device) {
	for line := range strings.Lines(listing) {
		f := splitEscaped(line)
		if f[0] != "share" || len(f) < 3 {
			continue
		}
		share := Mount{Target: path.Clean(f[1]), Type: f[2]}
		holdsState := slices.ContainsFunc(stateDirs, func(dir string) bool {
			return pathtree.IsWithin(dir, share.Target)
		})
		if len(f) == 5 && !holdsState {
			share.Source, share.Options = f[3], cmp.Or(f[4], "defaults")
		}
		if len(f) >= 4 && share.Type == "bind" {
			share.Bind = f[3]
		}

		// Of two entries for a mount point, the later one is mounted on top.
		network.shares = slices.DeleteFunc(network.shares, func(m Mount) bool { return m.Target == share.Target })
		network.shares = append(network.shares, share)
	}
	return network
}

// listShares returns the shares that a new installation gets, and the others.
func listShares(devices []Device) (kept []Mount, lost []LostShare) {
	var all []Mount
	for _, d := range devices {
		all = append(all, d.shares...)
	}
	remote := slices.DeleteFunc(slices.Clone(all), func(m Mount) bool { return m.Bind != "" })
	notKept := slices.DeleteFunc(slices.Clone(remote), Mount.IsShare)

	for _, m := range all {
		switch {
		case m.Bind != "" && !IsOnAny(remote, m.Bind): // of a local directory
		case m.IsShare() && !IsOnAny(notKept, m.Bind):
			kept = append(kept, m)
		default:
			lost = append(lost, LostShare{Target: m.Target, Type: m.Type})
		}
	}
	return kept, lost
}
