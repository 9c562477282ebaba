// Package userscript runs the scripts that users write: those of actions, checks, conditions,
// compute nodes and notifications.
//
// A script's text must stay off the command line, where "pgrep -f" would find it. It is therefore
// sent as one line of standard input, which the shell's read consumes. The script gets the rest of
// the input, and no descriptor or file has to pass through ssh or sudo.
package userscript

import (
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/textfile"
)

// Shell code for a command that has the result of [Encode] among its arguments. An incomplete line
// runs nothing. The status is then 126, because 1 is the "no" of a condition.
const (
	Read = "IFS= read -r _text || exit 126\n"
	Run  = `_text=$(printf %b "$_text") || exit 126; eval "unset _text; $_text"`
)

// StopOnError is the prelude for a script that stops at its first error even with a "#!" line.
const StopOnError = "set -e; "

var (
	lineEndPattern = regexp.MustCompile(`\r+(\n|$)`)
	quotedPattern  = regexp.MustCompile(`'[^'\n]*'|"[^"\n]*"`)
	// noBreakSpacePattern matches what web pages use for a space, except in a comment.
	noBreakSpacePattern = regexp.MustCompile(`(?m)^[^#\n]*\x{a0}`)
	// shellPattern matches the "#!" line of a shell: the program, a prefix that rules out dash,
	// and the options.
	shellPattern = regexp.MustCompile(`^#!((?:.*?[/ \t])??(?:(ba|k|z)|d?a)?sh)([ \t].*)?\n`)
	// bashPattern matches the syntax of bash that dash runs with another meaning instead of
	// stopping: &> starts a background job, and [[, (( and [ a == b ] are always false.
	bashPattern = regexp.MustCompile(`&>|\[\[\s|(^|[\s;])\(\(|\[ [^]\n]* == |\btest [^;&|\n]* == `)
)

// normalize returns the text that an editor shows for a script that was saved on Windows.
func normalize(script string) string {
	return lineEndPattern.ReplaceAllString(string(textfile.Decode([]byte(script))), "\n")
}

// Check returns an Invalid error if a script has invisible characters that change its meaning.
func Check(scripts ...string) error {
	for _, script := range scripts {
		unquoted := quotedPattern.ReplaceAllString(normalize(script), "")
		if strings.Contains(normalize(script), "\x00") || strings.Contains(unquoted, "\r") {
			return lifecycle.Invalid.Errorf(
				"the script has a carriage return or NUL inside a line; save it as UTF-8 with Unix line endings")
		}
		if noBreakSpacePattern.MatchString(unquoted) {
			return lifecycle.Invalid.Errorf("the script has a no-break space (U+00A0); replace it with a plain space")
		}
	}
	return nil
}

// Encode returns the argument that makes [Read] and [Run] run the script: with the interpreter in
// its "#!" line, or with sh -e if it has none. A shell script begins with prelude, which must be
// empty or end in a semicolon.
func Encode(script, prelude string) string {
	script = normalize(script)
	first, _, _ := strings.Cut(script, "\n")
	interpreter, hasInterpreter := strings.CutPrefix(first, "#!")

	var code, probe, options string // probe runs code in the script's shell, if that may be dash
	switch m := shellPattern.FindStringSubmatch(script); {
	case !hasInterpreter:
		script, probe = StopOnError+prelude+script, "eval"
		code = script
	case m != nil:
		script = m[0] + prelude + script[len(m[0]):]
		if m[2] == "" {
			probe, options = m[1]+" -c", m[3]
		}
		fallthrough
	default:
		code = execWith(interpreter, script)
	}

	// Where sh is bash or BusyBox, such a script works already. The options keep bash close to
	// dash, because the pattern also matches inside quotes and comments.
	if probe != "" && bashPattern.MatchString(script) {
		code = `[ -z "$(` + probe + ` 'echo dash &>/dev/null')" ] || ` +
			execWith("bash -O xpg_echo -O inherit_errexit"+options, script) + code
	}

	// The comment keeps the command substitution in Run from removing final newlines.
	return strings.NewReplacer(`\`, `\\`, "\n", `\n`).Replace(code + "\n#")
}

// execWith returns shell code that runs the script with an interpreter. The script is not written
// to a file, because many nodes mount /var and /tmp with noexec.
func execWith(interpreter, script string) string {
	return "exec " + interpreter + " /dev/fd/3 3<<'END_OF_LIFECYCLE_SCRIPT'\n" + script + "\nEND_OF_LIFECYCLE_SCRIPT\n"
}

// ArgsWithoutText returns a command's arguments without the result of [Encode]. It is for fakes,
// and relies on each line before [Read] reading one argument.
func ArgsWithoutText(cmd lifecycle.Command) []string {
	before, _, hasText := strings.Cut(cmd.Script, Read)
	if !hasText {
		return cmd.Args
	}
	i := strings.Count(before, "\n")
	return slices.Delete(slices.Clone(cmd.Args), i, i+1)
}
