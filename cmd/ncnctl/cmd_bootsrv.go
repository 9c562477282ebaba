package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/sync/errgroup"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
	"github.com/ncnkit/lifecycle/bootsrv/s3content"
	"github.com/ncnkit/lifecycle/internal/safejson"
	"github.com/ncnkit/lifecycle/ncn/netboot"
	"github.com/ncnkit/lifecycle/sitefile"
)

type bootsrvCmd struct {
	Init  bootInitCmd  `cmd:"" help:"Create an example boot directory or installer templates."`
	Serve bootServeCmd `cmd:"" help:"Serve booting nodes until Ctrl-C."`
	Lint  bootLintCmd  `cmd:"" help:"Check the files and configs of all nodes, or show those of one node."`
	Hash  bootHashCmd  `cmd:"" help:"Hash a password from standard input for --password-hash."`
}

//go:embed bootsrv_example
var bootExample embed.FS

type bootInitCmd struct {
	Dir string `arg:"" help:"New directory for the example." type:"path"`

	Installer string `enum:",fai,kickstart" default:"" placeholder:"KIND" help:"Write templates for fai or kickstart."`
}

// Run writes the example and prints how to serve it.
func (c *bootInitCmd) Run(a *app) error {
	if entries, _ := os.ReadDir(c.Dir); len(entries) > 0 {
		return errorWithAdvice(lifecycle.Invalid.Errorf("%s already exists: name a new directory", c.Dir))
	}
	if c.Installer != "" {
		return errorWithAdvice(c.writeInstallTemplates(a))
	}

	files, _ := fs.Sub(bootExample, "bootsrv_example") // the name is valid
	if err := os.CopyFS(c.Dir, files); err != nil {
		return errorWithAdvice(err)
	}

	root, nodes := filepath.Join(c.Dir, "root"), filepath.Join(c.Dir, "nodes")
	serve := shellJoin([]string{"ncnctl", "bootsrv", "serve", "--root", root, "--nodes", nodes})
	a.stdout.printParagraph("Wrote an example to %s. To serve it, run:", c.Dir)
	a.stdout.printCommand(serve)
	a.stdout.printParagraph("To try it, run:")
	a.stdout.printCommand("curl http://127.0.0.1:8080/kickstart/node.ks")
	a.stdout.printParagraph("Then add your nodes to %s/nodes.yaml, and serve them with --listen :80.", nodes)
	return nil
}

func (c *bootInitCmd) writeInstallTemplates(a *app) error {
	files, err := netboot.Templates(c.Installer)
	if err != nil {
		return err
	}
	if err := os.CopyFS(c.Dir, files); err != nil {
		return err
	}
	a.stdout.printParagraph("Add the files listed at the top of %s/kickstarts/*.ipxe.tmpl.", c.Dir)
	a.stdout.printParagraph("Set installer.netboot.root in the site file to this directory " +
		"(see docs/guides/reinstall.md).")
	a.stdout.printParagraph("To check the result, run:")
	a.stdout.printCommand(a.formatNcnctlCommand("doctor"))
	return nil
}

// bootContent has the flags that serve and lint share.
type bootContent struct {
	Root    string `required:"" placeholder:"DIR" help:"Files to serve: a directory, or s3://BUCKET[/PREFIX]."`
	Nodes   string `type:"existingdir" xor:"nodes" placeholder:"DIR" help:"YAML files with nodes and groups."`
	HSM     bool   `name:"hsm" xor:"nodes" help:"Read nodes from HSM, filtered by hsmNodes in the site file."`
	BaseURL string `name:"base-url" placeholder:"URL" help:"URL of this server. Default: from the node's request."`

	Sources []string       `name:"source" placeholder:"HOST" help:"Host or .DOMAIN to allow remote configs from."`
	Private []netip.Prefix `name:"source-private" placeholder:"CIDR" help:"Private network to allow remote configs from."`
}

