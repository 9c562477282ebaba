package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/examples/site"
)

// backupsCmd has the commands about backups. They also work for nodes that are gone.
type backupsCmd struct {
	List     backupsListCmd     `cmd:"" help:"List the backups of a node, newest first."`
	Verify   backupsVerifyCmd   `cmd:"" help:"Read backups of a node completely, and check them."`
	Rehearse backupsRehearseCmd `cmd:"" help:"Unpack a backup into an empty directory, to rehearse a restore."`
}

// openWithBackups loads the site file, and refuses a site that keeps no backups.
func (a *app) openWithBackups() (*site.Site, error) {
	s, err := a.open()
	if err == nil && s.NCN.Backups == nil {
		s.Close()
		return nil, failed("read the backups", refuse("", "the site keeps no backups: set backups or s3 in the site file"))
	}
	return s, err
}

type backupsListCmd struct {
	Host string `arg:"" help:"Name of the node."`
}

// Run lists the backups.
func (c *backupsListCmd) Run(ctx context.Context, a *app) error {
	s, err := a.openWithBackups()
	if err != nil {
		return err
	}
	defer s.Close()
	list, err := backup.List(ctx, s.NCN.Backups, c.Host)
	if err != nil {
		return failed("list the backups of "+c.Host, err)
	}
	if a.Output != "table" {
		type entry struct {
			Prefix string `json:"prefix"`
			Run    string `json:"run"`
			Time   string `json:"time"`
			Bytes  int64  `json:"bytes"` // of the archive
		}
		all := []entry{}
		for _, b := range list {
			all = append(all, entry{b.Prefix, b.Run, b.Time.UTC().Format("2006-01-02T15:04:05Z"), b.ArchiveBytes})
		}
		return a.data(map[string]any{"node": c.Host, "backups": all})
	}
	if len(list) == 0 {
		a.say("%s has no backup", clean(c.Host))
		return nil
	}
	rows := [][]string{{"TIME", "RUN", "SIZE", "BACKUP"}}
	for _, b := range list {
		rows = append(rows, []string{stamp(b.Time), b.Run, bytesText(b.ArchiveBytes), b.Prefix})
	}
	table(a.stdout, rows, nil)
	return nil
}

// pick is a backup of a node.
type pick struct {
	Host string `arg:"" help:"Name of the node."`
	From string `help:"Prefix of the backup in the store. Default: the latest backup." placeholder:"PREFIX"`
}

func (p pick) prefix(ctx context.Context, store backup.Store) (string, error) {
	if p.From != "" {
		return p.From, nil
	}
	latest, err := backup.Latest(ctx, store, p.Host)
	return latest.Prefix, err
}

type backupsVerifyCmd struct {
	pick
	All bool `help:"Verify all backups of the node."`
}

// judged is the verdict on one backup.
type judged struct {
	Backup  string `json:"backup"`
	Verdict string `json:"verdict"`
	Entries int    `json:"entries"`
	Bytes   int64  `json:"bytes"` // of the plain tar
	Why     string `json:"why,omitempty"`
}

// Run verifies backups. After all backups are verified, Run returns an error if one of them cannot be used, for example because
// the backup is damaged or the site has no key for the backup.
func (c *backupsVerifyCmd) Run(ctx context.Context, a *app) error {
	what := "verify the backups of " + c.Host
	s, err := a.openWithBackups()
	if err != nil {
		return err
	}
	defer s.Close()
	prefixes, err := c.prefixes(ctx, s.NCN.Backups)
	if err != nil {
		return failed(what, err)
	}
	opts := backupOptions(ctx, s, c.Host)
	all := []judged{}
	unusable := 0
	for _, prefix := range prefixes {
		m, err := backup.Verify(ctx, s.NCN.Backups, prefix, opts...)
		j := judged{Backup: prefix, Verdict: "good", Entries: len(m.Entries), Bytes: m.Bytes}
		switch {
		case errors.Is(err, lifecycle.Precondition):
			j.Verdict, j.Why = "unusable", reason(err)
			unusable++
		case err != nil:
			return failed(what, err)
		}
		all = append(all, j)
	}
	if err := a.showJudged(c.Host, all); err != nil || unusable == 0 {
		return err
	}
	err = lifecycle.Errorf(lifecycle.Internal, "", "", "%d of %d backups cannot be used", unusable, len(all))
	return failed(what, err, a.command("backup", c.Host)+"   (makes a new one)")
}

// backupOptions returns the options for reading backups of a node. If the inventory does not answer, backupOptions returns the
// options that hold for all nodes, because people need backups just when services are down.
func backupOptions(ctx context.Context, s *site.Site, host string) []backup.Option {
	node, err := s.NCN.Inventory.Node(ctx, host)
	if err != nil {
		node = lifecycle.Node{Name: host}
	}
	return s.NCN.BackupOptionsOf(node)
}

func (c *backupsVerifyCmd) prefixes(ctx context.Context, store backup.Store) ([]string, error) {
	if !c.All {
		prefix, err := c.prefix(ctx, store)
		return []string{prefix}, err
	}
	list, err := backup.List(ctx, store, c.Host)
	var prefixes []string
	for _, b := range list {
		prefixes = append(prefixes, b.Prefix)
	}
	if err == nil && len(list) == 0 {
		err = lifecycle.Errorf(lifecycle.NotFound, "", c.Host, "there is no backup of %s", c.Host)
	}
	return prefixes, err
}

func (a *app) showJudged(host string, all []judged) error {
	if a.Output != "table" {
		return a.data(map[string]any{"node": host, "backups": all})
	}
	rows := [][]string{{"BACKUP", "VERDICT", "ENTRIES", "SIZE", "WHY"}}
	for _, j := range all {
		why := j.Why
		if why == "" {
			why = "-"
		}
		rows = append(rows, []string{j.Backup, j.Verdict, fmt.Sprint(j.Entries), bytesText(j.Bytes), why})
	}
	table(a.stdout, rows, a.states)
	return nil
}

type backupsRehearseCmd struct {
	pick
	Dir string `arg:"" help:"Empty or new directory." type:"path"`
}

// Run unpacks a backup.
func (c *backupsRehearseCmd) Run(ctx context.Context, a *app) error {
	what := "rehearse a restore of " + c.Host
	s, err := a.openWithBackups()
	if err != nil {
		return err
	}
	defer s.Close()
	prefix, err := c.prefix(ctx, s.NCN.Backups)
	if err != nil {
		return failed(what, err)
	}
	written, err := backup.Extract(ctx, s.NCN.Backups, prefix, c.Dir, backupOptions(ctx, s, c.Host)...)
	if err != nil {
		return failed(what, err)
	}
	if a.Output != "table" {
		return a.data(map[string]any{"node": c.Host, "backup": prefix, "dir": c.Dir, "entries": written})
	}
	rows := [][]string{{"MODE", "SIZE", "PATH"}}
	for _, e := range written {
		rows = append(rows, []string{e.Mode.String(), bytesText(e.Size), e.Path})
	}
	table(a.stdout, rows, nil)
	a.say("%s unpacked into %s; the node was not touched", prefix, clean(c.Dir))
	return nil
}
