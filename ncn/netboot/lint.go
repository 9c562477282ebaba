package netboot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/ncn"
)

// Lint returns the problems in each image's boot script, and in every file on the server that the
// script references directly or indirectly. All findings are severe and make [Installer.Check]
// reject the order:
//
//   - a file that is missing or empty, or a template that fails;
//   - a kernel line without ${lifecycle}, or with a variable that is set to several values;
//   - an install template on another server, or one that does not run the guard's begin and done;
//   - a fixed device, such as /dev/sda.
//
// If no images are given, Lint checks each kickstarts/*.ipxe that uses ${lifecycle} or the image
// version and skips files whose names contain the version. Templates are rendered for each of
// cfg.Nodes, or for a node without attributes if there are none. Lint catches mistakes; it cannot
// guarantee that a template is harmless.
//
// Errors: Invalid for a bad configuration or image, and the errors of Content and Nodes.
func Lint(ctx context.Context, cfg bootsrv.Config, images ...ncn.ImageRef) ([]bootsrv.Finding, error) {
	findings, err := lintImages(ctx, cfg, images)
	return findings, lifecycle.Wrap(err, "")
}

// anyVersion is the placeholder version of an image that was discovered from its boot script.
const anyVersion = "ANY-VERSION"

func lintImages(ctx context.Context, cfg bootsrv.Config, images []ncn.ImageRef) (all []bootsrv.Finding, err error) {
	if cfg.Content == nil {
		return nil, lifecycle.Invalid.Errorf("Config.Content is nil: set it")
	}
	cfg.BaseURL = cmp.Or(strings.TrimSuffix(cfg.BaseURL, "/"), "http://localhost")
	if len(images) == 0 {
		if images, err = findImages(ctx, cfg.Content); err != nil {
			return nil, err
		}
	}
	nodes, err := listNodes(ctx, cfg.Nodes)
	if err != nil {
		return nil, err
	}

	for _, image := range images {
		if err := checkImage(image); err != nil {
			return nil, err
		}
		for _, node := range nodes {
			linted, err := lintOrder(ctx, cfg, terms{Node: node.Name, Addrs: node.Addrs, Image: image})
			if err != nil {
				return nil, err
			}
			namesNodes := cfg.Nodes != nil
			all = mergeFindings(all, linted.findings, node.Name, namesNodes)
		}
	}
	return all, nil
}

// listNodes returns the nodes for which Lint renders the templates.
func listNodes(ctx context.Context, nodes bootsrv.Nodes) (all []*bootsrv.Node, err error) {
	if nodes != nil {
		err = nodes.All(ctx, func(n *bootsrv.Node) bool {
			all = append(all, n)
			return true
		})
	}
	if len(all) == 0 {
		all = append(all, &bootsrv.Node{Name: "node", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}})
	}
	return all, err
}

// mergeFindings adds a node's findings to all, without duplicates. With namesNodes, each finding
// also counts and lists the nodes that it affects.
func mergeFindings(all, more []bootsrv.Finding, node string, namesNodes bool) []bootsrv.Finding {
	const maxNamedNodes = 10
	for _, f := range more {
		i := slices.IndexFunc(all, func(old bootsrv.Finding) bool { return old.File == f.File && old.Text == f.Text })
		if i < 0 {
			i = len(all)
			all = append(all, f)
		}
		if !namesNodes || slices.Contains(all[i].Nodes, node) {
			continue
		}
		all[i].Count++
		if all[i].Count <= maxNamedNodes {
			all[i].Nodes = append(all[i].Nodes, node)
		}
	}
	return all
}

