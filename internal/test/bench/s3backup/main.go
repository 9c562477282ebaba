// Command s3backup backs up files from an SSH server into an S3 store, verifies that, and tells
// what it needed: in a process of its own, so that its memory is seen apart. It reads its orders
// from standard input, and responds on standard output.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/internal/test/bench/cores"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// request are what standard input holds, as JSON.
type request struct {
	Addr, Dir, Path, Cipher        string // Dir has the key and known_hosts; Path is backed up, relative to /
	Endpoint, Bucket, User, Secret string
}

// Credential returns the store's credential.
func (r request) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: r.User, Password: lifecycle.NewSecret(r.Secret)}, nil
}

// result is what standard output gets.
type result struct {
	Bytes               int64   // of the plain tar
	Put                 float64 // seconds that the same files take into the store alone
	PutWork, StreamWork float64 // seconds of all cores, for all programs
	Stream, ReadBack    float64 // seconds
	PeakMiB             float64
}

func main() {
	profile := flag.String("profile", "", "file for a processor profile")
	flag.Parse()
	if err := runBenchmarkFromStdin(*profile); err != nil {
		log.Fatal(err)
	}
}

// runBenchmarkFromStdin reads the orders, and responds.
func runBenchmarkFromStdin(profile string) error {
	if profile != "" {
		f, err := os.Create(profile)
		if err != nil {
			return err
		}
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	var o request
	if err := json.NewDecoder(os.Stdin).Decode(&o); err != nil {
		return err
	}
	a, err := measureBackup(o)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(a)
}

// measureBackup takes the backup through the node's own script, as ncn.Backup does.
func measureBackup(o request) (a result, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	runner := sshrun.New(sshrun.Config{
		KeyFile: o.Dir + "/id", KnownHosts: o.Dir + "/known_hosts", Ciphers: []string{o.Cipher},
	})
	defer func() { err = errors.Join(err, runner.Close()) }()
	store := s3store.New(s3store.Config{
		Endpoint: o.Endpoint, Bucket: o.Bucket, PathStyle: true, PlainHTTP: true, Credentials: o,
	})
	idle := cores.BusySeconds()
	put, err := measureDirectUpload(ctx, store, "/"+o.Path)
	if err != nil {
		return a, err
	}
	began, busy := time.Now(), cores.BusySeconds()
	info := backup.Info{Host: "ncn-w001", Run: fmt.Sprintf("bench-%d", os.Getpid()), Created: began}
	prefix := backup.Prefix(info.Host, began, info.Run)
	m, err := backup.Create(ctx, store, prefix, info, func(ctx context.Context, tar io.Writer) ([]string, error) {
		_, err := runner.Run(ctx, lifecycle.Node{Name: info.Host, Addr: o.Addr}, lifecycle.Command{
			Name: "ncn.backup", Script: ncn.Scripts()["ncn.backup"], Args: []string{"1", o.Path}, Stdout: tar,
		})
		return nil, err
	})
	if err != nil {
		return a, err
	}
	created, worked := time.Now(), cores.BusySeconds()
	if _, err := backup.Verify(ctx, store, prefix); err != nil {
		return a, err
	}
	a = result{
		Bytes: m.Bytes, Put: put, PutWork: busy - idle, StreamWork: worked - busy,
		Stream: created.Sub(began).Seconds(), ReadBack: time.Since(created).Seconds(),
	}
	a.PeakMiB, err = peakRSS()
	return a, errors.Join(err, backup.Remove(ctx, store, prefix))
}

// measureDirectUpload stores the files of a directory as one object, and returns how long that
// takes.
func measureDirectUpload(ctx context.Context, store backup.Store, dir string) (seconds float64, err error) {
	names, err := filepath.Glob(dir + "/*")
	if err != nil {
		return 0, err
	}
	var files []io.Reader
	for _, name := range names {
		f, err := os.Open(name)
		if err != nil {
			return 0, err
		}
		defer f.Close()
		files = append(files, f)
	}
	key := fmt.Sprintf("alone/%d", os.Getpid())
	began := time.Now()
	err = store.Put(ctx, key, io.MultiReader(files...))
	seconds = time.Since(began).Seconds()
	return seconds, errors.Join(err, store.Delete(ctx, key))
}

// peakRSS is the most memory that this process ever had, in MiB (proc_pid_status(5), VmHWM).
func peakRSS() (float64, error) {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0, err
	}
	var kib float64
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(rest, &kib)
	return kib / 1024, err
}
