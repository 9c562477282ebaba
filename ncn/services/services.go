package services

import (
	"context"
	"regexp"
)

// Configuration is the part of the configuration service (CFS) that a rebuild needs.
type Configuration interface {
	// Component returns the state of a node's configuration. NotFound: the service does not know
	// the node.
	Component(ctx context.Context, xname string) (Component, error)
	// CheckConfiguration returns NotFound if the service has no configuration of that name.
	CheckConfiguration(ctx context.Context, name string) error
	// SetDesired sets a node's desired configuration. An enabled node is configured at once, and
	// any other after its next boot.
	SetDesired(ctx context.Context, xname, name string, enabled bool) error
}

var configurationName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+-]{0,254}$`)

// IsConfigurationName reports whether name consists of letters, digits and . _ + -, and so is safe
// in a path.
func IsConfigurationName(name string) bool { return configurationName.MatchString(name) }

// Component is the state of a node's configuration.
type Component struct {
	Status  ComponentStatus
	Enabled bool
	Desired string // the name of the desired configuration; "" means none
	Errors  int    // failed attempts
}

// ComponentStatus is the status of a node's configuration.
type ComponentStatus string

// The statuses (CFS API, "configurationStatus").
const (
	Unconfigured    ComponentStatus = "unconfigured"
	Configuring     ComponentStatus = "pending"
	FailedConfig    ComponentStatus = "failed"
	FullyConfigured ComponentStatus = "configured"
)

// Projection is the part of the content projection service (CPS) that a rebuild needs.
type Projection interface {
	// Projectors returns the pods that project content on these nodes; no node means all. NotFound:
	// the site has no such service.
	Projectors(ctx context.Context, nodes ...string) ([]Projector, error)
	// Project asks the service to start a projector on the node.
	Project(ctx context.Context, node string) error
}

// Projector is a pod that projects content.
type Projector struct {
	Node, Pod, State string
}
