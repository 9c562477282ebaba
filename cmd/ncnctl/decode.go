package main

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/ncnkit/lifecycle"
)

// This file has the decoders that read flag values as people type them. newParser registers those
// for lists, maps and numbers by kind, so that they apply to every flag.

// decodeList reads a flag whose items are separated by commas or white space. Only commas separate
// paths, which may contain spaces.
func decodeList(ctx *kong.DecodeContext, target reflect.Value) error {
	if ctx.Value.Flag == nil || ctx.Value.Tag.Sep == -1 {
		return decodeAsKong(ctx, target)
	}
	return decodeItems(ctx, target, ctx.Value.Tag.Sep, func(text string) []string {
		if text = strings.TrimSpace(text); ctx.Value.Name == "path" && text != "" {
			return []string{text}
		}
		return strings.Fields(text)
	})
}

// paddedKey matches the start of KEY=VALUE. White space after the equals sign belongs to the value,
// unless there is some before it too.
var paddedKey = regexp.MustCompile(`^\s*([^=]*?)(?:\s+=\s*|=)`)

// decodeMap reads KEY=VALUE, without the white space around the key.
func decodeMap(ctx *kong.DecodeContext, target reflect.Value) error {
	err := decodeItems(ctx, target, ctx.Value.Tag.MapSep, func(text string) []string {
		if strings.TrimSpace(text) == "" {
			return nil
		}
		if ctx.Value.Tag.MapSep != -1 {
			text = strings.TrimSpace(text)
		}
		return []string{paddedKey.ReplaceAllString(text, "$1=")}
	})
	if err == nil && slices.ContainsFunc(target.MapKeys(), reflect.Value.IsZero) {
		return errors.New("the name before the equals sign must not be empty")
	}
	return err
}

// decodeItems splits a flag's value at sep, and decodes the items that clean returns for each part.
// A value without items is an error, because it usually comes from an unset shell variable.
func decodeItems(ctx *kong.DecodeContext, target reflect.Value, sep rune, clean func(string) []string) error {
	var text string
	if err := ctx.Scan.PopValueInto("text", &text); err != nil {
		return err
	}
	var items []string
	for _, part := range kong.SplitEscaped(text, sep) {
		items = append(items, clean(part)...)
	}
	if len(items) == 0 {
		return errors.New("the value must not be empty")
	}
	return decodeAsKong(ctx.WithScanner(kong.ScanAsType(kong.FlagValueToken, kong.JoinEscaped(items, sep))), target)
}

func decodeAsKong(ctx *kong.DecodeContext, target reflect.Value) error {
	return kong.NewRegistry().RegisterDefaults().ForValue(target).Decode(ctx, target)
}

// decodeDecimal reads an integer. Package kong would read 010 as 8.
func decodeDecimal(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("number", &text); err != nil {
		return err
	}
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 32)
	if err != nil {
		return fmt.Errorf("%q is not a valid number: want one such as 10", text)
	}
	target.SetInt(n)
	return nil
}

// decodeDuration reads a duration with the syntax and the error text of a [lifecycle.Duration].
func decodeDuration(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
		return err
	}
	var d lifecycle.Duration
	err := d.UnmarshalJSON([]byte(strconv.Quote(strings.TrimSpace(text))))
	target.SetInt(int64(d))
	return err
}

// decodeLowercase reads a name that has no capitals, such as that of a node in the inventory.
func decodeLowercase(ctx *kong.DecodeContext, target reflect.Value) error {
	var name string
	err := ctx.Scan.PopValueInto("name", &name)
	target.SetString(strings.ToLower(strings.TrimSpace(name)))
	return err
}

// decodeRole reads the value of --role, which may be the name that Kubernetes uses for masters.
func decodeRole(ctx *kong.DecodeContext, target reflect.Value) error {
	err := decodeLowercase(ctx, target)
	if target.String() == "control-plane" {
		target.SetString(string(lifecycle.Master))
	}
	return err
}
