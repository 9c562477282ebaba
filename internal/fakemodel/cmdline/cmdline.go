// Package cmdline reads kernel command lines as the initramfs of a node does. The fakes do not use
// the parser of package bss, so that a bug in that parser cannot hide itself.
package cmdline

import (
	"strings"
)

// Value returns the last value of a kernel parameter.
func Value(params, key string) string {
	last := ""
	for _, word := range strings.Fields(params) {
		if v, ok := strings.CutPrefix(word, key+"="); ok {
			last = v
		}
	}
	return last
}

// NoWipeValue returns the value of metal.no-wipe for dracut. The value is "0" if the parameter is
// missing, or if it has several different values, because their precedence is undefined.
func NoWipeValue(params string) string {
	seen := ""
	for _, word := range strings.Fields(params) {
		if v, ok := strings.CutPrefix(word, "metal.no-wipe="); ok {
			if seen != "" && seen != v {
				return "0"
			}
			seen = v
		}
	}
	if seen == "" {
		return "0"
	}
	return seen
}
