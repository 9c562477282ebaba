package bootsrv

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/packages"
	"github.com/ncnkit/lifecycle/bootsrv/internal/redact"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// maxFindingNodes is the maximum number of nodes that a finding names.
const maxFindingNodes = 10

// Finding is a problem that [Lint] found, with all affected nodes.
type Finding struct {
	Severe bool     // true for an error that keeps nodes from booting; false for a warning
	File   string   // path in the Content, or a URL without user, query and fragment; may be empty
	Text   string   // the problem and its solution
	Nodes  []string // the first ten affected nodes, in the order of [Nodes.All]; empty if only the file is affected
	Count  int      // total number of affected nodes
}

// String returns the finding as one line: "error: kickstarts/a.sh: ... (n1, n2 and 3 more)".
func (f Finding) String() string {
	level := "warning"
	if f.Severe {
		level = "error"
	}
	text := level + ": "
	if f.File != "" {
		text += f.File + ": "
	}
	text += f.Text

	if f.Count > len(f.Nodes) {
		return fmt.Sprintf("%s (%s and %d more)", text, strings.Join(f.Nodes, ", "), f.Count-len(f.Nodes))
	}
	if f.Count > 0 {
		text += " (" + strings.Join(f.Nodes, ", ") + ")"
	}
	return text
}

// Lint checks the files and nodes of a configuration, like `ncnctl bootsrv lint`. Lint parses each
// template, and renders and checks the Ignition config and ZTP script of each node. Severe findings
// come first. Lint also fetches remote configs, ignores Config.Gate, and takes about a millisecond
// per node.
//
// Errors: Invalid for a bad configuration or one without Content; the errors of Content and Nodes;
// Canceled and Timeout when ctx ended.
func Lint(ctx context.Context, cfg Config) ([]Finding, error) {
	if cfg.Content == nil {
		return nil, lifecycle.Invalid.Errorf("Config.Content is nil: set it")
	}

	l := configLinter{
		s: newUnrestrictedSilentServer(cfg), found: map[string]*Finding{}, seen: map[digest]bool{},
		arches: map[string]bool{},
	}
	if err := l.s.err; err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	for _, dir := range []string{"kickstarts", "install"} {
		if err := l.lintDirectory(ctx, dir); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}
	if cfg.Nodes != nil {
		if err := l.lintNodes(ctx); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}

	return l.sortedFindings(), nil
}

// newUnrestrictedSilentServer returns a server without audit and log, and without restrictions of
// clients.
func newUnrestrictedSilentServer(cfg Config) *Server {
	cfg.Audit = nil
	cfg.Log = nil
	cfg.Gate = nil
	cfg.Director = nil
	cfg.Allow = nil
	cfg.Proxies = nil
	return New(cfg)
}

// configLinter collects the findings of one call of Lint.
type configLinter struct {
	s      *Server
	found  map[string]*Finding
	seen   map[digest]bool // scripts and configs that were checked
	arches map[string]bool // architectures of nodes with an Ignition config
}

func (l *configLinter) addError(file, node, text string) {
	l.addFinding(Finding{Severe: true, File: file, Text: text}, node)
}

func (l *configLinter) addWarning(file, node, text string) {
	l.addFinding(Finding{File: file, Text: text}, node)
}

// addFinding merges a finding with earlier ones of the same file and text. node may be empty.
func (l *configLinter) addFinding(finding Finding, node string) {
	key := finding.File + "\x00" + finding.Text
	f := l.found[key]
	if f == nil {
		f = &finding
		l.found[key] = f
	}
	if node == "" {
		return
	}

	f.Count++
	if f.Count <= maxFindingNodes {
		f.Nodes = append(f.Nodes, node)
	}
}

func (l *configLinter) sortedFindings() []Finding {
	var all []Finding
	for _, f := range l.found {
		all = append(all, *f)
	}

	slices.SortFunc(all, func(a, b Finding) int {
		switch {
		case a.Severe && !b.Severe:
			return -1
		case b.Severe && !a.Severe:
			return 1
		}
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Text, b.Text))
	})
	return all
}

// lintDirectory checks the files of a directory, as far as possible without a node.
func (l *configLinter) lintDirectory(ctx context.Context, dir string) error {
	names, err := l.s.cfg.Content.List(ctx, dir)
	if err != nil {
		return err
	}

	for _, name := range names {
		full := dir + "/" + name
		data, err := l.readFirstMiB(ctx, full)
		if err != nil {
			return err
		}

		served, isTemplate := strings.CutSuffix(name, render.Suffix)
		if isTemplate && slices.Contains(names, served) {
			l.addWarning(full, "", "is never used, because "+served+" exists too: remove one of them")
		}
		if isTemplate {
			if _, err := render.Parse(full, data); err != nil {
				l.addError(full, "", errorCauseText(err))
			}
		}

		for _, text := range lintLineEndings(data) {
			l.addWarning(full, "", text)
		}
		if full == repositoryFile {
			l.lintRepoConfig(data)
		}
	}
	return nil
}

