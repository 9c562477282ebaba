package kubeclient

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Config configures a client. Exactly one of REST, Kubeconfig and InCluster is required.
//
// # Limits
//
// There is no client-side rate limit unless [Config].REST sets one. With client-go's default of 5
// requests per second, a drain of 100 pods would take 20 s instead of half a second. The server
// protects itself (API Priority and Fairness): its 429 is the kind Unavailable, and package kube
// retries. [Config].MaxEvictions limits the evictions that run at the same time in all drains
// that share the client. A clientset that is given to [New] keeps its own limits.
//
// # Unresponsive servers
//
// Every call, and the first response to a watch, has the deadline [Config].Timeout. A watch that
// receives nothing for 2 minutes, not even a bookmark, ends as if the server had
// ended it. The caller then lists again, and notices if the server is dead. Over HTTP/2, client-go
// also pings connections that were silent for 30 s.
//
// # Connections
//
// Over HTTP/2, all calls and watches of a client share a few connections. Over HTTP/1.1, as through
// some proxies, each watch, and so each node that is being drained, needs its own connection.
type Config struct {
	REST       *rest.Config // copied; its QPS and Burst are a client-side rate limit
	Kubeconfig string       // path of a kubeconfig file; no environment variable is read for it
	Context    string       // context in the kubeconfig; default: its current context
	InCluster  bool         // use the service account of the pod in which this program runs

	Timeout      time.Duration // for one call with its retries, and for the first response to a watch; default: 30 s
	MaxEvictions int           // limit of simultaneous evictions in all drains; default: 128

	core func() rest.Interface // of New
}

// client is the API of [New] and [NewFromConfig].
type client struct {
	*connection
	isDryRun bool
}

// connection is the state that a client shares with its dry-run client.
type connection struct {
	cfg Config

	mu    sync.Mutex
	rest  rest.Interface // for the core group; used for all requests
	slots chan struct{}

	betaEvictions atomic.Bool // the server knows only evictions of policy/v1beta1
}

var _ kube.API = (*client)(nil)

// New returns a client that uses the clientset with its limits and connections, and does no I/O.
// The fake clientset of client-go is Invalid, because it has no REST client. For errors, see
// [NewFromConfig].
//
// Pass a *kubernetes.Clientset or a kubernetes.Interface. The type parameter is inferred, and keeps
// the clients of all API groups out of programs that have no clientset.
//
//	clientset, err := kubernetes.NewForConfig(config)
//	api := kubeclient.New(clientset)
func New[Core interface{ RESTClient() rest.Interface }](clientset interface{ CoreV1() Core }) kube.API {
	if clientset == nil {
		return NewFromConfig(Config{})
	}
	return NewFromConfig(Config{core: func() rest.Interface { return clientset.CoreV1().RESTClient() }})
}

// NewFromConfig returns a client for cfg, and does no I/O. With an invalid cfg or kubeconfig file,
// every call returns Invalid. Share one client: MaxEvictions
// limits only the evictions through the same client.
//
// Errors have these kinds: Unauthenticated for 401; Denied for 403; NotFound for 404; Conflict for
// 409, and for 410 with a [kube.GoneError]; Invalid for other 4xx, for an invalid Config, and for
// a response that is not from an API server; Precondition with a [kube.BlockedError] for an
// eviction that disruption budgets refuse; Unavailable for other 429, for 5xx in response to a
// read, and when there is no response; Unknown for a write that was handled by 5xx, or whose
// response was lost. The end of ctx is Canceled or Timeout, or Unknown when a write had been sent
// by then.
//
// Reads are retried a few times if the server sends Retry-After; writes never. After 401 or 403, a
// call is retried for 5 s, because an API server that has just started does not know roles and
// service accounts yet. Refused calls have no effect.
func NewFromConfig(cfg Config) kube.API {
	if cfg.Timeout <= 0 {
		cfg.Timeout = 30 * time.Second
	}
	if cfg.MaxEvictions <= 0 {
		cfg.MaxEvictions = 128
	}
	return &client{connection: &connection{cfg: cfg, slots: make(chan struct{}, cfg.MaxEvictions)}}
}

