package fakes

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// CredentialRead is a read of a BMC's credential. Call.Host is the node.
const CredentialRead Op = "credentials.read"

// SetBMCCredential changes the credential for a node's BMC in the site's credential store. The zero
// Credential removes it. A network BMC from package fakebmc keeps its password, which must be
// changed separately.
func (c clusterInternals) SetBMCCredential(node string, cred lifecycle.Credential) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.machines[node]; m != nil {
		c.bmcCredentials[m.bmcXName()] = cred
	}
}

// BMCCredential returns the stored credential of the BMC with that xname, or a NotFound error. At
// the start, each BMC has a different credential. Each call is one [CredentialRead].
// [Cluster.Check] reports a violation if a returned password appears in a record.
func (c clusterInternals) BMCCredential(ctx context.Context, xname string) (lifecycle.Credential, error) {
	var cred lifecycle.Credential
	host := c.hostOfComponents([]string{xname})
	err := c.runCallUnderLock(ctx, Call{Op: CredentialRead, Host: host}, func(*Call) error {
		cred = c.bmcCredentials[xname]
		if cred.Password.IsZero() {
			return lifecycle.Wrap(lifecycle.NotFound.Errorf("no credential is stored for %.64q", xname), host)
		}
		if secret := cred.Password.Reveal(); !slices.Contains(c.secrets, secret) {
			c.secrets = append(c.secrets, secret)
		}
		return nil
	})
	return cred, err
}

// addBMCCredential creates the credential of a machine's BMC, within IPMI's limits of 16 bytes for
// the name and 20 for the password.
func (c *Cluster) addBMCCredential(m *Machine) {
	c.bmcCredentials[m.bmcXName()] = lifecycle.Credential{
		Username: "root",
		Password: lifecycle.NewSecret(strings.ReplaceAll(stableid.UUID("bmc", m.node.XName), "-", "")[:20]),
	}
}

// Credentials returns the BMCs' credentials, under the names that package power uses:
// "bmc/<xname>". Credentials is safe for concurrent use.
func (c *Cluster) Credentials() lifecycle.Credentials { return credentialStore{c} }

type credentialStore struct{ cluster *Cluster }

// Credential implements [lifecycle.Credentials].
func (s credentialStore) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	xname, ok := strings.CutPrefix(name, "bmc/")
	if !ok {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf(
			"unknown credential %.64q: only names of the form bmc/XNAME exist", name)
	}
	return clusterInternals{s.cluster}.BMCCredential(ctx, xname)
}