// readFirstMiB returns at most the first MiB of a file.
func (l *configLinter) readFirstMiB(ctx context.Context, name string) ([]byte, error) {
	f, err := l.s.cfg.Content.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer f.Body.Close()

	data, err := io.ReadAll(io.LimitReader(f.Body, maxCachedFileBytes))
	if err != nil {
		return nil, lifecycle.Unavailable.Errorf("%s cannot be read: %w", name, err)
	}
	return data, nil
}

func (l *configLinter) lintRepoConfig(data []byte) {
	_, removed, err := redactRepoConfig(data)
	if err != nil {
		l.addError(repositoryFile, "", "is not one JSON object: correct the file")
	}
	if len(removed) > 0 {
		l.addWarning(repositoryFile, "",
			"has credentials, which are not served: remove "+strings.Join(removed, ", "))
	}
}

func (l *configLinter) lintNodes(ctx context.Context) error {
	var all []*Node // collected first, because All may hold a lock
	err := l.s.cfg.Nodes.All(ctx, func(n *Node) bool {
		all = append(all, n)
		return true
	})
	if err != nil {
		return err
	}

	for _, n := range all {
		if err := ctx.Err(); err != nil {
			return err
		}
		l.lintIgnition(ctx, n)
		l.lintZTPScript(ctx, n)
	}

	for _, arch := range slices.Sorted(maps.Keys(l.arches)) {
		name := "ignition/" + arch + "/ignition"
		if f, err := l.s.cfg.Content.Open(ctx, name); err != nil {
			l.addWarning(name, "",
				"nodes without their own Ignition binary cannot download one: "+errorCauseText(err))
		} else {
			_ = f.Body.Close()
		}
	}
	return nil
}

// lintIgnition checks the node's Ignition config.
func (l *configLinter) lintIgnition(ctx context.Context, n *Node) {
	from := n.Attributes[AttrIgnition]
	if from == "" {
		return
	}

	l.arches[cmp.Or(n.Arch, packages.DefaultArch)] = true
	file := "kickstarts/" + from
	if strings.Contains(from, "://") {
		file = redact.RawURL(from)
	}

	if n.UID == "" {
		l.addError("", n.Name, "has an Ignition config but no UID to request it with: set a UID")
	}
	if l.s.cfg.Ignition == nil {
		l.addError("", n.Name, "has an Ignition config, but this server has no compiler: set Config.Ignition")
		return
	}

	_, note, err := l.s.buildIgnitionConfig(ctx, newSimulatedNodeRequest(ctx, n), n)
	if err != nil {
		l.addError(file, n.Name, errorCauseText(err))
		return
	}
	if note != "" {
		l.addWarning(file, n.Name, note)
	}
	l.addCompilerWarnings(ctx, file, n)
}

// addCompilerWarnings adds the Compiler's warnings for the node's valid config.
func (l *configLinter) addCompilerWarnings(ctx context.Context, file string, n *Node) {
	f, _, err := l.s.loadIgnitionSource(ctx, n)
	if err != nil {
		return
	}

	text, err := l.s.renderIfTemplate(ctx, newSimulatedNodeRequest(ctx, n), f, n)
	if err != nil || l.seen[text.digest] {
		return
	}
	l.seen[text.digest] = true

	compiler, tempDir, _ := l.s.prepareCompiler(ctx, f, text.data)
	defer func() { _ = os.RemoveAll(tempDir) }()
	linter, ok := compiler.(Linter)
	if !ok {
		return
	}
	lines, _ := linter.Warnings(f.name, text.data) // lintIgnition has reported the error
	for _, line := range lines {
		l.addWarning(file, "", line)
	}
}

// lintZTPScript checks the node's ZTP script. Each distinct script is checked once, for all nodes
// that share it.
func (l *configLinter) lintZTPScript(ctx context.Context, n *Node) {
	if !strings.HasPrefix(n.Attributes[AttrBootConfig], "ztp:") {
		return
	}

	name, err := ztpScriptName(n)
	if err != nil {
		l.addError("", n.Name, "names no ZTP script: set its attribute "+AttrBootConfig+" to ztp:<script>")
		return
	}
	if len(n.Addrs) == 0 {
		l.addError("", n.Name, "boots by ZTP but has no address that identifies it: set an address")
	}

	rep, err := l.s.buildFileOrTemplateReply(ctx, newSimulatedNodeRequest(ctx, n), name, n, nil)
	if err != nil {
		l.addError(name, n.Name, errorCauseText(err))
		return
	}
	if rep.file != nil {
		_ = rep.file.Body.Close()
		l.addWarning(name, n.Name, "is too large for a script")
		return
	}

	if id := rep.body.digest; !l.seen[id] {
		l.seen[id] = true
		for _, f := range lintZTP(name, rep.body.data) {
			l.addFinding(f, "")
		}
	}
}

// newSimulatedNodeRequest returns a request like the node's own.
func newSimulatedNodeRequest(ctx context.Context, n *Node) *request {
	r := &request{Request: (&http.Request{Header: http.Header{}, Host: "localhost"}).WithContext(ctx)}
	if len(n.Addrs) > 0 {
		r.from = n.Addrs[0].Unmap()
	}
	return r
}
