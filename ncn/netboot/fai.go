package netboot

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"io/fs"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// maxTextBytes is the size of the largest file that is read as text.
const maxTextBytes = 4 << 20

// faiSourceName returns "debian.fai" for the path "fai/debian.tar".
func faiSourceName(path string) (string, bool) {
	name, isFAI := strings.CutPrefix(path, "fai/")
	name, isTar := strings.CutSuffix(name, ".tar")
	return name + ".fai", isFAI && isTar
}

// handleFAIConfig serves an FAI configuration space as a tar archive, because FAI can fetch only
// archives over HTTP.
func (d *director) handleFAIConfig(ctx context.Context, from netip.Addr, name string) ([]byte, string, error) {
	node, err := d.Identify(ctx, from)
	if err != nil {
		return nil, "", err
	}
	text, err := renderText(ctx, d.files, node, name)
	if err != nil {
		return nil, "", err
	}
	members, err := splitMembers(text)
	if err != nil {
		return nil, "", err
	}
	archive, err := packMembers(members)
	return archive, node.Name, err
}

// renderText renders a file in kickstarts/ for the node. It returns "" for a large or binary file.
func renderText(ctx context.Context, files bootsrv.Config, node *bootsrv.Node, name string) (string, error) {
	f, err := bootsrv.Render(ctx, files, node, name)
	if err != nil {
		return "", err
	}
	if f.Size == 0 {
		_ = f.Body.Close()
		return "", lifecycle.Precondition.Errorf("kickstarts/%s is empty: copy the file again", name)
	}
	return readText(f, name)
}

// readText closes f, and returns its text, or "" for a large or binary file.
func readText(f *bootsrv.File, name string) (string, error) {
	defer f.Body.Close()
	if f.Size > maxTextBytes {
		return "", nil
	}
	data, err := io.ReadAll(f.Body)
	if err != nil {
		return "", lifecycle.Unavailable.Errorf("kickstarts/%s cannot be read: %w", name, err)
	}
	if bytes.IndexByte(data, 0) >= 0 {
		return "", nil
	}
	return string(data), nil
}

// member is a file in an FAI configuration space.
type member struct{ name, text string }

func (m member) isExecutable() bool { return strings.HasPrefix(m.text, "#!") }

var memberHeader = regexp.MustCompile(`^-- (\S+) --\s*$`)

// splitMembers splits text into files at its "-- NAME --" lines. Text before the first such line is
// a comment.
func splitMembers(text string) ([]member, error) {
	var members []member
	seen := map[string]bool{}
	for line := range strings.Lines(text) {
		header := memberHeader.FindStringSubmatch(line)
		switch {
		case header != nil:
			if !fs.ValidPath(header[1]) || seen[header[1]] {
				return nil, lifecycle.Precondition.Errorf(
					"the section %s is a duplicate or not a relative path: rename it", header[1])
			}
			seen[header[1]] = true
			members = append(members, member{name: header[1]})
		case len(members) > 0:
			members[len(members)-1].text += line
		}
	}
	return members, nil
}

func packMembers(members []member) ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, m := range members {
		// Use a fixed date that is in the past on any clock, but not so old that tar warns about
		// it.
		header := &tar.Header{Name: m.name, Mode: 0o644, Size: int64(len(m.text)), ModTime: time.Unix(1e9, 0)}
		if m.isExecutable() {
			header.Mode = 0o755
		}
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := io.WriteString(w, m.text); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return b.Bytes(), nil
}
