package services

import (
	_ "embed"

	"github.com/ncnkit/lifecycle"
)

//go:embed scripts/pull-image.sh
var pullImageScript string

// PullImageScript returns the program that [PullImages] runs on nodes, as the command
// "ncn.pull-image".
func PullImageScript() string { return pullImageScript }

func pullImageCommand(image string) lifecycle.Command {
	return lifecycle.Command{Name: "ncn.pull-image", Script: pullImageScript, Args: []string{image}}
}
