package main

import (
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"sigs.k8s.io/yaml"
)

// ruleDelete matches the words with which errors of package kube name the rule that --drain-delete sets.
var ruleDelete = regexp.MustCompile(`give (the namespace|namespace \S+) the rule delete with a reason`)

// missingTransports matches the words with which package ncn names the transports that a site lacks.
var missingTransports = regexp.MustCompile(`Site\.\w+( and Site\.\w+)* is nil; set it`)

// nameSiteFields replaces the names of missing transports with the fields of the site file.
func nameSiteFields(s string) string {
	return missingTransports.ReplaceAllStringFunc(s, func(match string) string {
		return "this needs " + strings.NewReplacer(
			"Site.BSS", "gateway", "Site.Checks", "gateway", "Site.Power", "nodes.NAME.bmc", "Site.Backups", "backups",
			"Site.Etcd", "etcd", "Site.Credentials", "credentials", "is nil; set it", "in the site file",
		).Replace(match)
	})
}

// clean replaces all characters that could control a terminal, because texts come from nodes and services. clean also replaces
// the name of a rule of package kube with the name of this program's flag.
func clean(s string) string {
	s = ruleDelete.ReplaceAllString(nameSiteFields(s), "give --drain-delete NAMESPACE=BECAUSE (drain: --delete)")
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == '\t':
			return ' '
		case !unicode.IsPrint(r):
			return '\uFFFD'
		}
		return r
	}, s)
}

// table prints rows with aligned columns. The first row is the head.
func table(w io.Writer, rows [][]string, paint func(row, col int, cell string) string) {
	var widths []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			row[i] = clean(cell)
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
	}
	for r, row := range rows {
		var b strings.Builder
		for i, cell := range row {
			pad := ""
			if i < len(row)-1 {
				pad = strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)+2)
			}
			if paint != nil {
				cell = paint(r, i, cell)
			}
			b.WriteString(cell + pad)
		}
		fmt.Fprintln(w, strings.TrimRight(b.String(), " "))
	}
}

// states colours the cells that have a state, unless the user wants no colours.
func (a *app) states(row, _ int, cell string) string {
	code := ""
	switch cell {
	case "done", "found", "good":
		code = "32"
	case "open", "canceled", "skipped", "begun":
		code = "33"
	case "failed", "refused", "unknown", "needs-human", "damaged", "unusable":
		code = "31"
	}
	if !a.color || row == 0 || code == "" {
		return cell
	}
	return "\x1b[" + code + "m" + cell + "\x1b[0m"
}

// data prints a value as JSON or YAML.
func (a *app) data(v any) error {
	if a.Output == "yaml" {
		text, err := yaml.Marshal(v)
		if err == nil {
			_, err = a.stdout.Write(text)
		}
		return err
	}
	enc := json.NewEncoder(a.stdout)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

func stamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}

func took(d time.Duration) string {
	if d < time.Minute {
		return fmt.Sprintf("%.1fs", d.Seconds())
	}
	return d.Round(time.Second).String()
}

// bytesText returns a size in powers of ten, like the sizes that are printed on disks.
func bytesText(n int64) string {
	switch {
	case n >= 1e12:
		return fmt.Sprintf("%.1f TB", float64(n)/1e12)
	case n >= 1e9:
		return fmt.Sprintf("%.1f GB", float64(n)/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.1f MB", float64(n)/1e6)
	}
	return fmt.Sprintf("%d bytes", n)
}
