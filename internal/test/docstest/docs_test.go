package docstest_test

// These tests keep the Markdown pages true. The first line of a fenced block selects the check:
//
//	```sh lab          the commands must succeed; lab blocks run in the order of the page
//	```console lab     each command after "$ " runs on a terminal, and must print the lines below it
//	```sh session      these blocks run last, in one shell, and must print the text after "#> "
//	```sh, ```console  ncnctl must know the commands and flags that the block passes to it
//	```yaml site       the block must load as a site file
//	```go NAME...      the block must equal these declarations of package guides

import (
	"cmp"
	"flag"
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/sitefile"
)

var (
	update   = flag.Bool("update", false, "copy the code of package guides into the Markdown pages")
	programs = flag.String("programs", "", "use the programs in this `directory` instead of building them")
)

// root is the top directory of the repository.
const root = "../../../"

// commandTimeout bounds every wait. The first command compiles the module.
const commandTimeout = 15 * time.Minute

// installCommand is the setup that all pages assume.
const installCommand = "make install"

// page is a Markdown file.
type page struct{ path, text string }

func readPages(t *testing.T) (pages []page) {
	t.Helper()
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "examples/*.md", "examples/*/*.md"} {
		paths, err := filepath.Glob(root + pattern)
		require.NoError(t, err)
		require.NotEmpty(t, paths)
		for _, path := range paths {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			pages = append(pages, page{path, string(text)})
		}
	}
	return pages
}

// fencedBlock matches the first line and the body of a block.
var fencedBlock = regexp.MustCompile("(?ms)^```([^\n]*)\n(.*?)^```$")

// findBlocks returns the bodies of the blocks whose first line is info.
func (p page) findBlocks(info string) (bodies []string) {
	for _, block := range fencedBlock.FindAllStringSubmatch(p.text, -1) {
		if block[1] == info {
			bodies = append(bodies, block[2])
		}
	}
	return bodies
}

// shellCommand matches a here-document, or a line with its continuation lines.
var shellCommand = regexp.MustCompile(`(?m)^.*<<'EOF'\n(?s:.*?)\nEOF$|^(?:.*\\\n)*.+$`)

// splitCommands returns the commands of a shell block, without comments.
func splitCommands(block string) (commands []string) {
	for _, command := range shellCommand.FindAllString(block, -1) {
		if strings.HasPrefix(command, "#") {
			continue
		}
		if !strings.Contains(command, "<<'EOF'") {
			command, _, _ = strings.Cut(command, " # ")
		}
		commands = append(commands, strings.TrimSpace(command))
	}
	return commands
}

func TestDocsLinksResolve(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^):#]+)(?:#[^)]*)?\)`)
	for _, p := range readPages(t) {
		for _, found := range link.FindAllStringSubmatch(fencedBlock.ReplaceAllString(p.text, ""), -1) {
			if _, err := os.Stat(filepath.Join(filepath.Dir(p.path), found[1])); err != nil {
				t.Errorf("%s: broken link: %v", p.path, err)
			}
		}
	}
}

func TestDocsAnchorsResolve(t *testing.T) {
	heading := regexp.MustCompile(`(?m)^#+ (.*)`)
	punctuation := regexp.MustCompile(`[^\pL\d_ -]`)
	link := regexp.MustCompile(`\]\(([^):#]+\.md)?#([^)]*)\)`)
	pages := readPages(t)

	exists := map[string]bool{}
	for _, p := range pages {
		for _, found := range heading.FindAllStringSubmatch(fencedBlock.ReplaceAllString(p.text, ""), -1) {
			title := punctuation.ReplaceAllString(strings.ToLower(found[1]), "")
			exists[p.path+"#"+strings.ReplaceAll(title, " ", "-")] = true
		}
	}

	for _, p := range pages {
		for _, found := range link.FindAllStringSubmatch(p.text, -1) {
			target := p.path
			if found[1] != "" {
				target = filepath.Join(filepath.Dir(p.path), found[1])
			}
			if !exists[target+"#"+found[2]] {
				t.Errorf("%s: broken link: %s has no heading #%s", p.path, target, found[2])
			}
		}
	}
}

func TestDocsSiteFilesLoad(t *testing.T) {
	for _, p := range readPages(t) {
		for _, text := range p.findBlocks("yaml site") {
			path := filepath.Join(t.TempDir(), "site.yaml")
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			s, err := sitefile.Load(path)
			require.NoError(t, err, p.path)
			require.NoError(t, s.Close())
		}
	}
}

