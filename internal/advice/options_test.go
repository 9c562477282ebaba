package advice

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestReword(t *testing.T) {
	tests := map[string]struct{ text, want string }{
		"flag":          {"Policy.Waves.Soak is negative", "--soak is negative"},
		"site file key": {"add it to Config.Pins.", "add it to bmcs.pins."},
		"missing key":   {"Site.Backups is nil; set it", "backups is missing from the site file"},
		"path":          {"cannot read /etc/Site.Kube", "cannot read /etc/Site.Kube"},
		"quoted value":  {`unknown key "rebootIf"`, `unknown key "rebootIf"`},
		"site's check":  {"check app: Spec.If is bad", "check app: Spec.If is bad"},
		"condition":     {"its function failed: bad Spec.If", "its function failed: bad Spec.If"},
		"output":        {"Spec.If failed:\nSpec.If", "--if failed:\nSpec.If"},
		"stderr":        {"x: exit status 1: bad Spec.If", "x: exit status 1: bad Spec.If"},
		"quoted words":  {`it printed "a \" Spec.If b"; set Spec.If`, `it printed "a \" Spec.If b"; set --if`},
		"host name":     {"Site.Kube.example or a@Site.Kube", "Site.Kube.example or a@Site.Kube"},
		"reason":        {"paused by ops: fix Config.Auth first", "paused by ops: fix Config.Auth first"},
		"held node":     {"by ops: try NoDrain", "by ops: try NoDrain"},
		"waiver":        {"waived: see rebootIf", "waived: see rebootIf"},
		"remark for Go": {"too large (in Go, raise Config.MaxBytes): x", "too large: x"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, Reword(tt.text)) })
	}
}

// onlyForGo lists the names in messages that no flag or site file can bring about, or whose
// setting only a Go program can change. The last one is a setting of VMware.
var onlyForGo = strings.Fields(`
	Config.AuthorizedKeys Config.Listen Config.MaxBody Config.OwnLogin Config.Server.Director
	Config.Server.Proxies Config.Server.TrustHeaders Platform.EtcdPeers Platform.IdentityFile Platform.Note
	Policy.MaxByGroup Rollout.Plan Site.Drain.Without Site.Host Spec.Consent VaultConfig.Path csm.NewCache
	csm.Services.HSM job.New kube.SnapshotNode kubeadm.Note lifecycle.Option ncn.Rebuild power.BMC.Name
	power.Fallback Info.Meta backup.Prefix backup.AcceptSealed agecrypt.New dirstore.Config.Dir
	Config.Packages Config.Limits Config.SSH Config.Ignition Config.Dir bootsrv.Dir.Path ignconf.New disk.EnableUUID`)

// A new name in a message needs an entry in siteKeys or flagNames, or else in onlyForGo.
func TestEveryGoNameInAMessageHasATranslation(t *testing.T) {
	goName := regexp.MustCompile(`\b[A-Za-z]+(\.[A-Z][A-Za-z]+)+`)
	for dir := range strings.FieldsSeq("backup bootsrv cmd/ncnctl internal/s3client job kube ncn power sitefile") {
		for _, text := range listMessages(t, filepath.Join("..", "..", dir)) {
			for _, name := range goName.FindAllString(Reword(text), -1) {
				assert.Contains(t, onlyForGo, name, "in %s: %q", dir, text)
			}
		}
	}
}

// listMessages returns the one-line string literals of several words below dir. It omits tests, and
// the messages about nil, which answer a programmer's mistake.
func listMessages(t *testing.T, dir string) (texts []string) {
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		isForTests := slices.ContainsFunc(strings.Split(path, "/"), func(s string) bool {
			return strings.Contains(s, "test")
		})
		if err != nil || entry.IsDir() || isForTests || filepath.Ext(path) != ".go" {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, path), nil, 0)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if literal, ok := node.(*ast.BasicLit); ok && strings.HasPrefix(literal.Value, `"`) {
				text, _ := strconv.Unquote(literal.Value)
				if strings.Contains(text, " ") && !strings.Contains(text, " nil") {
					texts = append(texts, text)
				}
			}
		}
		return nil
	})
	require.NoError(t, err)
	require.NotEmpty(t, texts)
	return texts
}
