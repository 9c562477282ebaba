package machine

import (
	"embed"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/scriptdir"
)

//go:embed scripts/*.sh
var scriptFiles embed.FS

var scripts = scriptdir.Dir{Prefix: "ncn.", Files: scriptFiles}

// Scripts returns all scripts, by command name.
func Scripts() map[string]string {
	all := scripts.All()
	for name, text := range all {
		all[name] = withIncludes(text)
	}
	return all
}

//go:embed enter.sh
var enterFunctions string

// withIncludes inserts the functions that several scripts share, because the node has no such file.
func withIncludes(script string) string {
	return strings.Replace(script, "\n. enter.sh\n", "\n"+enterFunctions, 1)
}

// ScriptCommand returns the command that runs the named script, such as "ncn.inspect".
func ScriptCommand(name string, args ...string) lifecycle.Command {
	cmd := scripts.Command(name, args...)
	cmd.Script = withIncludes(cmd.Script)
	return cmd
}

// PrefixWithCount prefixes a list of arguments with its length, as the scripts expect.
func PrefixWithCount(list []string) []string {
	return append([]string{strconv.Itoa(len(list))}, list...)
}
