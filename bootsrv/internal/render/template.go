// Package render parses and renders the templates of the boot server, and escapes each value for
// its context.
package render

import (
	"errors"
	"io"
	"math"
	"regexp"
	"strings"
	texttemplate "text/template"
	"text/template/parse"

	"github.com/ncnkit/lifecycle"
)

// Suffix is the extension of templates. Requests use the name without this extension.
const Suffix = ".tmpl"

// Node has the template's data that depend on the node.
type Node struct {
	Name, UID, UUID, Serial, Arch string
	MACs                          []string
	Attributes                    map[string]string
}

// Vars has the template's data that depend on the request, and the size limit.
type Vars struct {
	Addr  string // the client's address
	Base  string // URL of this server, as nodes reach it
	Limit int64  // bytes of the result; 0 means no limit
}

// Template is a parsed template of package text/template. A Template is safe for concurrent use.
//
// The data are .name .uid .addr .mac .uuid .serial .arch .base and .attr.<name>. An unset value is
// an error, but index .attr "x" returns an empty text. Actions escape values for their context with
// sh, arg, json or yaml. Without one of these, the value must be a token, which is safe in all
// contexts.
type Template struct {
	name string
	tree *texttemplate.Template

	PerNode bool // the result depends on the node
	PerAddr bool // ... on the client's address
	PerBase bool // ... on the URL of this server
}

// Parse parses the template called name. Errors are Precondition, because the file is wrong, and
// not the request.
func Parse(name string, text []byte) (*Template, error) {
	set, err := texttemplate.New(name).Option("missingkey=error").Funcs(escapeFuncs()).Parse(string(text))
	if err != nil {
		return nil, lifecycle.Precondition.Errorf("invalid template: %w", err)
	}

	t := &Template{name: name, tree: set}
	for _, part := range set.Templates() {
		if part.Tree == nil {
			continue
		}
		if err := t.addEscapersToList(part.Root); err != nil {
			return nil, lifecycle.Precondition.Errorf("invalid template %s: %w", name, err)
		}
	}
	return t, nil
}

// addEscapersToList adds escapers to all actions below l, like html/template.
func (t *Template) addEscapersToList(l *parse.ListNode) error {
	if l == nil {
		return nil
	}
	for _, n := range l.Nodes {
		if err := t.addEscapersToNode(n); err != nil {
			return err
		}
	}
	return nil
}

func (t *Template) addEscapersToNode(n parse.Node) error {
	switch n := n.(type) {
	case *parse.TextNode, *parse.CommentNode, *parse.BreakNode, *parse.ContinueNode:
		return nil
	case *parse.ActionNode:
		t.addDefaultEscaper(n)
		return nil
	case *parse.IfNode:
		return t.addEscapersToBranch(&n.BranchNode)
	case *parse.RangeNode:
		return t.addEscapersToBranch(&n.BranchNode)
	case *parse.WithNode:
		return t.addEscapersToBranch(&n.BranchNode)
	case *parse.TemplateNode:
		// with all data as its argument, only the other template's own actions count
		if n.Pipe != nil && !isDotPipeline(n.Pipe) {
			t.labelEscapersAndRecordUses(n.Pipe)
		}
		return nil
	}
	return errors.New("line of " + n.String() + ": unknown action")
}

func (t *Template) addEscapersToBranch(b *parse.BranchNode) error {
	t.labelEscapersAndRecordUses(b.Pipe)
	return errors.Join(t.addEscapersToList(b.List), t.addEscapersToList(b.ElseList))
}

