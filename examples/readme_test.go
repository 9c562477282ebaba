package examples_test

import (
	"bytes"
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// patience bounds every wait: the first command compiles the module.
const patience = 15 * time.Minute

// notRun are the commands of the README that this test leaves out.
var notRun = map[string]string{
	"go get github.com/ncnkit/lifecycle": "this version of the module may not be published yet",
	"make demo":                          "it is a part of CI by itself",
	"make test":                          "this test is a part of it",
}

// freshCopy returns a copy of the checkout without the files that git ignores.
func freshCopy(t *testing.T) string {
	out, err := exec.CommandContext(t.Context(), "git", "-C", "..", "ls-files", "-z", "--cached", "--others", "--exclude-standard").Output()
	if err != nil {
		t.Skipf("this is no checkout: %v", err)
	}
	dir := t.TempDir()
	for name := range strings.SplitSeq(strings.TrimSuffix(string(out), "\x00"), "\x00") {
		text, err := os.ReadFile(filepath.Join("..", name))
		if os.IsNotExist(err) {
			continue // deleted, and not committed yet
		}
		require.NoError(t, err)
		info, err := os.Stat(filepath.Join("..", name))
		require.NoError(t, err)
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), text, info.Mode()))
	}
	return dir
}

// commandsIn returns the shell commands of the README. Indented lines that begin with a node's name are output.
func commandsIn(t *testing.T, readme string) (commands []string) {
	fenced := false
	for line := range strings.Lines(readme) {
		line, indented := strings.CutPrefix(strings.TrimRight(line, "\n"), "    ")
		if strings.HasPrefix(line, "```") {
			fenced = !fenced
		}
		if fenced || !indented || strings.HasPrefix(line, "ncn-") {
			continue
		}
		command, _, _ := strings.Cut(line, " #")
		command = strings.TrimSpace(command)
		if why := notRun[command]; why != "" {
			t.Logf("left out: %s: %s", command, why)
			continue
		}
		commands = append(commands, command)
	}
	return commands
}

// shell runs the README's commands in the copy.
type shell struct {
	*testing.T
	dir, lab string
}

