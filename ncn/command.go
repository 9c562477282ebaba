package ncn

import (
	"context"
	"embed"
	"io"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// scripts are the programs that run on nodes. Each is constant, and reads its arguments from standard input. The command ncn.wipe-start
// runs scripts/wipe-start.sh.
//
//go:embed scripts/*.sh
var scripts embed.FS

// Scripts returns all programs that this package runs on nodes, by the names of their commands, for audits, and for servers that
// permit only known commands.
func Scripts() map[string]string {
	all := map[string]string{"ncn.pull-image": services.PullImageScript()}
	files, _ := scripts.ReadDir("scripts") // never fails
	for _, f := range files {
		name := "ncn." + strings.TrimSuffix(f.Name(), ".sh")
		all[name] = command(name).Script
	}
	return all
}

func command(name string, args ...string) lifecycle.Command {
	script, _ := scripts.ReadFile("scripts/" + strings.TrimPrefix(name, "ncn.") + ".sh") // a runner refuses a command without a script
	return lifecycle.Command{Name: name, Script: string(script), Args: args}
}

// changeNode runs a command that changes the node, unless another driver has taken the run over (I6).
func (w *work) changeNode(ctx context.Context, name string, args ...string) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	_, err := w.site.Exec.Run(ctx, w.facts.Node, command(name, args...))
	return explainExec(err, w.facts.Node.Name)
}

// counted prefixes a list of arguments with its length, as the scripts expect.
func counted(list []string) []string { return append([]string{strconv.Itoa(len(list))}, list...) }

func backupCommand(paths []string, tar io.Writer) lifecycle.Command {
	cmd := command("ncn.backup", counted(paths)...)
	cmd.Stdout = tar
	return cmd
}

func restoreCommand(args []string, tar io.Reader) lifecycle.Command {
	cmd := command("ncn.restore", args...)
	cmd.Stdin = tar
	return cmd
}