// addDefaultEscaper adds the escaper token to a pipeline that prints a value without an escaper.
func (t *Template) addDefaultEscaper(n *parse.ActionNode) {
	name := variableNames(n.Pipe)
	t.labelEscapersAndRecordUses(n.Pipe)
	if len(n.Pipe.Decl) > 0 || isStringLiteralPipeline(n.Pipe) || isEscaper(n.Pipe.Cmds[len(n.Pipe.Cmds)-1]) {
		return // prints nothing, a constant, or an escaped value
	}

	n.Pipe.Cmds = append(n.Pipe.Cmds, &parse.CommandNode{NodeType: parse.NodeCommand, Pos: n.Pos, Args: []parse.Node{
		parse.NewIdentifier("token").SetPos(n.Pos).SetTree(t.tree.Tree), newStringNode(name, n.Pos),
	}})
}

func newStringNode(s string, pos parse.Pos) *parse.StringNode {
	return &parse.StringNode{NodeType: parse.NodeString, Pos: pos, Quoted: `"` + s + `"`, Text: s}
}

// isStringLiteralPipeline reports whether a pipeline is a single string, like {{"{{"}}.
func isStringLiteralPipeline(p *parse.PipeNode) bool {
	return len(p.Cmds) == 1 && len(p.Cmds[0].Args) == 1 && p.Cmds[0].Args[0].Type() == parse.NodeString
}

func isEscaper(c *parse.CommandNode) bool {
	id, ok := c.Args[0].(*parse.IdentifierNode)
	return ok && escapeFuncs()[id.Ident] != nil
}

// labelEscapersAndRecordUses adds the variable's name to the arguments of each escaper in a
// pipeline, and records the used data.
func (t *Template) labelEscapersAndRecordUses(p *parse.PipeNode) {
	if p == nil {
		return
	}
	for i, c := range p.Cmds {
		if isEscaper(c) {
			name := variableNames(&parse.PipeNode{NodeType: parse.NodePipe, Cmds: p.Cmds[:i+1]})
			c.Args = append([]parse.Node{c.Args[0], newStringNode(name, c.Pos)}, c.Args[1:]...)
		}
		for _, arg := range c.Args {
			t.recordArgumentUses(arg)
		}
	}
}

func (t *Template) recordArgumentUses(n parse.Node) {
	switch n := n.(type) {
	case *parse.PipeNode:
		t.labelEscapersAndRecordUses(n)
	case *parse.ChainNode:
		t.recordArgumentUses(n.Node)
	case *parse.FieldNode:
		t.recordFieldUse(n.Ident[0])
	case *parse.VariableNode:
		if n.Ident[0] == "$" && len(n.Ident) > 1 {
			t.recordFieldUse(n.Ident[1])
		} else if n.Ident[0] == "$" {
			t.PerNode, t.PerAddr, t.PerBase = true, true, true
		}
	case *parse.DotNode:
		t.PerNode, t.PerAddr, t.PerBase = true, true, true
	}
}

func (t *Template) recordFieldUse(field string) {
	switch field {
	case "addr":
		t.PerAddr = true
	case "base":
		t.PerBase = true
	default:
		t.PerNode = true
	}
}

func isDotPipeline(p *parse.PipeNode) bool {
	if len(p.Cmds) != 1 || len(p.Cmds[0].Args) != 1 {
		return false
	}

	v, isVariable := p.Cmds[0].Args[0].(*parse.VariableNode)
	_, isDot := p.Cmds[0].Args[0].(*parse.DotNode)
	isRootVariable := isVariable && len(v.Ident) == 1 && v.Ident[0] == "$"
	return isDot || isRootVariable
}

// variableNames returns the names of the variables in a pipeline, for errors.
func variableNames(p *parse.PipeNode) string {
	var names []string
	var walk func(parse.Node)
	walk = func(n parse.Node) {
		switch n := n.(type) {
		case *parse.PipeNode:
			for _, c := range n.Cmds {
				for _, arg := range c.Args {
					walk(arg)
				}
			}
		case *parse.ChainNode:
			walk(n.Node)
		case *parse.FieldNode, *parse.VariableNode, *parse.DotNode:
			names = append(names, n.String())
		}
	}

	walk(p)
	if len(names) == 0 {
		return "the value"
	}
	return strings.Join(names, ", ")
}

