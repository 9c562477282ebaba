// Package envelope isolates a script from the SSH login that starts it.
//
// sshd passes each command line to the user's login shell, which need not be a POSIX shell. Its
// startup and logout files share the script's streams: they can print text, consume input, change
// the exit status, or never run the command at all. An envelope therefore has three parts:
//
//   - The command line, which all common shells parse alike. It runs the script with sh.
//   - A header line before the script's input. It carries a random ID, and the script runs only if
//     the header arrives intact.
//   - Two markers with that ID on each output stream, which enclose the script's own output. The
//     second one is followed by the script's exit status.
package envelope

import (
	"crypto/rand"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// headerPrefix starts with "exit" because a startup file may replace the login shell with another
// one ("exec zsh"). That shell reads commands from standard input, and must exit before it executes
// the script's input.
const headerPrefix = "exit; #"

// wrapper runs the encoded script in $1. It survives the signals of a shutdown, as the script may.
// SHLVL keeps a "bash -c" in the script from reading .bashrc as if sshd had started it. wrapper
// must not contain a byte for which needsEscape is true.
const wrapper = `read -r header; case $header in "` + headerPrefix + `"*) ;; ` +
	`*) echo "the login has read the standard input of the command" >&2; exit 1;; esac; ` +
	`marker="[${header#*#}]"; trap : HUP TERM; printf %s "$marker"; printf %s "$marker" >&2; ` +
	`SHLVL=1 sh -c "$(printf %b "$1")"; status=$?; ` +
	`echo "$marker$status"; echo "$marker$status" >&2; exit $status`

const commandPrefix = "sh -c '" + wrapper + "' sh '"

// CommandLine returns a command line that runs script under sh, bash, zsh, fish or tcsh. The line
// depends only on the script, which stays legible in the logs of sudo.
func CommandLine(script string) string {
	var line strings.Builder
	line.WriteString(commandPrefix)
	for _, b := range []byte(script) {
		switch {
		case b == '\n':
			line.WriteString(`\n`)
		case needsEscape(b):
			fmt.Fprintf(&line, `\0%03o`, b)
		default:
			line.WriteByte(b)
		}
	}
	return line.String() + "'"
}

// needsEscape reports whether some shell changes b between single quotes. fish interprets \\ and
// \', tcsh interprets ! and rejects newlines, and both convert other bytes by the locale.
func needsEscape(b byte) bool { return b < ' ' || b > '~' || b == '\'' || b == '\\' || b == '!' }

// ParseCommandLine returns the script of a result of [CommandLine]. It is for fake servers.
func ParseCommandLine(line string) (script string, ok bool) {
	rest := strings.TrimSuffix(strings.TrimPrefix(line, commandPrefix), "'")
	var decoded []byte
	for rest != "" {
		b, size := rest[0], 1
		switch {
		case strings.HasPrefix(rest, `\n`):
			b, size = '\n', 2
		case strings.HasPrefix(rest, `\0`) && len(rest) >= 5:
			code, _ := strconv.ParseUint(rest[2:5], 8, 8) // the final comparison detects bad digits
			b, size = byte(code), 5
		}
		decoded, rest = append(decoded, b), rest[size:]
	}
	return string(decoded), CommandLine(string(decoded)) == line
}

// ID identifies one execution. It is random, so that no output can contain its marker by accident.
type ID string

// NewID returns a new ID.
func NewID() ID { return ID(rand.Text()) }

// Header returns the line to send before the script's input.
func (id ID) Header() string { return headerPrefix + string(id) + "\n" }

// ReadHeader reads exactly the header from a command's input. It is for fake servers.
func ReadHeader(r io.Reader) (ID, error) {
	var line []byte
	for b := make([]byte, 1); ; line = append(line, b[0]) {
		if _, err := io.ReadFull(r, b); err != nil {
			return "", err
		}
		if b[0] == '\n' {
			return ID(strings.TrimPrefix(string(line), headerPrefix)), nil
		}
	}
}

// Marker returns the text that precedes the script's output on each stream.
func (id ID) Marker() string { return "[" + string(id) + "]" }

// Trailer returns the text that follows the script's output on each stream.
func (id ID) Trailer(status int) string { return id.Marker() + strconv.Itoa(status) + "\n" }
