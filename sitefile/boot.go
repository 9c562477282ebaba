package sitefile

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/gitsource"
	"github.com/ncnkit/lifecycle/bootsrv/hsmnodes"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
	"github.com/ncnkit/lifecycle/bootsrv/yamlnodes"
	"github.com/ncnkit/lifecycle/internal/textfile"
)

// Boot configures the endpoints that booting nodes call. They have their own listener, because they
// do not require a token.
type Boot struct {
	Listen string `json:"listen"`
	Root   string `json:"root"`  // directory with kickstarts/, clientpkgs/, ignition/ and install/
	Nodes  string `json:"nodes"` // directory of YAML files with nodes and groups
	// hosts from which Ignition configs are fetched, over https and from git
	Sources  []string       `json:"sources,omitempty"`
	Private  []netip.Prefix `json:"private,omitempty"`  // addresses of such hosts that are not public
	Password string         `json:"password,omitempty"` // file with the hash that /install/password compares with

	TrustHeaders bool `json:"trustHeaders,omitempty"` // see bootsrv.Config
}

// BuildServerConfig returns the configuration for [bootsrv.New], and the nodes. Load the nodes
// before the server starts.
func (b Boot) BuildServerConfig(ctx context.Context, log *slog.Logger) (bootsrv.Config, *yamlnodes.Nodes, error) {
	nodes := yamlnodes.New(yamlnodes.Config{Dir: b.Nodes, Log: log})
	egress := bootsrv.Egress{Hosts: b.Sources, Private: b.Private}
	cfg := bootsrv.Config{
		Content: bootsrv.NewDir(b.Root), Nodes: nodes, Ignition: ignconf.New(ignconf.Config{}),
		Converter: rpmtar.New(rpmtar.Config{}), Log: log, TrustHeaders: b.TrustHeaders,
		Sources: map[string]bootsrv.Source{
			"https":     bootsrv.NewURLSource(bootsrv.URLConfig{Egress: egress}),
			"git+https": gitsource.New(gitsource.Config{Egress: egress}),
		},
	}

	if b.Password != "" {
		hash, err := textfile.Read(b.Password)
		if err != nil {
			return cfg, nil, lifecycle.Invalid.Errorf("the file with the password's hash: %w", err)
		}
		checker := passhash.New(passhash.Config{Hash: lifecycle.NewSecret(strings.TrimSpace(string(hash)))})
		cfg.Password = checker.Check
		// Detect a malformed hash now rather than when the first password is tried.
		if _, err := cfg.Password(ctx, lifecycle.Secret{}); err != nil {
			return cfg, nil, err
		}
	}
	return cfg, nodes, cfg.Check()
}

// HSMNodes selects the HSM nodes that boot from this site's boot server. Each key is an HSM role,
// such as Compute, or a role and a subrole, such as Application/UAN. The value holds the attributes
// for those nodes, such as _ignition. A subrole's attributes override the role's.
type HSMNodes map[string]map[string]string

func (f *File) validateHSMNodeSettings(errs *fieldErrors) {
	if f.HSMNodes == nil {
		return
	}
	if len(f.HSMNodes) == 0 || f.Gateway == "" {
		errs.add("hsmNodes needs a gateway and at least one role, such as Compute: {_ignition: compute.butane}")
	}
	for _, role := range slices.Sorted(maps.Keys(f.HSMNodes)) {
		if parts := strings.Split(role, "/"); len(parts) > 2 || slices.Contains(parts, "") {
			errs.add("hsmNodes.%s is not an HSM role: use one such as Compute or Application/UAN", role)
		}
	}
}

// HSMNodes returns the nodes that [File.HSMNodes] selects, for [bootsrv.Config]. Load the nodes
// before the server starts. The error is Invalid if the site file is missing the key.
func (s *Site) HSMNodes(log *slog.Logger) (*hsmnodes.Nodes, error) {
	roles := s.File.HSMNodes
	if roles == nil {
		return nil, lifecycle.Invalid.Errorf("the site file has no hsmNodes: name the roles that boot from here")
	}
	return hsmnodes.New(hsmnodes.Config{
		URL: s.File.Gateway + "/apis/smd/hsm/v2", HTTP: s.HTTP, Tokens: s.tokens, Log: log,
		Overlay: func(c hsmnodes.Component, n *bootsrv.Node) (selected bool) {
			n.Attributes = map[string]string{}
			for _, key := range []string{c.Role, c.Role + "/" + c.SubRole} {
				attributes, listed := roles[key]
				maps.Copy(n.Attributes, attributes)
				selected = selected || listed
			}
			return selected
		},
	}), nil
}
