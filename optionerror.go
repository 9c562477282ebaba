package lifecycle

import (
	"errors"
	"slices"
	"strings"
)

// OptionError is an error that can be resolved by changing a setting. It lists the settings, so
// that a program can translate them to its own names, such as flags, without parsing the message.
type OptionError struct {
	// Options are Go names, such as "Site.NetworkFirst", "OpUnlock" or, with the key of a map,
	// "Spec.Waive[postgres]".
	Options []string `json:"options"`
	Err     error    `json:"-"` // nil means that the operation needs the options, and they are not set
}

// WrapOption returns err as an [OptionError], with the same message and kind. The options that err
// already names come first. If err reports missing options, it is returned unchanged, because only
// setting those resolves it.
func WrapOption(err error, option string) error {
	inner, ok := errors.AsType[*OptionError](err)
	switch {
	case !ok:
		return &OptionError{Options: []string{option}, Err: err}
	case inner.Err == nil, slices.Contains(inner.Options, option):
		return err
	}
	return &OptionError{Options: slices.Concat(inner.Options, []string{option}), Err: err}
}

// ErrorType implements [DurableError].
func (*OptionError) ErrorType() string { return "lifecycle.OptionError" }

// Error returns the message of Err, or else names the missing options.
func (e *OptionError) Error() string {
	switch last := len(e.Options) - 1; {
	case e.Err != nil:
		return e.Err.Error()
	case last > 0:
		return strings.Join(e.Options[:last], ", ") + " and " + e.Options[last] + " are nil; set them"
	}
	return strings.Join(e.Options, "") + " is nil; set it"
}

// Unwrap returns Err, or else [Invalid].
func (e *OptionError) Unwrap() error {
	if e.Err == nil {
		return Invalid
	}
	return e.Err
}