func (s shell) command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-c", strings.ReplaceAll(line, "/tmp/lab", s.lab))
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "GOWORK="+filepath.Join(s.dir, "go.work"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // a signal must reach the program that "go run" starts
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

var question = regexp.MustCompile(`next: .*( --confirm \S+)\n`)

// run runs a command to its end. One that asks is run again with the answer.
func (s shell) run(line string) {
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()
	began := time.Now()
	out, err := s.command(ctx, line).CombinedOutput()
	if asks := question.FindSubmatch(out); err != nil && asks != nil {
		out, err = s.command(ctx, line+string(asks[1])).CombinedOutput()
	}
	require.NoError(s, err, "%s\n%s", line, out)
	s.Logf("%5.1fs %s", time.Since(began).Seconds(), line)
}

// output is what a program wrote up to now.
type output struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// start starts a command that serves, waits until it says so, and ends it as Ctrl-C does.
func (s shell) start(line, says string) (stop func()) {
	cmd, out := s.command(s.Context(), line), &output{}
	cmd.Stdout, cmd.Stderr = out, out
	require.NoError(s, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for end := time.Now().Add(patience); !strings.Contains(out.String(), says); time.Sleep(20 * time.Millisecond) {
		select {
		case err := <-ended:
			require.Fail(s, "it ended", "%s: %v\n%s", line, err, out)
		default:
		}
		require.True(s, time.Now().Before(end), "%s\n%s", line, out)
	}
	return func() {
		require.NoError(s, syscall.Kill(-cmd.Process.Pid, syscall.SIGINT))
		<-ended // with status 1: "go run" was interrupted, too. It prints the status of a program that fails.
		require.NotContains(s, out.String(), "exit status", line)
	}
}

// Every shell command of the README works in a fresh copy of the checkout, in the order of the README, and its Go code compiles.
func TestREADME(t *testing.T) {
	s := shell{T: t, dir: freshCopy(t), lab: filepath.Join(t.TempDir(), "lab")}
	text, err := os.ReadFile(filepath.Join(s.dir, "README.md"))
	require.NoError(t, err)
	s.compile(string(text))

	served := 0
	for _, line := range commandsIn(t, string(text)) {
		switch {
		case strings.Contains(line, "./lab/cmd/lab --dir"):
			defer s.start(line+" --speed 300", "The lab is up")()
			served++
		case strings.Contains(line, "./server"):
			file := filepath.Join(s.lab, "server.yaml")
			config, err := os.ReadFile(file)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(file, bytes.Replace(config, []byte(":8080"), []byte(":0"), 1), 0o600)) // somebody may have that port
			s.start(line, `"msg":"serving"`)()
			served++
		case strings.HasPrefix(line, "kubectl ") && !has("kubectl"):
			t.Logf("left out: %s: kubectl is not installed", line)
		default:
			s.run(line)
		}
	}
	require.Equal(t, 2, served, "the lab and the server")
}

func has(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

var goCode = regexp.MustCompile("(?s)```go\n(.*?)```")

// compile puts each piece of Go code into a function of its own, in a program of the module of examples.
func (s shell) compile(readme string) {
	list := s.command(s.Context(), `go list -f '{{.Name}} {{.ImportPath}}' ./...`)
	out, err := list.Output()
	require.NoError(s, err)
	paths := map[string]string{"context": "context", "errors": "errors", "time": "time"}
	for line := range strings.Lines(string(out)) {
		name, path, _ := strings.Cut(strings.TrimSpace(line), " ")
		if !strings.Contains(path, "/internal/") {
			paths[name] = path
		}
	}
	imports := map[string]bool{"context": true, "csm": true, "hsm": true, "ncn": true}
	var functions bytes.Buffer
	for i, found := range goCode.FindAllStringSubmatch(readme, -1) {
		file, err := parser.ParseFile(token.NewFileSet(), "README.md", "package readme; func _() {\n"+found[1]+"\n}", 0)
		require.NoError(s, err, found[1])
		var uses []string // a reader's program does something with the results
		ast.Inspect(file, func(n ast.Node) bool {
			if x, ok := n.(*ast.SelectorExpr); ok {
				if name, ok := x.X.(*ast.Ident); ok && paths[name.Name] != "" {
					imports[name.Name] = true
				}
			}
			return true
		})
		for _, statement := range file.Decls[0].(*ast.FuncDecl).Body.List {
			if a, ok := statement.(*ast.AssignStmt); ok && a.Tok == token.DEFINE {
				for _, name := range a.Lhs {
					uses = append(uses, "_ = "+name.(*ast.Ident).Name)
				}
			}
		}
		fmt.Fprintf(&functions, "\nfunc piece%d(%s) (err error) {\n{\n%s\n%s\n}\nreturn err\n}\n", i+1,
			"ctx context.Context, site *ncn.Site, gw string, tokens *csm.Tokens, masters, hosts []string, groups *hsm.Client", found[1], strings.Join(uses, "\n"))
	}
	require.NotZero(s, functions.Len())
	var program bytes.Buffer
	fmt.Fprintln(&program, "package readme\n\nimport (")
	for _, name := range slices.Sorted(maps.Keys(imports)) {
		fmt.Fprintf(&program, "%s %q\n", name, paths[name])
	}
	fmt.Fprintln(&program, ")")
	program.Write(functions.Bytes())
	folder := filepath.Join(s.dir, "examples", "readme")
	require.NoError(s, os.Mkdir(folder, 0o755))
	require.NoError(s, os.WriteFile(filepath.Join(folder, "readme.go"), program.Bytes(), 0o600))
	s.run("go build -C examples ./readme")
}
