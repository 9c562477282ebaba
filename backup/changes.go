package backup

// Effect describes how restoring an entry changes a node.
type Effect string

// The effects.
const (
	Added     Effect = "added"    // the file did not exist
	Replaced  Effect = "replaced" // the file had other content
	Unchanged Effect = "same"     // the file had this content; owner, mode and time were set
	Applied   Effect = "laid"     // a directory or a link; the previous state is unknown
)

// Change is the effect of restoring one entry.
type Change struct {
	Entry
	Effect Effect
}

// PredictRestoreChanges returns the changes that restoring m makes, in the order of the archive.
// had maps paths in the archive to the SHA-256, in hex, of the regular files that were on the node
// before.
func PredictRestoreChanges(m Manifest, had map[string]string) []Change {
	var all []Change
	for _, e := range m.Entries {
		c := Change{e, Applied}
		if e.Type == File {
			was, there := had[e.Path]
			switch {
			case !there:
				c.Effect = Added
			case was != e.SHA256:
				c.Effect = Replaced
			default:
				c.Effect = Unchanged
			}
		}
		all = append(all, c)
	}
	return all
}