// findImages returns the images of the boot scripts that use this package.
func findImages(ctx context.Context, content bootsrv.Content) ([]ncn.ImageRef, error) {
	names, err := content.List(ctx, "kickstarts")
	if err != nil {
		return nil, err
	}

	var images []ncn.ImageRef
	for _, name := range names {
		path, isBootScript := strings.CutSuffix(strings.TrimSuffix(name, ".tmpl"), ".ipxe")
		if !isBootScript || !plainName.MatchString(path) {
			continue
		}
		f, err := content.Open(ctx, "kickstarts/"+name)
		if err != nil {
			return nil, err
		}
		text, err := readText(f, name)
		if err != nil {
			return nil, err
		}
		if usesNetboot.MatchString(text) {
			images = append(images, ncn.ImageRef{Path: path, Version: anyVersion})
		}
	}
	return images, nil
}

// checkTemplates lints an order's templates and combines the findings into one error.
func checkTemplates(ctx context.Context, cfg bootsrv.Config, t terms) error {
	l, err := lintOrder(ctx, cfg, t)
	if err != nil {
		return err
	}
	if len(l.findings) == 0 {
		return checkMirrors(ctx, cfg, t, l.installs)
	}

	var problems []string
	files := map[string][]string{} // by problem, so that each is stated once
	for _, f := range l.findings {
		if files[f.Text] == nil {
			problems = append(problems, f.Text)
		}
		files[f.Text] = append(files[f.Text], f.File)
	}
	for i, text := range problems {
		problems[i] = strings.Join(files[text], ", ") + ": " + text
	}
	return lifecycle.Precondition.Errorf("the image %s cannot be installed: %s", t.Image, strings.Join(problems, "; "))
}

// checkMirrors rejects an order with a mirror unless each install template mentions RAID1 and
// renders differently without the mirror. Mentioning RAID1 is not enough, because it could be for a
// data array.
func checkMirrors(ctx context.Context, cfg bootsrv.Config, t terms, installs []string) error {
	if t.Mirror == 0 {
		return nil
	}
	t.Mirror = 0
	plain, err := lintOrder(ctx, cfg, t)
	if err != nil {
		return err
	}
	ignoresMirror := func(text string) bool { return !raid1.MatchString(text) || slices.Contains(plain.installs, text) }
	if slices.ContainsFunc(installs, ignoresMirror) {
		return lifecycle.Precondition.Errorf("%w with the image %s: "+
			"change its install template to create a RAID1 root on {{.attr._mirror}} disks, "+
			"as the shipped templates do", ncn.ErrCannotMirror, t.Image)
	}
	return nil
}

const ticketVariable = "${lifecycle}"

var (
	usesNetboot = regexp.MustCompile(`\$\{lifecycle\}|_image_version|/boot/fai/`)
	kernelLine  = regexp.MustCompile(
		`(?m)(?:^|&&|\|\|)[ \t]*(?:kernel|imgselect|imgload|imgexec|chain|boot)[ \t]+[^\s|&].*$`)
	// relativeFile matches a file that iPXE fetches relative to the script's URL.
	relativeFile = regexp.MustCompile(
		`(?m)^[ \t]*(?:kernel|initrd|imgfetch|module|chain)(?:[ \t]+(?:--name|-n|--timeout|-t)[ \t]+\S+|[ \t]+-\S+)*` +
			`[ \t]+(\w[\w.+-]*)(?:\s|$)`)
	// templateParameter matches the kernel parameters that name an install template.
	templateParameter = regexp.MustCompile(
		`\s(?:FAI_CONFIG_SRC|inst\.ks|ks|preseed/url|ignition\.config\.url|autoyast)=(\S+)`)
	guardBegin  = regexp.MustCompile(`guard[\w.]*[\\"'}]*[ \t]+begin\b`)
	guardDone   = regexp.MustCompile(`guard[\w.]*[\\"'}]*[ \t]+done\b`)
	fixedDevice = regexp.MustCompile(`(?:/dev/|disk_config[ \t]+|install_dev=|` +
		`--(?:drives|ondisk|ondrive|only-use|boot-drive|onpart|usepart|driveorder)[= ]["']?)` +
		`(?:(?:[shv]d|xvd)[a-z*]{1,2}\d*\b|nvme\d\w*|mmcblk\d\w*|disk/by-(?:id|path)/[\w.:-]+)`)
	raid1            = regexp.MustCompile(`(?i)\braid1\b|--level[= ](?:1|mirror)\b`)
	kickstartSection = regexp.MustCompile(`(?ms)^%(?:pre|post)\b.*?^%end`)
)

