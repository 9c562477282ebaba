// Package scriptdir turns a package's embedded shell scripts into commands.
package scriptdir

import (
	"embed"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Dir holds the scripts that a package runs on nodes. Each script is constant text, and reads its
// arguments from standard input. With the Prefix "ncn.", the command ncn.inspect runs
// scripts/inspect.sh. Because the node has no such file, a line such as ". enter.sh" is replaced by
// that file from the root of Files.
type Dir struct {
	Prefix string
	Files  embed.FS
}

// Command returns the named command. An unknown name or a missing include yields an empty script,
// which every runner rejects.
func (d Dir) Command(name string, args ...string) lifecycle.Command {
	return lifecycle.Command{Name: name, Script: d.read(strings.TrimPrefix(name, d.Prefix)), Args: args}
}

func (d Dir) read(name string) string {
	file, _ := d.Files.ReadFile("scripts/" + name + ".sh")
	script := string(file)
	for line := range strings.Lines(string(file)) {
		if included, ok := strings.CutPrefix(line, ". "); ok {
			text, err := d.Files.ReadFile(strings.TrimSpace(included))
			if err != nil {
				return ""
			}
			script = strings.Replace(script, "\n"+line, "\n"+string(text), 1)
		}
	}
	return script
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
