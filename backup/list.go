package backup

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Summary is one complete backup in a listing.
type Summary struct {
	Prefix       string
	Host         string
	Run          string
	Time         time.Time // time in the prefix, in UTC
	ArchiveBytes int64     // size in the store, including archives of unfinished attempts
}

// List returns the complete backups of host, newest first, without reading them: use [Verify] to
// check a backup. Other objects are ignored. Errors: Invalid for bad arguments, and those of the
// store.
func List(ctx context.Context, store Store, host string) ([]Summary, error) {
	all, err := listBackups(ctx, store, host)
	return all, lifecycle.Wrap(err, host)
}

// Latest returns the newest complete backup of host, or a NotFound error. Other errors are those of
// [List].
func Latest(ctx context.Context, store Store, host string) (Summary, error) {
	all, err := listBackups(ctx, store, host)
	if err != nil {
		return Summary{}, lifecycle.Wrap(err, host)
	}
	if len(all) == 0 {
		err := lifecycle.NotFound.Errorf("there is no complete backup of %s: take a backup first", host)
		return Summary{}, lifecycle.Wrap(err, host)
	}
	return all[0], nil
}

// listHostObjects returns the objects of all backups of host.
func listHostObjects(ctx context.Context, store Store, host string) ([]Object, error) {
	if store == nil {
		return nil, errNilStore()
	}
	if err := lifecycle.CheckName(host); err != nil {
		return nil, err
	}
	return store.List(ctx, rootPrefix+"/"+host+"/")
}

func listBackups(ctx context.Context, store Store, host string) ([]Summary, error) {
	objects, err := listHostObjects(ctx, store, host)
	if err != nil {
		return nil, err
	}

	var all []Summary
	for _, stored := range groupByBackup(objects) {
		if !stored.hasManifest || len(stored.archives) == 0 {
			continue
		}
		summary := Summary{Prefix: stored.Prefix, Host: stored.host, Run: stored.run, Time: stored.time}
		for _, o := range stored.archives {
			summary.ArchiveBytes += o.Size
		}
		all = append(all, summary)
	}
	return all, nil
}
