package kubeclient

import (
	"context"
	"encoding/base64"
	"net/http/httptrace"
	"strings"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle"
)

// A requestTrace records whether any part of a request may have reached the server, which decides
// between Unavailable and Unknown. It also records the request's credentials, so that they can be
// redacted from errors. The trace travels in the request's context, which lets it see credentials
// added by the clientset's own transports.
type requestTrace struct {
	mu      sync.Mutex
	sent    bool
	secrets []string
}

func newRequestTrace() *requestTrace { return &requestTrace{} }

func (t *requestTrace) attachToContext(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		// net/http retries on another connection only if the server has definitely not processed
		// the request.
		GetConn:          func(string) { t.setSent(false) },
		WroteHeaders:     func() { t.setSent(true) },
		WroteHeaderField: t.recordCredentials,
	})
}

func (t *requestTrace) setSent(sent bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent = sent
}

func (t *requestTrace) wasSent() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sent
}

func (t *requestTrace) recordCredentials(name string, values []string) {
	if !strings.EqualFold(name, "Authorization") {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, value := range values {
		_, secret, ok := strings.Cut(value, " ")
		if !ok {
			secret = value
		}
		t.secrets = append(t.secrets, secret)

		if plain, err := base64.StdEncoding.DecodeString(secret); err == nil { // basic: user:password
			if _, password, ok := strings.Cut(string(plain), ":"); ok {
				t.secrets = append(t.secrets, string(plain), password)
			}
		}
	}
}

// redactCredentials removes the credentials from a text.
func (t *requestTrace) redactCredentials(text string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, secret := range t.secrets {
		text = lifecycle.NewSecret(secret).Redact(text)
	}
	return text
}

// redactStatus returns a copy of a server's response without the credentials.
func (t *requestTrace) redactStatus(s metav1.Status) metav1.Status {
	s.Message = t.redactCredentials(s.Message)
	if s.Details != nil {
		s.Details = s.Details.DeepCopy()
		for i := range s.Details.Causes {
			s.Details.Causes[i].Message = t.redactCredentials(s.Details.Causes[i].Message)
		}
	}
	return s
}