// EvictionSemaphore limits the evictions that run at the same time: a send takes a slot, a receive
// frees it.
func (c *client) EvictionSemaphore() chan struct{} { return c.slots }

// DryRun returns a client that sends its writes with dryRun=All.
func (c *client) DryRun() kube.DryRunner { return &client{connection: c.connection, isDryRun: true} }

// restClient returns the REST client, and makes it at the first call. After a failure, the next
// call tries again, because the kubeconfig may have been repaired.
func (c *client) restClient() (rest.Interface, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rest != nil {
		return c.rest, nil
	}

	if err := c.cfg.validate(); err != nil {
		return nil, err
	}
	core, err := c.cfg.newRESTClient()
	if err != nil {
		return nil, err
	}
	r, ok := core.(*rest.RESTClient)
	isNilPointer := ok && r == nil
	if core == nil || isNilPointer {
		return nil, errors.New(
			"the clientset has no REST client (client-go's fake has none): use fakes/fakekube and a real one")
	}
	c.rest = core
	return core, nil
}

// newRESTClient returns a client whose scheme has only Status, for errors. This package decodes all
// other responds itself.
func (cfg Config) newRESTClient() (rest.Interface, error) {
	if cfg.core != nil {
		return cfg.core(), nil
	}
	config, err := cfg.buildRESTConfig()
	if err != nil {
		return nil, err
	}
	scheme := runtime.NewScheme()
	config.APIPath = "/api"
	config.GroupVersion = &schema.GroupVersion{Version: "v1"}
	metav1.AddToGroupVersion(scheme, *config.GroupVersion)
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	if err := rest.SetKubernetesDefaults(config); err != nil {
		return nil, err
	}
	return rest.RESTClientFor(config)
}

func (cfg Config) validate() error {
	given := 0
	for _, ok := range []bool{cfg.core != nil, cfg.REST != nil, cfg.Kubeconfig != "", cfg.InCluster} {
		if ok {
			given++
		}
	}
	switch {
	case given != 1:
		return errors.New("give exactly one of REST, Kubeconfig and InCluster, or a clientset to New")
	case cfg.Context != "" && cfg.Kubeconfig == "":
		return errors.New("a Context needs a Kubeconfig")
	}
	return nil
}

// buildRESTConfig returns the configuration of client-go, with the defaults of this package.
func (cfg Config) buildRESTConfig() (*rest.Config, error) {
	found, err := cfg.loadBaseConfig()
	if err != nil {
		return nil, err
	}
	out := rest.CopyConfig(found)
	out.Timeout = 0 // a timeout here would end watches; calls have cfg.Timeout
	if out.WarningHandler == nil && out.WarningHandlerWithContext == nil {
		out.WarningHandler = rest.NoWarnings{} // the default writes them to standard error
	}
	if out.QPS == 0 {
		out.QPS = -1 // 0 would be 5 per second
	}
	return out, nil
}

func (cfg Config) loadBaseConfig() (*rest.Config, error) {
	switch {
	case cfg.REST != nil:
		return cfg.REST, nil
	case cfg.InCluster:
		return rest.InClusterConfig()
	}
	file, err := clientcmd.LoadFromFile(cfg.Kubeconfig)
	if err != nil {
		return nil, err
	}
	if err := clientcmd.ResolveLocalPaths(file); err != nil {
		return nil, err
	}
	return clientcmd.NewNonInteractiveClientConfig(*file, cfg.Context, &clientcmd.ConfigOverrides{}, nil).ClientConfig()
}

// invalidError returns the error for a call that cannot be sent.
func invalidError(host, format string, args ...any) error {
	return lifecycle.Wrap(lifecycle.Invalid.Errorf(format, args...), host)
}