// Render appends the result for node n to dst. n is nil for an unknown client; a template that
// needs a node then returns a NotFound error. All other errors are Precondition. They name the line
// and the variable, and never contain a value.
func (t *Template) Render(dst []byte, n *Node, v Vars) ([]byte, error) {
	if n == nil && t.PerNode {
		return nil, lifecycle.NotFound.Errorf("%s depends on the node, but no node has this address: add the node",
			t.name)
	}

	w := &limitedBuffer{data: dst, left: v.Limit}
	if v.Limit <= 0 {
		w.left = math.MaxInt64
	}
	if err := t.tree.Execute(w, templateData(n, v)); err != nil {
		return nil, t.sanitizeError(err, n, v)
	}
	return w.data, nil
}

// templateData returns the data for a template. Empty fields are left out, so that a template that
// uses them fails.
func templateData(n *Node, v Vars) map[string]any {
	data := map[string]any{"attr": map[string]string(nil)}
	set := func(name, value string) {
		if value != "" {
			data[name] = value
		}
	}

	set("addr", v.Addr)
	set("base", v.Base)
	if n == nil {
		return data
	}

	data["attr"] = n.Attributes
	set("name", n.Name)
	set("uid", n.UID)
	set("uuid", n.UUID)
	set("serial", n.Serial)
	set("arch", n.Arch)
	if len(n.MACs) > 0 {
		set("mac", n.MACs[0])
	}
	return data
}

var (
	errTooLarge = errors.New("larger than allowed")
	// unsetValuePattern matches the errors for unset values. Other errors of text/template are not
	// passed on, because they may contain values.
	unsetValuePattern = regexp.MustCompile(
		`:(\d+):\d+: executing ".*" at <(.*)>: (?:map has no entry for key "([^"]*)"|nil data; no entry for key "([^"]*)")$`,
	)
	lineNumberPattern = regexp.MustCompile(`^template: .*?:(\d+):\d+: `)
)

// sanitizeError returns a Precondition error without the text of text/template's error, which may
// contain values.
func (t *Template) sanitizeError(err error, n *Node, v Vars) error {
	host := ""
	if n != nil {
		host = n.Name
	}
	refuse := func(format string, args ...any) error {
		return lifecycle.Wrap(lifecycle.Precondition.Errorf(format, args...), host)
	}

	line := "?"
	if m := lineNumberPattern.FindStringSubmatch(err.Error()); m != nil {
		line = m[1]
	}

	var value *valueError
	switch {
	case errors.Is(err, errTooLarge):
		return refuse("the output of %s exceeds %d bytes: shorten it (in Go, see Limits.RenderBytes)",
			t.name, v.Limit)
	case errors.As(err, &value):
		return refuse("%s, line %s: %w", t.name, line, value)
	}

	if m := unsetValuePattern.FindStringSubmatch(err.Error()); m != nil {
		return refuse("%s, line %s: %s is not set: set it for the node or one of its groups", t.name, m[1],
			unsetVariableName(m[2], m[3]+m[4]))
	}
	return refuse("%s, line %s: the action fails with the values of this node", t.name, line)
}

// unsetVariableName returns the name of an unset variable. at is the position in an error of
// text/template, which may be cut after 20 characters, and key is the missing key.
func unsetVariableName(at, key string) string {
	if strings.HasSuffix(at, "."+key) && !strings.Contains(at, " ") {
		return at
	}
	if strings.Contains(at, "attr") {
		return ".attr." + key
	}
	return "." + key
}

// limitedBuffer collects a template's output, up to a maximum size.
type limitedBuffer struct {
	data []byte
	left int64
}

var _ io.Writer = (*limitedBuffer)(nil)

func (b *limitedBuffer) Write(p []byte) (int, error) {
	b.left -= int64(len(p))
	if b.left < 0 {
		return 0, errTooLarge
	}
	b.data = append(b.data, p...)
	return len(p), nil
}
