package main

import (
	"cmp"

	"github.com/ncnkit/lifecycle/examples/site"
)

type initCmd struct {
	Kind    string `arg:"" optional:"" enum:"csm,kubernetes,slurm" default:"csm" help:"One of ${enum}. Default: csm."`
	Cluster string `placeholder:"NAME" help:"Name of the cluster, which confirmations ask for. Default: the kind."`
}

// Help shows examples.
func (*initCmd) Help() string {
	return "The file is that of --site. An existing file is never replaced.\n\n" + formatExamples(
		"init csm --cluster eniac",
		"init slurm --site /etc/ncnctl/site.yaml",
	)
}

// Run writes the site file.
func (c *initCmd) Run(a *app) error {
	if err := site.WriteTemplateFile(a.Site, c.Kind, cmp.Or(c.Cluster, c.Kind)); err != nil {
		return errorWithAdvice("", err, a.formatNcnctlCommand("init", "--help"))
	}
	a.printToStderr("wrote %s; read its comments\nnext: %s", a.Site, a.formatNcnctlCommand("doctor"))
	return nil
}
