package bootsrv

import (
	"bytes"
	"strings"

	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// lintZTP checks a rendered ZTP script. name is the File of the findings. The switch's system is
// unknown, so a breach of one vendor's rules is a warning: Cisco IOS XE, for example, runs Python
// without "#!". It is severe only in a script that is marked for Cumulus Linux.
func lintZTP(name string, script []byte) []Finding {
	const isError, isWarning = true, false
	var all []Finding
	add := func(severe bool, text string) { all = append(all, Finding{Severe: severe, File: name, Text: text}) }
	cumulus := bytes.Contains(script, []byte("CUMULUS-AUTOPROVISIONING"))
	if len(script) == 0 {
		return []Finding{{Severe: true, File: name, Text: "is empty"}}
	}

	if !bytes.HasPrefix(script, []byte("#!")) {
		add(cumulus, "does not start with #!: a switch that executes the file, such as Cumulus Linux, does not run it")
	}
	executed := cumulus || bytes.HasPrefix(bytes.TrimPrefix(script, []byte(byteOrderMark)), []byte("#!"))
	for _, text := range lintLineEndings(script) {
		add(executed, text)
	}
	if bytes.IndexByte(script, 0) >= 0 {
		add(isError, "has a NUL byte, so it is not a script")
	}

	if !cumulus {
		add(isWarning, "is missing the word CUMULUS-AUTOPROVISIONING: Cumulus Linux does not run it")
	}
	if !bytes.HasSuffix(script, []byte("\n")) {
		add(isWarning, "does not end with a line break: the file may be truncated")
	}
	if severe, text := lintFinalExitZero(script); text != "" {
		add(severe, text)
	}
	return all
}

const byteOrderMark = "\xef\xbb\xbf"

// isBinary reports whether data has a control character that no text has, as kernels and archives
// do.
func isBinary(data []byte) bool { return bytes.ContainsAny(data, "\x00\x01\x02\x03\x04\x05\x06\x08") }

// lintLineEndings returns the problems of a text that was written on Windows.
func lintLineEndings(text []byte) []string {
	if isBinary(text) {
		return nil
	}

	var all []string
	if bytes.HasPrefix(text, []byte(byteOrderMark)) {
		all = append(all, "starts with a byte order mark: remove it")
	}
	if bytes.Contains(text, []byte("\r\n")) {
		all = append(all, "has DOS line endings: convert them")
	}
	return all
}

// lintFinalExitZero checks the end of a shell script. A switch runs the script again unless its
// exit status is 0.
func lintFinalExitZero(script []byte) (severe bool, text string) {
	first, _, _ := bytes.Cut(script, []byte("\n"))
	if !bytes.HasPrefix(first, []byte("#!")) || !bytes.HasSuffix(bytes.TrimRight(first, " \r"), []byte("sh")) {
		return false, "" // not a shell script
	}

	last := ""
	for line := range strings.Lines(string(script)) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			last = line
		}
	}

	words := strings.Fields(strings.TrimSuffix(last, ";"))
	switch {
	case len(words) == 2 && words[0] == "exit" && words[1] == "0":
		return false, ""
	case len(words) == 2 && words[0] == "exit" && render.IsSafeUnescapedRune(rune(words[1][0])):
		return true, "ends with " + sanitizeLine(last) + ": only exit 0 tells a switch that it is done"
	}
	return false, "does not end with exit 0: its last command decides whether a switch runs it again"
}