// linter checks the files of one order.
type linter struct {
	cfg       bootsrv.Config
	node      *bootsrv.Node
	reference *regexp.Regexp    // matches a URL of this server; the group is its path
	texts     map[string]string // rendered files by path; "" for a binary or broken file
	settings  []setting         // from all iPXE scripts, which share their variables
	installs  []string          // each install template plus the files it references, without comments
	findings  []bootsrv.Finding
	err       error // the first error from Content
}

func lintOrder(ctx context.Context, cfg bootsrv.Config, t terms) (*linter, error) {
	t.ID = cmp.Or(t.ID, "order")
	node, err := templateNode(ctx, cfg.Nodes, t)
	if err != nil {
		return nil, err
	}
	l := &linter{
		cfg: cfg, node: node, texts: map[string]string{},
		reference: regexp.MustCompile(regexp.QuoteMeta(cfg.BaseURL) + `["']?(?:/api/v1)?(/[\w./+@${}*-]*)`),
	}

	script := "/kickstart/" + bootScriptName(t.Image)
	kernels := 0
	paths := l.reach(ctx, nil, script)
	for _, path := range paths {
		if text := l.texts[path]; strings.HasPrefix(text, "#!ipxe") {
			l.settings = append(l.settings, parseSettings(withoutComments(text))...)
		}
	}

	for _, path := range paths {
		text := withoutComments(l.texts[path])
		// This link is not a fixed device: CoreOS points it at the disk that it booted from.
		if device := fixedDevice.FindString(strings.ReplaceAll(text, "by-id/coreos-boot-disk", "")); device != "" {
			l.report(path, "names the fixed device %q, which may be another disk at the next boot: use the devices "+
				"that the guard prints", device)
		}
		if path == script || strings.HasPrefix(l.texts[path], "#!ipxe") {
			kernels += l.lintBootScript(ctx, path)
		}
	}
	if kernels == 0 && len(l.findings) == 0 {
		l.report(script, "boots no kernel: add a line \"kernel URL %s ...\"", ticketVariable)
	}
	return l, l.err
}

func withoutComments(text string) string {
	if strings.HasPrefix(text, "{") { // JSON has no comments, and may be a single line
		return text
	}
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if strings.HasPrefix(line, "#") {
			line = ""
		}
		line, _, _ = strings.Cut(line, " #")
		lines[i], _, _ = strings.Cut(line, "\t#")
	}
	return strings.ReplaceAll(strings.Join(lines, "\n"), "\\\n", " ")
}

// fileOf returns the Content file that is served at a URL path, or "".
func (l *linter) fileOf(path string) string {
	if name, ok := faiSourceName(strings.TrimPrefix(path, "/boot/")); ok {
		return "kickstarts/" + name
	}
	if name, ok := strings.CutPrefix(path, "/kickstart/"); ok {
		return "kickstarts/" + name
	}
	config := l.node.Attributes[bootsrv.AttrIgnition]
	if path == "/ignition/"+l.node.UID && config != "" && !strings.Contains(config, "://") {
		return "kickstarts/" + strings.TrimSuffix(config, ".tmpl")
	}
	return ""
}

func (l *linter) report(path, format string, args ...any) {
	f := bootsrv.Finding{Severe: true, File: cmp.Or(l.fileOf(path), path), Text: fmt.Sprintf(format, args...)}
	l.findings = mergeFindings(l.findings, []bootsrv.Finding{f}, "", false)
}

// reach appends path to found, along with every path that its file references, directly or
// indirectly.
func (l *linter) reach(ctx context.Context, found []string, path string) []string {
	if slices.Contains(found, path) {
		return found
	}
	found = append(found, path)
	text := l.load(ctx, path)
	references := l.pathsIn
	if strings.HasPrefix(text, "#!ipxe") {
		references = l.pathsInIPXE
	}
	for _, next := range references(withoutComments(text)) {
		found = l.reach(ctx, found, next)
	}
	return found
}