// buildBootServerConfig returns the boot server's configuration with its nodes loaded, and a
// function that keeps the nodes up to date until its context ends. password is the path of a
// password hash file, or "".
func (c *bootContent) buildBootServerConfig(ctx context.Context, a *app, password string) (
	bootsrv.Config, func(context.Context) error, error,
) {
	b := sitefile.Boot{Nodes: c.Nodes, Sources: c.Sources, Private: c.Private, Password: password}
	cfg, files, err := b.BuildServerConfig(ctx, slog.New(slog.NewTextHandler(a.stderr, nil)))
	if err != nil {
		return cfg, nil, err
	}
	cfg.BaseURL = c.BaseURL
	cfg.Content, err = c.openDirOrBucket(a)
	if err != nil {
		return cfg, nil, err
	}

	switch {
	case c.Nodes != "":
		return cfg, func(ctx context.Context) error { return files.Run(ctx, 2*time.Second) }, files.Load(ctx)
	case c.HSM:
		s, err := a.openSite()
		if err != nil {
			return cfg, nil, err
		}
		nodes, err := s.HSMNodes(cfg.Log)
		if err != nil {
			return cfg, nil, err
		}
		cfg.Nodes = nodes
		return cfg, func(ctx context.Context) error { return nodes.Run(ctx, time.Minute) }, nodes.Load(ctx)
	}
	cfg.Nodes = nil
	return cfg, func(context.Context) error { return nil }, nil
}

// openDirOrBucket returns the directory or the bucket that --root names. The keys and the URL of a
// bucket come from the same environment variables as for the aws command.
func (c *bootContent) openDirOrBucket(a *app) (bootsrv.Content, error) {
	where, isBucket := strings.CutPrefix(c.Root, "s3://")
	if !isBucket {
		info, err := os.Stat(c.Root)
		isDir := err == nil && info.IsDir()
		if !isDir {
			return nil, lifecycle.Invalid.Errorf(
				"--root: there is no directory %s: ncnctl bootsrv init DIR writes an example", c.Root)
		}
		return bootsrv.NewDir(c.Root), nil
	}

	bucket, prefix, _ := strings.Cut(where, "/")
	endpoint := a.env("AWS_ENDPOINT_URL")
	key, secret := a.env("AWS_ACCESS_KEY_ID"), a.env("AWS_SECRET_ACCESS_KEY")
	if key == "" || secret == "" {
		return nil, lifecycle.Invalid.Errorf("%s needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", c.Root)
	}
	return s3content.New(s3content.Config{
		Bucket: bucket, Prefix: strings.TrimSuffix(prefix, "/"), Region: a.env("AWS_REGION"),
		Endpoint: endpoint, PathStyle: endpoint != "", PlainHTTP: true, // the endpoint's scheme decides
		Credentials: lifecycle.StaticCredentials{"s3": {Username: key, Password: lifecycle.NewSecret(secret)}},
	}), nil
}

type bootServeCmd struct {
	bootContent
	Listen string `default:"127.0.0.1:8080" help:"Address such as :80. Nodes cannot reach the default, ${default}."`

	TLSCert string `name:"tls-cert" type:"existingfile" and:"tls" placeholder:"FILE" help:"Certificate chain."`
	TLSKey  string `name:"tls-key" type:"existingfile" and:"tls" placeholder:"FILE" help:"Private key for --tls-cert."`

	Allow []netip.Prefix `placeholder:"CIDR" help:"Client network to allow. May be repeated. Default: all."`
	Proxy []netip.Prefix `placeholder:"CIDR" help:"Network of proxies whose X-Forwarded-For header is trusted."`

	TrustHeaders bool `help:"Identify unknown clients by their MAC or serial number headers, which can be forged."`

	PasswordHash string `type:"existingfile" placeholder:"FILE" help:"Password hash for /install/password; see ncnctl bootsrv hash."`
	Concurrent   int    `placeholder:"N" help:"Maximum number of requests at a time. Further requests get 503."`
	Audit        string `type:"path" placeholder:"FILE" help:"Log each request to this file as a line of JSON."`
	ReadyFile    string `type:"path" placeholder:"FILE" help:"Write the server's URL to this file once it is ready."`
}

