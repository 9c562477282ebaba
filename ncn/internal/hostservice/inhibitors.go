package hostservice

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// inhibitor matches what, who, why, mode, user ID and process ID in the reply to ListInhibitors
// (org.freedesktop.login1(5)). busctl escapes quotation marks and control characters.
var inhibitor = regexp.MustCompile(strings.Repeat(`"((?:[^"\\]|\\.)*)" `, 4) + `\d+ (\d+)`)

// ListInhibitors describes the programs that block a shutdown. It omits those that only delay one,
// such as the kubelet, because they hold their lock all the time.
func ListInhibitors(ctx context.Context, m machine.Machine) ([]string, error) {
	reply, err := query(ctx, m, machine.ScriptCommand("ncn.inhibitors"))
	if err != nil {
		return nil, fmt.Errorf("cannot list the shutdown inhibitors: %w", err)
	}
	return parseInhibitors(reply), nil
}

func parseInhibitors(reply string) (programs []string) {
	for _, lock := range inhibitor.FindAllStringSubmatch(reply, -1) {
		what, who, why, mode, pid := lock[1], lock[2], lock[3], lock[4], lock[5]
		blocks := mode == "block" || mode == "block-weak" // systemd 257 added the latter
		if blocks && strings.Contains(what, "shutdown") {
			programs = append(programs, fmt.Sprintf("%.60s (process %s: %.100s)", who, pid, why))
		}
	}
	return programs
}
