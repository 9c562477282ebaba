package ncn

import (
	"github.com/ncnkit/lifecycle/ncn/internal/fence"
)

// newFencedSite returns a copy of the site whose transports check the run's lease before each write
// (invariant I6). A field that holds a nil pointer becomes nil.
func newFencedSite(s *Site) *Site {
	fenced := *s
	fenced.Exec = wrapTransportIfSet(fenced.Exec, nil)
	fenced.Credentials = wrapTransportIfSet(fenced.Credentials, nil)
	fenced.Installer = wrapTransportIfSet(fenced.Installer, nil)
	fenced.Platform.Boot = wrapTransportIfSet(fenced.Platform.Boot, nil)
	fenced.Platform.Tests = wrapTransportIfSet(fenced.Platform.Tests, nil)
	fenced.Power = wrapTransportIfSet(fenced.Power, fence.PowerWithLeaseCheck)
	fenced.Backups = wrapTransportIfSet(fenced.Backups, fence.StoreWithLeaseCheck)
	fenced.Kube = wrapTransportIfSet(fenced.Kube, fence.KubeWithLeaseCheck)
	fenced.Etcd = wrapTransportIfSet(fenced.Etcd, fence.EtcdWithLeaseCheck)
	return &fenced
}

// wrapTransportIfSet returns nil for a missing transport. Otherwise it applies wrapper, which may
// be nil.
func wrapTransportIfSet[T any](transport T, wrapper func(T) T) (wrapped T) {
	switch {
	case isNil(transport):
		return wrapped
	case wrapper == nil:
		return transport
	}
	return wrapper(transport)
}
