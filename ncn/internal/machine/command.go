package machine

import (
	"embed"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// scripts are the programs that run on nodes. Each is constant, and reads its arguments from
// standard input. The command ncn.wipe-start runs scripts/wipe-start.sh.
//
//go:embed scripts/*.sh
var scripts embed.FS

// Scripts returns all scripts, by the names of their commands.
func Scripts() map[string]string {
	all := map[string]string{}
	files, _ := scripts.ReadDir("scripts") // never fails
	for _, f := range files {
		name := "ncn." + strings.TrimSuffix(f.Name(), ".sh")
		all[name] = ScriptCommand(name).Script
	}
	return all
}

// ScriptCommand returns the command of a script, such as "ncn.inspect".
func ScriptCommand(name string, args ...string) lifecycle.Command {
	// a runner refuses a command without a script
	script, _ := scripts.ReadFile("scripts/" + strings.TrimPrefix(name, "ncn.") + ".sh")
	return lifecycle.Command{Name: name, Script: string(script), Args: args}
}

// PrefixWithCount prefixes a list of arguments with its length, as the scripts expect.
func PrefixWithCount(list []string) []string {
	return append([]string{strconv.Itoa(len(list))}, list...)
}