// readDeclarations returns the source of the functions, methods and types of package guides and
// of the Temporal example, by name.
func readDeclarations(t *testing.T) map[string]string {
	t.Helper()
	paths, err := filepath.Glob(root + "examples/guides/*.go")
	require.NoError(t, err)
	for _, name := range []string{"activities.go", "cancel.go", "workflow.go"} {
		paths = append(paths, root+"examples/temporal/"+name)
	}

	sources := map[string]string{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution)
		require.NoError(t, err)

		for _, decl := range file.Decls {
			source := string(text[decl.Pos()-file.FileStart:decl.End()-file.FileStart]) + "\n"
			switch decl := decl.(type) {
			case *ast.FuncDecl:
				sources[decl.Name.Name] = source
			case *ast.GenDecl:
				if spec, ok := decl.Specs[0].(*ast.TypeSpec); ok {
					sources[spec.Name.Name] = source
				}
			}
		}
	}
	return sources
}

// listTokens returns Go code without its layout: white space, comments, commas and semicolons.
func listTokens(code string) (tokens []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(code)), []byte(code), nil, 0)
	for {
		_, kind, literal := s.Scan()
		if kind == token.EOF {
			return tokens
		}
		if kind != token.COMMA && kind != token.SEMICOLON {
			tokens = append(tokens, kind.String()+" "+literal)
		}
	}
}

func TestDocsShowCompiledCode(t *testing.T) {
	sources := readDeclarations(t)
	for _, p := range readPages(t) {
		updated := p.text
		for _, block := range fencedBlock.FindAllStringSubmatch(p.text, -1) {
			info := strings.Fields(block[1])
			if len(info) == 0 || info[0] != "go" {
				continue
			}
			require.NotEmpty(t, info[1:], "%s: name the declarations of package guides after ```go", p.path)

			var want []string
			for _, name := range info[1:] {
				require.NotEmpty(t, sources[name], "%s: package guides does not declare %s", p.path, name)
				want = append(want, sources[name])
			}
			code := strings.Join(want, "\n")

			updated = strings.ReplaceAll(updated, block[0], "```"+block[1]+"\n"+code+"```")
			if !*update {
				require.Equal(t, listTokens(code), listTokens(block[2]),
					"%s: %s differs from package guides; run this test with -update", p.path, block[1])
			}
		}

		if *update && updated != p.text {
			require.NoError(t, os.WriteFile(p.path, []byte(updated), 0o600))
		}
	}
}

// The commands of every page work in a fresh copy of the checkout. Each page gets its own lab.
func TestDocsCommandsRun(t *testing.T) {
	level.SkipIfQuick(t, "builds the programs in a copy of the checkout")

	checkout := copyCheckout(t)
	bin := cmp.Or(*programs, t.TempDir())
	newShell := func(t *testing.T) *shell {
		t.Helper()
		tmp := t.TempDir()
		return &shell{t: t, dir: checkout, substitutions: []string{"/tmp/", tmp + "/"}, env: append(os.Environ(),
			"GOWORK="+filepath.Join(checkout, "go.work"), "GOBIN="+bin, "PATH="+bin+":"+os.Getenv("PATH"),
			"NO_COLOR=1", "TERM=xterm",
			// The pages erase nodes, so they must never find the site file of a real cluster.
			"NCNCTL_SITE="+filepath.Join(tmp, "the-page-must-name-its-site-file"))}
	}
	if *programs == "" {
		newShell(t).run(installCommand)
	}

	for _, p := range withSecuredSpecification(t, readPages(t)) {
		t.Run(strings.TrimPrefix(strings.TrimPrefix(p.path, root), "docs/"), func(t *testing.T) {
			s := newShell(t)
			defer s.stopServers()
			for _, block := range fencedBlock.FindAllStringSubmatch(p.text, -1) {
				s.runBlock(block[1], block[2])
			}
			s.runSession(p)
		})
	}
}

// copyCheckout returns a copy of the checkout without the files that git ignores.
func copyCheckout(t *testing.T) string {
	out, err := exec.CommandContext(t.Context(), "git", "-C", root, "ls-files", "-z", "--cached", "--others",
		"--exclude-standard").Output()
	if err != nil {
		t.Skipf("not a git checkout: %v", err)
	}

	dir := t.TempDir()
	for name := range strings.SplitSeq(strings.TrimSuffix(string(out), "\x00"), "\x00") {
		text, err := os.ReadFile(filepath.Join(root, name))
		if os.IsNotExist(err) {
			continue // deleted, and not committed yet
		}
		require.NoError(t, err)
		info, err := os.Stat(filepath.Join(root, name))
		require.NoError(t, err)
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), text, info.Mode()))
	}
	return dir
}
