package slurm

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/crus"
)

// Field values in a line of `scontrol -o show node` may contain spaces. State and BootTime come
// before the free-text fields, so the first match is the right one. The reason ends at its author
// and timestamp.
var (
	nameField       = regexp.MustCompile(`^NodeName=(\S+) `)
	partitionsField = regexp.MustCompile(` Partitions=(\S+)`)
	stateField      = regexp.MustCompile(` State=(\S+)`)
	bootField       = regexp.MustCompile(` BootTime=(\S+)`)
	reasonField     = regexp.MustCompile(` Reason=(.*?) \[[^\[\]]*@(\d{4}-[\dT:-]+)\]`)
)

// parseNodeLine parses one node. It returns false for a line that does not describe a node.
func parseNodeLine(line string) (name string, n crus.Node, ok bool) {
	field := func(r *regexp.Regexp) string {
		if found := r.FindStringSubmatch(line); found != nil {
			return found[1]
		}
		return ""
	}

	name = field(nameField)
	n.State = field(stateField)
	if name == "" || n.State == "" {
		return "", crus.Node{}, false
	}
	n.Booted = parseTime(field(bootField))
	if found := reasonField.FindStringSubmatch(line); found != nil {
		n.Reason = found[1]
		n.ReasonTime = parseTime(found[2])
	}

	words := strings.Split(n.State, "+") // "IDLE+DRAIN+NOT_RESPONDING"
	has := func(states ...string) bool {
		return slices.ContainsFunc(words, func(word string) bool { return slices.Contains(states, word) })
	}

	n.Busy = has("ALLOCATED", "MIXED", completing)
	n.Down = has("DOWN")
	n.Drained = has("DRAIN", "FAIL")
	n.Invalid = has("INVALID_REG")
	n.PoweringUp = n.Busy && has("POWERED_DOWN", "POWERING_UP")

	isRebootPending := has("REBOOT_REQUESTED") && !n.Down
	n.Rebooting = has("REBOOT_ISSUED") || isRebootPending

	isTurningOff := has("POWER_DOWN", "POWERING_DOWN")
	isPowerSaving := isTurningOff || has("POWERED_DOWN")
	n.Asleep = !n.Busy && isPowerSaving

	n.Idle = has("IDLE", "DOWN") && !n.Busy && !n.Rebooting && !isTurningOff
	n.Responding = !has("UNKNOWN", "FUTURE", "NOT_RESPONDING", "REBOOT_ISSUED", "POWERED_DOWN", "POWERING_DOWN",
		"POWERING_UP")
	return name, n, true
}

// parseTime returns the zero time for "None".
func parseTime(text string) time.Time {
	t, _ := time.Parse("2006-01-02T15:04:05", text)
	return t
}
