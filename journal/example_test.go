package journal_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Two programs on one machine share a directory. The second program is refused, with an error that
// names the owner of the target.
func ExampleNewDir() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "journal")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	first := journal.NewDir(filepath.Join(dir, "lifecycle"))
	lease, err := first.Acquire(ctx, "ncn-w001", "rebuild-1", "alice@ncn-m001 pid 7")
	if err != nil {
		log.Fatal(err)
	}
	defer first.Release(ctx, lease)

	second := journal.NewDir(filepath.Join(dir, "lifecycle"))
	_, err = second.Acquire(ctx, "ncn-w001", "rebuild-2", "bob@ncn-m001 pid 8")
	var held *lifecycle.LockedError
	if errors.Is(err, lifecycle.Conflict) && errors.As(err, &held) {
		fmt.Println(held)
	}
	// Output: ncn-w001 is held by alice@ncn-m001 pid 7 for run rebuild-1
}

// A test kills a process, and another one takes its run over.
func ExampleMemory_Process() {
	ctx := context.Background()
	store := journal.NewMemory()
	a, b := store.Process("a"), store.Process("b")
	if _, err := a.Acquire(ctx, "ncn-w001", "rebuild-1", ""); err != nil {
		log.Fatal(err)
	}

	a.Kill()
	lease, err := b.Acquire(ctx, "ncn-w001", "rebuild-1", "")
	fmt.Println(lease.Owner, lease.Epoch, err)
	// Output: b 2 <nil>
}
