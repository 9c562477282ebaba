package unsaved

import (
	"regexp"
	"slices"
	"strings"
)

// Report is the result of a scan. Each backup stores one, because a dead node cannot be scanned.
// The zero Report means that nothing is known.
type Report struct {
	Scope
	Locations []Location `json:"locations,omitempty"` // sorted by path
	Complete  bool       `json:"complete,omitempty"`
	// Backup is the prefix of the backup that ran the scan. Later backups of a dead node copy the
	// report.
	Backup string `json:"backup,omitempty"`
}

// Location is a file or directory with unsaved data: see [LocationOf].
type Location struct {
	Path    string `json:"path"`
	Files   int    `json:"files,omitempty"` // 0 if the location was not scanned
	Bytes   int64  `json:"bytes,omitempty"`
	Largest string `json:"largest,omitempty"` // relative to Path; empty if Path is a file
}

// sharedDirs matches the directories that unrelated programs share. Keep the copies in unsaved.sh
// and fakes/machine_unsaved.go in sync.
const sharedDirs = `(/(etc|home|media|mnt|opt|srv|usr(/local)?|var(/(lib(/private)?|local|opt|snap|spool))?))?`

var locationPattern = regexp.MustCompile(`^` + sharedDirs + `/[^/]+`)

// LocationOf shortens an absolute path to the direct child of a shared directory: /var/lib/db/a/b
// becomes /var/lib/db. Consent covers a whole location, so it stays valid as a database grows.
func LocationOf(name string) string { return locationPattern.FindString(name) }

// Rescope applies the current scope to the report of an earlier scan. A path that was skipped then
// and is no longer covered may hold data, for example the hostPath of a pod that has been deleted.
func (r Report) Rescope(scope Scope) Report {
	rescoped := Report{Scope: scope, Complete: r.Complete}
	patterns := scope.patterns()
	for _, l := range r.Locations {
		if !isSkipped(patterns, l.Path) {
			rescoped.add(l)
		}
	}
	for _, name := range slices.Concat(r.Covered, expandHomes(r.Disposable)) {
		if !slices.Contains(patterns, name) && !isSkipped(patterns, name) {
			rescoped.add(Location{Path: LocationOf(name)})
		}
	}
	return rescoped
}

// add inserts a location, unless the report already has its path.
func (r *Report) add(l Location) {
	i, exists := slices.BinarySearchFunc(r.Locations, l, func(a, b Location) int {
		return strings.Compare(a.Path, b.Path)
	})
	if !exists {
		r.Locations = slices.Insert(r.Locations, i, l)
	}
}
