// Command s3backup backs up files from an SSH server to an S3 store, and verifies the backup. It is
// a separate process, so that its memory can be measured. It reads a JSON request from standard
// input, and prints its measurements as JSON.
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

// request describes the source and the destination of the backup.
type request struct {
	Addr, Dir, Path, Cipher        string // Dir has the key and known_hosts; Path is backed up, relative to /
	Endpoint, Bucket, User, Secret string
}

// Credential returns the store's credential.
func (r request) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: r.User, Password: lifecycle.NewSecret(r.Secret)}, nil
}

// result holds the measurements.
type result struct {
	Bytes               int64   // size of the plain tar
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

	var req request
	if err := json.NewDecoder(os.Stdin).Decode(&req); err != nil {
		return err
	}

	res, err := measureBackup(req)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(res)
}

// measureBackup takes the backup through the node's own script, as ncn.Backup does.
func measureBackup(req request) (res result, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	runner := sshrun.New(sshrun.Config{
		KeyFile: req.Dir + "/id", KnownHosts: req.Dir + "/known_hosts", Ciphers: []string{req.Cipher},
	})
	defer func() { err = errors.Join(err, runner.Close()) }()
	store := s3store.New(s3store.Config{
		Endpoint: req.Endpoint, Bucket: req.Bucket, PathStyle: true, PlainHTTP: true, Credentials: req,
	})

	idle := cores.BusySeconds()
	put, err := measureDirectUpload(ctx, store, "/"+req.Path)
	if err != nil {
		return res, err
	}

	began, busy := time.Now(), cores.BusySeconds()
	info := backup.Info{Host: "ncn-w001", Run: fmt.Sprintf("bench-%d", os.Getpid()), Created: began}
	prefix := backup.Prefix(info.Host, began, info.Run)
	writeTar := func(ctx context.Context, tar io.Writer) ([]string, error) {
		_, err := runner.Run(ctx, lifecycle.Node{Name: info.Host, Addr: req.Addr}, lifecycle.Command{
			Name: "ncn.backup", Script: ncn.Scripts()["ncn.backup"], Args: []string{"1", req.Path}, Stdout: tar,
		})
		return nil, err
	}
	manifest, err := backup.Create(ctx, store, prefix, info, writeTar)
	if err != nil {
		return res, err
	}

	created, worked := time.Now(), cores.BusySeconds()
	if _, err := backup.Verify(ctx, store, prefix); err != nil {
		return res, err
	}

	res = result{
		Bytes: manifest.Bytes, Put: put, PutWork: busy - idle, StreamWork: worked - busy,
		Stream: created.Sub(began).Seconds(), ReadBack: time.Since(created).Seconds(),
	}
	res.PeakMiB, err = peakRSS()
	return res, errors.Join(err, backup.Remove(ctx, store, prefix))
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

// peakRSS returns this process's peak memory in MiB (VmHWM in proc_pid_status(5)).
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
