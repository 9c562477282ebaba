// Package contract contains the argument checks and the errors that all implementations of
// [journal.Journal] share.
package contract

import (
	"cmp"
	"context"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
)

// checkTargetName refuses a name that cannot be part of a path or a key.
func checkTargetName(target string) error {
	isForbidden := func(r rune) bool { return r == '/' || r == '\\' || r == utf8.RuneError || unicode.IsControl(r) }
	if strings.Trim(target, ".") != "" && len(target) <= 200 && !strings.ContainsFunc(target, isForbidden) {
		return nil
	}
	return lifecycle.Invalid.Errorf("%q is not the name of a target: "+
		"expected 1 to 200 bytes without slashes and control characters, and not only dots", target)
}

// TargetNameIfValid returns the Host of an error about target, or "" for a target that would garble
// the message.
func TargetNameIfValid(target string) string {
	if checkTargetName(target) != nil {
		return ""
	}
	return target
}

// ValidateAcquireArgs checks the arguments of Acquire.
func ValidateAcquireArgs(ctx context.Context, target, run, owner string) error {
	if err := checkTargetName(target); err != nil {
		return err
	}
	if err := lifecycle.CheckRunID(run); err != nil {
		return err
	}
	if owner == "" {
		return lifecycle.Invalid.Errorf("a lease needs an owner: use DefaultOwner")
	}
	return ctx.Err()
}

// ValidateWaitArgs checks the arguments of Wait.
func ValidateWaitArgs(ctx context.Context, run string) error {
	if run == "" {
		return ctx.Err()
	}
	return cmp.Or(lifecycle.CheckRunID(run), ctx.Err())
}