// pathsIn returns the paths on this server that text references, except those with variables.
func (l *linter) pathsIn(text string) []string {
	var paths []string
	for _, m := range l.reference.FindAllStringSubmatch(text, -1) {
		if !strings.ContainsAny(m[1], "$*") && !strings.HasSuffix(m[1], "/") {
			paths = append(paths, strings.TrimRight(m[1], "}"))
		}
	}
	return paths
}

// pathsInIPXE is like pathsIn, but includes the files that iPXE fetches relative to the script.
func (l *linter) pathsInIPXE(text string) []string {
	paths := l.pathsIn(text)
	for _, m := range relativeFile.FindAllStringSubmatch(text, -1) {
		paths = append(paths, "/kickstart/"+m[1])
	}
	return paths
}

// load returns the text served at path and reports a finding if the node could not fetch it.
func (l *linter) load(ctx context.Context, path string) string {
	if text, ok := l.texts[path]; ok {
		return text
	}

	l.texts[path] = ""
	name, isFile := strings.CutPrefix(l.fileOf(path), "kickstarts/")
	if !isFile {
		isEndpoint := path == "/boot/guard.sh" || strings.HasPrefix(path, "/install/") ||
			strings.HasPrefix(path, "/ignition/")
		if !isEndpoint {
			l.report(path, "is not served: put the file into kickstarts/, and request it as /kickstart/NAME")
		}
		return ""
	}
	if strings.Contains(name, anyVersion) {
		return ""
	}

	text, err := renderText(ctx, l.cfg, l.node, name)
	switch {
	case errors.Is(err, syscall.EMLINK):
		l.report(path, "has several hard links, so it is not served: replace the file with a copy")
	case lifecycle.KindOf(err) == lifecycle.NotFound:
		l.report(path, "missing from the boot directory")
	case lifecycle.KindOf(err) == lifecycle.Precondition:
		l.report(path, "%s", lifecycle.CauseText(err))
	case err != nil:
		l.err = cmp.Or(l.err, err)
	case strings.Contains(text, "\r\n"): // a shell would misread the lines that stop the installer
		l.report(path, "has DOS line endings: convert the file, for example with dos2unix")
	}
	l.texts[path] = text
	return text
}

// lintBootScript checks each kernel that a script boots and returns how many there are.
func (l *linter) lintBootScript(ctx context.Context, path string) (kernels int) {
	script := l.texts[path]
	if script != "" && !strings.HasPrefix(script, "#!ipxe") {
		l.report(path, "is not an iPXE script: start it with #!ipxe")
	}
	for _, line := range kernelLine.FindAllString(l.expandSettings(withoutComments(script)), -1) {
		l.lintVariables(path, line)
		named := l.pathsInIPXE(line)
		if slices.ContainsFunc(named, func(p string) bool { return strings.HasPrefix(l.load(ctx, p), "#!ipxe") }) {
			continue // the chained script is checked separately
		}

		kernels++
		if !strings.Contains(line, ticketVariable) {
			l.report(path, "boots a kernel without %[1]s, which the guard needs: add %[1]s to its line", ticketVariable)
		}
		parameters := templateParameter.FindAllStringSubmatch(line, -1)
		for _, m := range parameters {
			l.lintInstallTemplate(ctx, path, l.pathsIn(m[1]))
		}
		if len(parameters) == 0 { // an installer that this package does not know
			l.lintInstallTemplate(ctx, path, named)
		}
	}
	return kernels
}

// setting is a "set" command in an iPXE script.
type setting struct{ name, value string }

var (
	commandSeparator = regexp.MustCompile(`&&|\|\||\n`)
	variable         = regexp.MustCompile(`\$\{([^:{}$]+)(?::\w+)?\}`) // the group is its name
)

