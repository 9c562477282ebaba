package fakessh

import (
	"bytes"
	"crypto/sha256"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// runCat simulates `cat [FILE]...`.
func runCat(inv *invocation) int {
	_, files, ok := inv.parseFlags()
	if !ok {
		return inv.failUnsupportedArgs()
	}
	if len(files) == 0 {
		_, _ = io.Copy(inv.out, inv.in)
		return 0
	}

	status := 0
	for _, name := range files {
		data, err := inv.sh.machine.ReadFile(inv.absPath(name))
		if err != nil {
			status = inv.failWithMessage(1, "%s: %s", name, errnoText(err))
			continue
		}
		_, _ = inv.out.Write(data)
	}
	return status
}

// readStdinLines reads all of standard input as lines without their ends.
func (inv *invocation) readStdinLines() []string {
	data, _ := io.ReadAll(inv.in)
	return splitLines(data)
}

func splitLines(data []byte) []string {
	if len(data) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(data), "\n"), "\n")
}

// runSort simulates `sort [-u] [-r]` in the C locale.
func runSort(inv *invocation) int {
	set, files, ok := inv.parseFlags("-u", "-r")
	if !ok || len(files) > 0 {
		return inv.failUnsupportedArgs()
	}

	lines := inv.readStdinLines()
	slices.Sort(lines)
	if set["-u"] {
		lines = slices.Compact(lines)
	}
	if set["-r"] {
		slices.Reverse(lines)
	}

	for _, line := range lines {
		inv.printf("%s\n", line)
	}
	return 0
}