// Help shows what a file with nodes looks like.
func (*bootServeCmd) Help() string {
	nodes, _ := bootExample.ReadFile("bootsrv_example/nodes/nodes.yaml")
	indented := strings.ReplaceAll(strings.TrimSpace(string(nodes)), "\n", "\n    ")
	return "The --root directory contains kickstarts/, clientpkgs/, ignition/ and install/. " +
		"Without --nodes or --hsm, only files that are the same for all nodes are served.\n\n" +
		"Nodes are described in YAML files, which are reloaded when they change:\n\n    " +
		indented + "\n\nFor a bucket, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL."
}

// Run serves until the program is interrupted, and then waits for in-flight requests to finish.
func (c *bootServeCmd) Run(ctx context.Context, a *app) error {
	cfg, refreshNodes, err := c.buildBootServerConfig(ctx, a, c.PasswordHash)
	if err != nil {
		return err
	}

	cfg.Allow = c.Allow
	cfg.Proxies = c.Proxy
	cfg.Limits.Concurrent = c.Concurrent
	cfg.TrustHeaders = c.TrustHeaders
	if err := cfg.Check(); err != nil {
		return err
	}
	if _, err := cfg.Content.List(ctx, "kickstarts"); err != nil { // fail now rather than when a node boots
		return err
	}

	if c.Audit != "" {
		file, err := os.OpenFile(c.Audit, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		if err != nil {
			return err
		}
		defer file.Close()
		cfg.Audit = func(f bootsrv.FetchRecord) {
			if err := json.NewEncoder(safejson.NewWriter(file)).Encode(f); err != nil {
				cfg.Log.Error("cannot write the audit log", "error", err)
			}
		}
	}

	server := bootsrv.New(cfg)
	listener, err := c.listenAndAnnounceURL(ctx, a)
	if err != nil {
		return errors.Join(err, server.Close(ctx))
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return refreshNodes(ctx) })
	group.Go(func() error { return server.Serve(ctx, listener) })
	return group.Wait()
}

// listenAndAnnounceURL opens the port and announces the server's URL.
func (c *bootServeCmd) listenAndAnnounceURL(ctx context.Context, a *app) (net.Listener, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", c.Listen)
	if err != nil {
		return nil, err
	}

	url := "http://" + listener.Addr().String()
	if c.TLSCert != "" {
		cert, err := tls.LoadX509KeyPair(c.TLSCert, c.TLSKey)
		if err != nil {
			return nil, errors.Join(lifecycle.Invalid.Errorf("--tls-cert, --tls-key: %w", err), listener.Close())
		}
		config := &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		listener = tls.NewListener(listener, config)
		url = "https://" + listener.Addr().String()
	}

	fmt.Fprintf(a.stdout, "Serving %s at %s\nPress Ctrl-C to stop.\n", c.Root, url)
	if tcp, ok := listener.Addr().(*net.TCPAddr); ok && tcp.IP.IsLoopback() {
		a.stderr.printf("nodes cannot reach %s: choose another address with --listen, such as --listen :80", tcp)
	}
	if c.ReadyFile != "" {
		if err := renameio.WriteFile(c.ReadyFile, []byte(url+"\n"), 0o600); err != nil {
			return nil, errors.Join(err, listener.Close())
		}
	}
	return listener, nil
}

type bootLintCmd struct {
	bootContent
	Node string `arg:"" optional:"" type:"lowercase" help:"Show what this node would get, and why. Default: check all nodes."`
	Body string `help:"With a node: print only the file that is served under this path." placeholder:"PATH"`
}

