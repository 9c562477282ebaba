// Package scriptdir turns a package's embedded shell scripts into commands.
package scriptdir

import (
	"embed"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Dir holds the scripts that a package runs on nodes. Each script is constant text, and reads its
// arguments from standard input. With the Prefix "ncn.", the command ncn.inspect runs
// scripts/inspect.sh.
type Dir struct {
	Prefix string
	Files  embed.FS
}

// Command returns the named command. An unknown name yields an empty script, which every runner
// rejects.
func (d Dir) Command(name string, args ...string) lifecycle.Command {
	script, _ := d.Files.ReadFile("scripts/" + strings.TrimPrefix(name, d.Prefix) + ".sh")
	return lifecycle.Command{Name: name, Script: string(script), Args: args}
}

// All returns all scripts, by command name.
func (d Dir) All() map[string]string {
	all := map[string]string{}
	files, _ := d.Files.ReadDir("scripts") // go:embed has checked the directory
	for _, f := range files {
		name := d.Prefix + strings.TrimSuffix(f.Name(), ".sh")
		all[name] = d.Command(name).Script
	}
	return all
}