// runTr simulates `tr -d SET` and `tr SET1 SET2`, with sets of single characters and the escapes
// \n, \t, \000 and \\.
func runTr(inv *invocation) int {
	unescape := strings.NewReplacer(`\n`, "\n", `\t`, "\t", `\000`, "\x00", `\\`, `\`)
	if len(inv.args) != 2 || strings.ContainsAny(inv.args[1], "[]-") {
		return inv.failUnsupportedArgs()
	}

	data, _ := io.ReadAll(inv.in)
	if inv.args[0] == "-d" {
		set := unescape.Replace(inv.args[1])
		_, _ = inv.out.Write(bytes.Map(func(r rune) rune {
			if strings.ContainsRune(set, r) {
				return -1
			}
			return r
		}, data))
		return 0
	}

	from, to := unescape.Replace(inv.args[0]), unescape.Replace(inv.args[1])
	if strings.ContainsAny(inv.args[0], "[]-") || from == "" || to == "" {
		return inv.failUnsupportedArgs()
	}
	for i, b := range data {
		if at := strings.IndexByte(from, b); at >= 0 {
			data[i] = to[min(at, len(to)-1)]
		}
	}
	_, _ = inv.out.Write(data)
	return 0
}

type grepOptions struct {
	quiet, invert   bool
	patterns, files []string
}

// parseGrepArgs reports false for arguments that are not simulated.
func parseGrepArgs(args []string) (opts grepOptions, ok bool) {
	for len(args) > 0 && strings.HasPrefix(args[0], "-") {
		flag := args[0]
		args = args[1:]
		if flag == "--" {
			break
		}

		switch {
		case flag == "-q":
			opts.quiet = true
		case flag == "-v":
			opts.invert = true
		case flag == "-e" && len(args) > 0:
			opts.patterns = append(opts.patterns, args[0])
			args = args[1:]
		default:
			return opts, false
		}
	}

	if len(opts.patterns) == 0 {
		if len(args) == 0 {
			return opts, false
		}
		opts.patterns, args = args[:1], args[1:]
	}
	opts.files = args
	return opts, true
}

// runGrep simulates `grep [-q] [-v] [-e PATTERN]... [PATTERN] [FILE]`.
func runGrep(inv *invocation) int {
	opts, ok := parseGrepArgs(inv.args)
	if !ok {
		return inv.failUnsupportedArgs()
	}
	var regexps []*regexp.Regexp
	for _, pattern := range opts.patterns {
		re, ok := compileBasicRegexp(pattern)
		if !ok {
			return inv.failUnsupportedArgs()
		}
		regexps = append(regexps, re)
	}

	lines, status := inv.readGrepInput(opts.files)
	if status != 0 {
		return status
	}

	found := false
	for _, line := range lines {
		matches := slices.ContainsFunc(regexps, func(re *regexp.Regexp) bool { return re.MatchString(line) })
		if matches == opts.invert {
			continue
		}
		found = true
		if !opts.quiet {
			inv.printf("%s\n", line)
		}
	}
	if found {
		return 0
	}
	return 1
}

func (inv *invocation) readGrepInput(files []string) ([]string, int) {
	switch len(files) {
	case 0:
		return inv.readStdinLines(), 0
	case 1:
		data, err := inv.sh.machine.ReadFile(inv.absPath(files[0]))
		if err != nil {
			return nil, inv.failWithMessage(2, "%s: %s", files[0], errnoText(err))
		}
		return splitLines(data), 0
	}
	return nil, inv.failUnsupportedArgs()
}

// compileBasicRegexp translates a basic regular expression (POSIX, XBD 9.3) without groups,
// intervals and classes.
func compileBasicRegexp(pattern string) (*regexp.Regexp, bool) {
	var out strings.Builder
	for i := 0; i < len(pattern); i++ {
		switch b := pattern[i]; b {
		case '.', '*':
			out.WriteByte(b)
		case '^', '$':
			isStartAnchor := b == '^' && i == 0
			isEndAnchor := b == '$' && i == len(pattern)-1
			if !isStartAnchor && !isEndAnchor {
				out.WriteByte('\\')
			}
			out.WriteByte(b)
		case '[':
			return nil, false
		case '\\':
			i++
			if i == len(pattern) || !strings.ContainsRune(`.*^$[]\/`, rune(pattern[i])) {
				return nil, false
			}
			out.WriteString(regexp.QuoteMeta(pattern[i : i+1]))
		default:
			out.WriteString(regexp.QuoteMeta(string([]byte{b})))
		}
	}

	re, err := regexp.Compile(out.String())
	return re, err == nil
}

// runSha256sum simulates `sha256sum [FILE]...` (coreutils 9.1): a name with a backslash or newline
// is escaped, and the line begins with a backslash then.
func runSha256sum(inv *invocation) int {
	_, files, ok := inv.parseFlags()
	if !ok {
		return inv.failUnsupportedArgs()
	}
	if len(files) == 0 {
		h := sha256.New()
		_, _ = io.Copy(h, inv.in)
		inv.printf("%x  -\n", h.Sum(nil))
		return 0
	}

	escape := strings.NewReplacer(`\`, `\\`, "\n", `\n`, "\r", `\r`)
	status := 0
	for _, name := range files {
		data, err := inv.sh.machine.ReadFile(inv.absPath(name))
		if err != nil {
			status = inv.failWithMessage(1, "%s: %s", name, errnoText(err))
			continue
		}
		mark := ""
		shown := escape.Replace(name)
		if shown != name {
			mark = `\`
		}
		inv.printf("%s%x  %s\n", mark, sha256.Sum256(data), shown)
	}
	return status
}

// runTail simulates `tail -c BYTES FILE`.
func runTail(inv *invocation) int {
	if len(inv.args) != 3 || inv.args[0] != "-c" {
		return inv.failUnsupportedArgs()
	}
	size, err := strconv.ParseUint(inv.args[1], 10, 31)
	if err != nil {
		return inv.failUnsupportedArgs()
	}

	data, err := inv.sh.machine.ReadFile(inv.absPath(inv.args[2]))
	if err != nil {
		return inv.failWithMessage(1, "cannot open '%s' for reading: %s", inv.args[2], errnoText(err))
	}
	_, _ = inv.out.Write(data[max(0, len(data)-int(size)):])
	return 0
}