// Run returns an error if a node could not boot.
func (c *bootLintCmd) Run(ctx context.Context, a *app) error {
	cfg, _, err := c.buildBootServerConfig(ctx, a, "")
	if err != nil {
		return errorWithAdvice(err)
	}

	switch {
	case c.Node == "" && c.Body == "":
		err = lintAndPrintFindings(ctx, a, cfg)
	case c.Node == "" || cfg.Nodes == nil:
		err = lifecycle.Invalid.Errorf("name a node, and the source of nodes with --nodes or --hsm")
	default:
		err = c.explainNode(ctx, a, cfg)
	}
	return errorWithAdvice(err)
}

func lintAndPrintFindings(ctx context.Context, a *app, cfg bootsrv.Config) error {
	findings, err := bootsrv.Lint(ctx, cfg)
	if err != nil {
		return err
	}
	installerFindings, err := netboot.Lint(ctx, cfg)
	if err != nil {
		return err
	}
	findings = append(findings, installerFindings...)

	severe := 0
	for _, f := range findings {
		if f.Severe {
			severe++
		}
		a.stdout.printf("%s", f)
	}
	if severe > 0 {
		return lifecycle.Invalid.Errorf("%d of %d findings keep nodes from booting", severe, len(findings))
	}
	if len(findings) == 0 {
		a.stdout.printf("No problems found.")
	} else {
		a.stdout.printf("None of these warnings keeps a node from booting.")
	}
	return nil
}

// explainNode prints what the server knows about the node, the files it would serve to the node,
// and the node's lint findings.
func (c *bootLintCmd) explainNode(ctx context.Context, a *app, cfg bootsrv.Config) error {
	explanation, err := bootsrv.Explain(ctx, cfg, c.Node)
	if err != nil {
		return err
	}
	if c.Body != "" {
		return c.printBody(a, explanation.Served)
	}

	a.printBootNode(explanation.Node, explanation.Served)

	cfg.Nodes, err = bootsrv.NewIndex([]bootsrv.Node{*explanation.Node})
	if err != nil {
		return err
	}
	return lintAndPrintFindings(ctx, a, cfg)
}

// printBody prints the file that --body names.
func (c *bootLintCmd) printBody(a *app, files []bootsrv.Served) error {
	i := slices.IndexFunc(files, func(s bootsrv.Served) bool { return s.Path == c.Body && s.Status == http.StatusOK })
	if i < 0 {
		return lifecycle.Invalid.Errorf("%s gets nothing under %s: omit --body to list paths", c.Node, c.Body)
	}
	_, err := a.stdout.Write(files[i].Body)
	return err
}

func (a *app) printBootNode(n *bootsrv.Node, files []bootsrv.Served) {
	a.stdout.printf("Node %s, UID %s, addresses %v, architecture %s",
		n.Name, cmp.Or(n.UID, "-"), n.Addrs, cmp.Or(n.Arch, "unknown"))
	for _, name := range slices.Sorted(maps.Keys(n.Attributes)) {
		a.stdout.printf("  %s = %s", name, n.Attributes[name])
	}

	rows := [][]string{{"PATH", "STATUS", "BYTES", "FROM"}}
	for _, s := range files {
		size := strconv.FormatInt(s.Bytes, 10)
		rows = append(rows, []string{s.Path, strconv.Itoa(s.Status), size, s.Source})
	}
	a.printListing(rows, "BYTES")
	for _, s := range files {
		a.stdout.printField(s.Path, s.Note)
	}
}

type bootHashCmd struct{}

// Run prints the hash of a password.
func (*bootHashCmd) Run(a *app) error {
	line, err := a.lines.ReadString('\n')
	if line == "" {
		return errorWithAdvice(lifecycle.Invalid.Errorf("write the password to standard input: %w", err))
	}
	hash, err := passhash.Hash(lifecycle.NewSecret(strings.TrimRight(line, "\r\n")))
	if err != nil {
		return errorWithAdvice(err)
	}
	fmt.Fprintln(a.stdout, hash.Reveal())
	return nil
}
