package bootsrv

import (
	"io"
	"os"
	"strings"
)

// BreakDisk makes what [Dir.Keep] writes to fail from now on, as a disk does.
func BreakDisk(w io.Writer) error {
	f, err := os.Open(os.DevNull) // for reading
	if err == nil {
		w.(*errorRecordingWriter).f = f
	}
	return err
}

// Render parses a template and renders it.
func Render(name, text string, n *Node, addr, base string, limit int64) (string, error) {
	t, err := parseTemplate(name, []byte(text))
	if err != nil {
		return "", err
	}
	out, err := t.render(nil, n, vars{addr: addr, base: base, limit: limit})
	return string(out), err
}

// Uses names what the result of a template depends on.
func Uses(text string) (string, error) {
	t, err := parseTemplate("f", []byte(text))
	if err != nil {
		return "", err
	}
	var uses []string
	for _, use := range []struct {
		is   bool
		name string
	}{{t.perNode, "node"}, {t.perAddr, "addr"}, {t.perBase, "base"}} {
		if use.is {
			uses = append(uses, use.name)
		}
	}
	return strings.Join(uses, " "), nil
}

// Exports for the tests of packages.
var (
	Pick              = selectPackage
	CompareVersions   = compareVersions
	PublicRepository  = redactRepoConfig
	ParseGuess        = parsePassword
	ScriptOfParts     = buildScript
	TarsAtOnce        = maxConversions
	RememberedGuesses = func(s *Server) int { return len(s.guesses.from) }
)