func parseSettings(script string) []setting {
	var settings []setting
	for _, command := range commandSeparator.Split(script, -1) {
		if words := strings.Fields(command); len(words) >= 2 && words[0] == "set" {
			name, _, _ := strings.Cut(words[1], ":")
			settings = append(settings, setting{name, strings.Join(words[2:], " ")})
		}
	}
	return settings
}

func (l *linter) hasSeveralValues(name string) bool {
	others := slices.DeleteFunc(slices.Clone(l.settings), func(s setting) bool { return s.name != name })
	return len(slices.Compact(others)) > 1
}

// expandSettings replaces each variable that has only one value.
func (l *linter) expandSettings(script string) string {
	for _, s := range slices.Backward(l.settings) {
		if l.hasSeveralValues(s.name) {
			continue
		}
		script = variable.ReplaceAllStringFunc(script, func(use string) string {
			if variable.FindStringSubmatch(use)[1] == s.name {
				return s.value
			}
			return use
		})
	}
	return script
}

// lintVariables reports the variables with several values that are left in an expanded line.
func (l *linter) lintVariables(path, line string) {
	for _, m := range variable.FindAllStringSubmatch(line, -1) {
		if l.hasSeveralValues(m[1]) {
			l.report(path, "boots with %s, which has several values and so cannot be checked: set it once, "+
				"and choose its value in the template", m[0])
		}
	}
}

// lintInstallTemplate checks that the files at paths, which a boot script references, run the
// guard.
func (l *linter) lintInstallTemplate(ctx context.Context, script string, paths []string) {
	var reached []string
	for _, path := range paths {
		reached = l.reach(ctx, reached, path)
	}

	var all, template string
	for _, path := range reached {
		if text := l.texts[path]; text != "" {
			all += withoutComments(text) + "\n"
			template = cmp.Or(template, path)
			l.lintGuardPlace(path, text)
		}
	}
	l.installs = append(l.installs, all)

	switch {
	case template == "" && slices.ContainsFunc(paths, l.isReportedOrSkipped): // nothing more to report
	case template == "":
		l.report(script, "names no install template that can be checked for the guard: put the template into "+
			"kickstarts/ as a text file, and name it on the kernel line")
	case !strings.Contains(all, "/boot/guard.sh") || !guardBegin.MatchString(all):
		l.report(template, "would erase a disk without permission: fetch /boot/guard.sh, "+
			"and run \"guard.sh begin\" first")
	case !guardDone.MatchString(all):
		l.report(template, "never reports completion: run \"guard.sh done ROOT\" last")
	}
}

func (l *linter) isReportedOrSkipped(path string) bool {
	isAboutPath := func(f bootsrv.Finding) bool { return f.File == l.fileOf(path) }
	return strings.Contains(path, anyVersion) || slices.ContainsFunc(l.findings, isAboutPath)
}

// lintGuardPlace reports a guard that the installer would run too late or ignore.
func (l *linter) lintGuardPlace(path, text string) {
	for _, section := range kickstartSection.FindAllString(withoutComments(text), -1) {
		header, _, _ := strings.Cut(section, "\n")
		words := strings.Fields(header)
		stopsInstaller := words[0] == "%pre" && slices.Contains(words, "--erroronfail")
		if guardBegin.MatchString(section) && !stopsInstaller {
			l.report(path, "would install even if the guard fails: run begin in a %%pre --erroronfail section")
		}
	}

	if !strings.HasPrefix(path, "/boot/fai/") {
		return
	}
	members, err := splitMembers(text)
	if err != nil {
		l.report(path, "%s", err.Error())
		return
	}
	const hook = "hooks/partition.DEFAULT.sh"
	isGuardedHook := func(m member) bool {
		return m.name == hook && m.isExecutable() && guardBegin.MatchString(withoutComments(m.text))
	}
	if guardBegin.MatchString(withoutComments(text)) && !slices.ContainsFunc(members, isGuardedHook) {
		l.report(path, "would partition without the guard: run begin in %s, whose first line must be #!/bin/bash", hook)
	}
}
