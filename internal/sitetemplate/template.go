// Package sitetemplate writes the commented site files that "ncnctl init" and the lab start from.
// Its tests are in package sitefile, which must be able to load each file.
package sitetemplate

import (
	"bytes"
	"embed"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/ncnkit/lifecycle"
)

// In a template, "# " begins a comment, and "#" without a space disables an optional key.
//
//go:embed templates
var templates embed.FS

var clusterName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// Render returns a commented site file with the defaults of a kind of cluster: "csm",
// "kubernetes", "netboot" (Kubernetes with an installer), "slurm" or "ssh" (standalone hosts).
//
// Only "ssh" takes hosts, and it needs at least one. Each is [USER@]HOST[:PORT], and may contain
// the ranges of [lifecycle.ExpandHosts]. All must have the same user.
//
// Another kind, a cluster's name that is not one word, and a malformed or repeated host are
// Invalid.
func Render(kind, cluster string, hosts ...string) ([]byte, error) {
	text, err := templates.ReadFile("templates/" + kind + ".yaml")
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("unknown kind of cluster %q: use csm, kubernetes, netboot, slurm or ssh",
			kind)
	}
	if !clusterName.MatchString(cluster) {
		return nil, lifecycle.Invalid.Errorf("%q is not a valid cluster name: use letters, digits, '.', '_' and '-'",
			cluster)
	}
	text = bytes.Replace(text, []byte("$CLUSTER"), []byte(strconv.Quote(cluster)), 1)

	if kind == "ssh" {
		return recordHosts(text, hosts)
	}
	if len(hosts) > 0 {
		return nil, lifecycle.Invalid.Errorf("the kind %s takes no hosts: leave them out, or use the kind ssh", kind)
	}
	return text, nil
}

// WriteFile writes the result of [Render] to a new file and creates its directory. An existing file
// is not overwritten; the error is a Conflict.
//
// If the kind has a kubeconfig, the file names the cluster that kubectl uses now: its kubeconfig,
// its context and its identity. Without a kubeconfig, those keys keep the template's defaults.
//
// An empty cluster defaults to the name in kubectl's context, or else to the kind.
func WriteFile(path, kind, cluster string, hosts ...string) error {
	if cluster == "" {
		cluster = suggestClusterName(kind)
	}
	text, err := Render(kind, cluster, hosts...)
	if err != nil {
		return err
	}
	if text, err = recordKubeCluster(text, cluster); err != nil {
		return err
	}
	return writeNewFile(path, text)
}

// writeNewFile creates a file and its directory. It removes the file if it cannot write all of it.
func writeNewFile(path string, text []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return lifecycle.Invalid.Errorf("%w", err)
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return lifecycle.Conflict.Errorf("%s exists: remove it, or name another file", path)
	}
	if err != nil {
		return lifecycle.Invalid.Errorf("%w", err)
	}

	_, err = file.Write(text)
	if err = errors.Join(err, file.Close()); err != nil {
		return lifecycle.Unavailable.Errorf("%w", errors.Join(err, os.Remove(path)))
	}
	return nil
}

// setKey replaces the value of a top-level key in a template, and enables the key.
func setKey(text []byte, key, value string) []byte {
	line := regexp.MustCompile(`(?m)^#?` + key + `: .*$`)
	return line.ReplaceAllLiteral(text, []byte(key+": "+strconv.Quote(value)))
}
