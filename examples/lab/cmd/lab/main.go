// Lab runs a fake cluster on loopback, to try ncnctl and other programs on, until Ctrl-C.
//
//	go run ./lab/cmd/lab --dir /tmp/lab
//	go run ./lab/cmd/lab check --dir /tmp/lab    # was an invariant of the library broken?
package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/alecthomas/kong"
	"github.com/google/renameio/v2"

	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/fakes"
)

type serveFlags struct {
	Dir       string        `help:"Directory for the lab's files." required:"" type:"path" placeholder:"DIR"`
	BSS       string        `name:"bss" help:"Dump of a site's boot parameters; needs --sls." type:"existingfile" placeholder:"FILE"`
	SLS       string        `name:"sls" help:"Dump of a site's management nodes." type:"existingfile" placeholder:"FILE"`
	Masters   int           `help:"Number of masters. Default: three nodes of each role." placeholder:"N"`
	Workers   int           `help:"Number of workers." placeholder:"N"`
	Storage   int           `help:"Number of storage nodes." placeholder:"N"`
	Redfish   bool          `help:"Use BMCs that also speak Redfish. Programs then try Redfish before IPMI."`
	Release   fakes.Release `help:"Release of CSM: 1.2, 1.4, 1.6 or 1.7." default:"1.6"`
	Stock     bool          `help:"Keep access as CSM does: TLS from a private CA, Secrets, SCSD, S3 and locked BMCs."`
	Speed     float64       `help:"Speed of the lab's machines, compared with real ones." default:"100"`
	ReadyFile string        `help:"File that receives the path of the site file when the lab is ready." type:"path" placeholder:"FILE"`
	Verbose   bool          `help:"Log what happens to the machines." short:"v"`
}

func main() {
	var commands struct {
		Serve serveFlags `cmd:"" default:"withargs" help:"Run the lab until Ctrl-C. This is the default command."`
		Check checkFlags `cmd:"" help:"Ask a running lab whether an invariant of the library was broken."`
	}
	parsed := kong.Parse(&commands, kong.Description("Runs a cluster on loopback to try things on."))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if parsed.Command() == "check" {
		err = commands.Check.checkInvariants(ctx, os.Stdout)
	} else {
		err = commands.Serve.serveLab(ctx, os.Stdout, os.Stderr)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "lab:", err)
		os.Exit(1)
	}
}

// serveLab runs the lab until ctx ends.
func (f *serveFlags) serveLab(ctx context.Context, out, log io.Writer) error {
	level := slog.LevelWarn
	if f.Verbose {
		level = slog.LevelInfo
	}
	l, err := lab.Start(ctx, lab.Config{
		Dir: f.Dir, BSS: f.BSS, SLS: f.SLS, Masters: f.Masters, Workers: f.Workers, Storage: f.Storage,
		Release: f.Release, Stock: f.Stock, Redfish: f.Redfish, Speed: f.Speed,
		Log: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: level})),
	})
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "The lab is up. In another terminal:\n")
	for _, command := range []string{
		"nodes", "rebuild ncn-w001 --dry-run", "rebuild ncn-w001", "jobs", "logs ncn-w001",
	} {
		fmt.Fprintf(out, "  ncnctl --site %s %s\n", l.SiteFile(), command)
	}
	kubernetes, storage := l.Cluster().Release().NextImages()
	fmt.Fprintf(out, "  ncnctl --site %s upgrade --all --image %s:%s --storage-image %s:%s\n",
		l.SiteFile(), kubernetes.Path, kubernetes.Version, storage.Path, storage.Version)
	fmt.Fprintf(out, "  kubectl --kubeconfig %s get nodes\nCtrl-C ends it.\n",
		filepath.Join(filepath.Dir(l.SiteFile()), "kubeconfig"))
	if f.ReadyFile != "" {
		err = renameio.WriteFile(f.ReadyFile, []byte(l.SiteFile()+"\n"), 0o600)
	}
	if err == nil {
		<-ctx.Done()
	}
	if closed := l.Close(); err == nil {
		err = closed
	}
	return err
}
