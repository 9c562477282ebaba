package fakes_test

import (
	"testing"

	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/fakes"
)

func TestBackupsConform(t *testing.T) {
	cluster := fakes.New(fakes.Layout{})
	backuptest.Run(t.Context(), t, cluster.Backups(), backuptest.Config{})
}
