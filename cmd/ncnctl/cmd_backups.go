package main

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// backupsCmd also works for nodes that are no longer in the inventory.
type backupsCmd struct {
	Host   string `arg:"" name:"node" type:"lowercase" help:"Name of the node, or NODE.rescue for its rescue copies."`
	From   string `placeholder:"BACKUP" help:"Backup to use. Default: all, or the default backup with --unpack."`
	Verify bool   `xor:"action" help:"Read each backup and verify its checksums."`
	Unpack string `xor:"action" type:"path" placeholder:"DIR" help:"Extract a backup into this empty directory."`
}

// Help shows examples.
func (*backupsCmd) Help() string {
	return "A restore uses the backup marked as the default. A partial backup is missing some of the node's files. " +
		"An empty backup has no files, only metadata such as the node's labels and image. " +
		"Neither counts toward the number of backups to keep.\n\n" +
		"The directories under IN USE were in use or changing while they were copied, and may be inconsistent. " +
		"-o wide shows the full backup names to use with --from.\n\n" +
		formatExamples("backups ncn-w001 --verify", "backups ncn-w001 --unpack /tmp/files", "backup ncn-w001")
}

// backupEntry is a backup, with its verdict if it was verified.
type backupEntry struct {
	Prefix  string    `json:"prefix"`
	Run     string    `json:"run"`
	Time    time.Time `json:"time"`
	Bytes   int64     `json:"bytes"`             // size of the archive
	Default bool      `json:"default,omitempty"` // the newest backup that has the node's files
	Partial bool      `json:"partial,omitempty"` // is missing some of the node's files
	Empty   bool      `json:"empty,omitempty"`   // only a record, without files
	InUse   []string  `json:"inUse,omitempty"`   // directories whose copy may be inconsistent
	Verdict string    `json:"verdict,omitempty"`
	Reason  string    `json:"reason,omitempty"`

	isRescueCopy bool
}

func (e backupEntry) withManifest(m backup.Manifest) backupEntry {
	e.Partial, e.Empty, e.InUse = m.Partial, m.IsEmpty(), m.InUse
	return e
}

// formatStatus returns a text such as "good, default", or "" if there is nothing to say.
func (e backupEntry) formatStatus() string {
	words := []string{e.Verdict}
	if e.isRescueCopy {
		return joinNonEmpty(", ", e.Verdict, "rescue copy")
	}
	if e.Empty {
		words = append(words, "empty")
	} else if e.Partial {
		words = append(words, "partial")
	}
	if e.Default {
		words = append(words, "default")
	}
	return joinNonEmpty(", ", words...)
}

// Run lists the backups, newest first. With --verify, an unusable backup is an error.
func (c *backupsCmd) Run(ctx context.Context, a *app, s *sitefile.Site) error {
	if s.NCN.Backups == nil {
		return errNoStore()
	}
	if _, err := s.NCN.CheckBackupStore(ctx); errors.Is(err, lifecycle.Precondition) {
		return err // other errors may come from the journal, and must not block access to the backups
	}
	if c.Unpack != "" {
		return c.unpackBackup(ctx, a, s)
	}

	entries, err := c.listBackups(ctx, s)
	if err != nil {
		return err
	}
	if len(entries) == 0 {
		a.stderr.printf("%s has no such backup", c.Host)
	}

	err = a.printInOutputFormat(map[string]any{"node": c.Host, "backups": entries}, func() { a.printBackups(entries) })
	if err != nil {
		return err
	}
	err = c.verificationError(entries)
	if err != nil && backup.CheckEncryption(ctx, s.NCN.Backups, c.Host) != nil { // a new backup would fail too
		return err
	}
	return errorWithAdvice(err, a.formatNcnctlCommand("backup", c.Host))
}

// verificationError returns an error if --verify has found an unusable backup, or no files at all.
func (c *backupsCmd) verificationError(entries []backupEntry) error {
	for _, e := range entries {
		if e.Reason != "" {
			return lifecycle.Internal.Errorf("backup %s cannot be used: %s", e.Prefix, e.Reason)
		}
	}

	hasFiles := slices.ContainsFunc(entries, func(e backupEntry) bool { return !e.Empty })
	if c.Verify && !hasFiles {
		return lifecycle.NotFound.Errorf("there is no backup with files of %s to verify", c.Host)
	}
	return nil
}

func (a *app) printBackups(entries []backupEntry) {
	if len(entries) == 0 {
		return
	}

	rows := [][]string{{"AGE", "TIME", "SIZE", "RUN", "BACKUP", "STATUS", "IN USE"}}
	for _, e := range entries {
		rows = append(rows, []string{
			formatAge(e.Time), formatTime(e.Time), formatBytes(e.Bytes), e.Run, e.Prefix, e.formatStatus(),
			strings.Join(e.InUse, ", "),
		})
	}
	a.printListing(rows, "TIME", "BACKUP")

	unusable := slices.DeleteFunc(slices.Clone(entries), func(e backupEntry) bool { return e.Reason == "" })
	for _, e := range unusable {
		if e.Reason != unusable[0].Reason { // the command's error gives the first reason
			a.stdout.printBlankLine()
			a.stdout.printField(e.Prefix, e.Reason)
		}
	}
	if !a.isWide() {
		a.stderr.printf("Use -o wide to see the full names of the backups.")
	}
}

func (c *backupsCmd) listBackups(ctx context.Context, s *sitefile.Site) ([]backupEntry, error) {
	all, err := backup.List(ctx, s.NCN.Backups, c.Host)
	if err != nil {
		return nil, err
	}
	var opts []backup.Option
	if c.Verify {
		opts = nodeBackupOptions(ctx, s, c.Host)
	}

	entries := []backupEntry{}
	defaultPrefix, _ := s.NCN.FindBackup(ctx, c.Host) // on error, no backup is marked as the default
	for _, b := range all {
		if c.From != "" && b.Prefix != c.From {
			continue
		}

		e, err := c.readEntry(ctx, s.NCN.Backups, b, opts)
		if err != nil {
			return nil, err
		}
		e.Default = b.Prefix == defaultPrefix
		e.isRescueCopy = strings.HasSuffix(c.Host, ncn.RescueSuffix)
		entries = append(entries, e)
	}
	return entries, nil
}

// readEntry describes a backup. Damage is reported only with --verify.
func (c *backupsCmd) readEntry(
	ctx context.Context, store backup.Store, b backup.Summary, opts []backup.Option,
) (backupEntry, error) {
	e := backupEntry{Prefix: b.Prefix, Run: b.Run, Time: b.Time, Bytes: b.ArchiveBytes}
	if c.Verify {
		m, err := backup.Verify(ctx, store, b.Prefix, opts...)
		if err == nil {
			e.Verdict = "good"
			return e.withManifest(m), nil
		}
		if !errors.Is(err, lifecycle.Precondition) {
			return e, err
		}
		e.Verdict, e.Reason = "unusable", formatCause(err, c.Host)
	}

	if m, err := backup.LoadManifest(ctx, store, b.Prefix); err == nil {
		e = e.withManifest(m)
	}
	return e, nil
}

func (c *backupsCmd) unpackBackup(ctx context.Context, a *app, s *sitefile.Site) error {
	prefix := c.From
	if prefix == "" {
		var err error
		if prefix, err = s.NCN.FindBackup(ctx, c.Host); err != nil {
			return err
		}
	}
	opts := nodeBackupOptions(ctx, s, c.Host)
	m, err := backup.Verify(ctx, s.NCN.Backups, prefix, opts...)
	if err != nil {
		return err
	}
	written, err := backup.Extract(ctx, s.NCN.Backups, prefix, c.Unpack, append(opts, backup.Verified(m))...)
	if err != nil {
		return err
	}

	rows := [][]string{{"MODE", "BYTES", "PATH"}}
	isWritten := map[string]bool{}
	for _, e := range written {
		rows = append(rows, []string{e.Mode.String(), strconv.FormatInt(e.Size, 10), e.Path})
		isWritten[e.Path] = true
	}
	var skippedLinks []backup.Entry
	for _, e := range m.Entries {
		if e.Link != "" && !isWritten[e.Path] {
			skippedLinks = append(skippedLinks, e)
		}
	}
	a.stderr.printf("%s unpacked into %s; the node was not touched", prefix, c.Unpack)
	data := map[string]any{"node": c.Host, "backup": prefix, "dir": c.Unpack, "entries": written}
	if len(skippedLinks) > 0 {
		data["skippedLinks"] = skippedLinks
	}
	return a.printInOutputFormat(data, func() {
		a.stdout.printTable(rows)
		for _, e := range skippedLinks {
			a.stdout.printf("Skipped link: %s -> %s", e.Path, e.Link)
		}
	})
}

// nodeBackupOptions returns the options for reading a node's backups. Backups are needed most when
// services are down, so if the inventory fails, it falls back to the options common to all nodes.
func nodeBackupOptions(ctx context.Context, s *sitefile.Site, host string) []backup.Option {
	node, err := s.NCN.Inventory.Node(ctx, host)
	if err != nil {
		node = lifecycle.Node{Name: host}
	}
	return s.NCN.BackupOptionsOf(node)
}
