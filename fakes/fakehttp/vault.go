package fakehttp

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/ncnkit/lifecycle"
)

// routeVault serves two parts of Vault: the Kubernetes auth method, and a key-value store (version
// 1) with the BMCs' credentials at secret/hms-creds. Vault is not behind the gateway.
func (s *server) routeVault(mux *http.ServeMux) {
	mux.HandleFunc("/v1/auth/kubernetes/login", s.handleVaultLogin)
	mux.HandleFunc("GET /v1/secret/hms-creds/{xname}", s.handleVaultBMCCredential)
}

// writeVaultError responds with an error in the form of Vault.
func writeVaultError(w http.ResponseWriter, status int, errors ...string) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string][]string{"errors": append([]string{}, errors...)})
}

// vaultResponse is the form of successful responses.
type vaultResponse struct {
	RequestID     string `json:"request_id"`
	LeaseID       string `json:"lease_id"`
	Renewable     bool   `json:"renewable"`
	LeaseDuration int    `json:"lease_duration"`
	Data          any    `json:"data"`
	WrapInfo      any    `json:"wrap_info"`
	Warnings      any    `json:"warnings"`
	Auth          any    `json:"auth"`
}

// handleVaultLogin serves POST /v1/auth/kubernetes/login.
func (s *server) handleVaultLogin(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost && r.Method != http.MethodPut {
		writeVaultError(w, http.StatusMethodNotAllowed, "unsupported operation")
		return
	}
	var body struct{ Role, JWT string }
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
		writeVaultError(w, http.StatusBadRequest, "error parsing JSON")
		return
	}

	want := s.VaultJWT.Reveal()
	switch {
	case body.Role == "":
		writeVaultError(w, http.StatusBadRequest, "missing role")
	case body.JWT == "":
		writeVaultError(w, http.StatusBadRequest, "missing jwt")
	case body.Role != s.VaultRole:
		writeVaultError(w, http.StatusBadRequest, fmt.Sprintf("invalid role name %q", body.Role))
	case want == "" || subtle.ConstantTimeCompare([]byte(body.JWT), []byte(want)) != 1:
		writeVaultError(w, http.StatusForbidden, "permission denied")
	default:
		s.issueVaultToken(w)
	}
}

func (s *server) issueVaultToken(w http.ResponseWriter) {
	token := "hvs." + rand.Text() + rand.Text()
	s.mu.Lock()
	s.vaultTokens[token] = time.Now().Add(tokenLifetime)
	s.mu.Unlock()

	writeJSON(w, vaultResponse{RequestID: rand.Text(), Auth: map[string]any{
		"client_token":   token,
		"accessor":       rand.Text(),
		"policies":       []string{"default", s.VaultRole},
		"token_policies": []string{"default", s.VaultRole},
		"metadata":       map[string]string{"role": s.VaultRole},
		"lease_duration": int(tokenLifetime.Seconds()),
		"renewable":      true,
		"entity_id":      "",
		"token_type":     "service",
		"orphan":         true,
	}})
}

// handleVaultBMCCredential serves GET /v1/secret/hms-creds/{xname}. For an unknown token, Vault
// sends the same response as for a token without permission.
func (s *server) handleVaultBMCCredential(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	expires, ok := s.vaultTokens[r.Header.Get("X-Vault-Token")]
	s.mu.Unlock()
	if !ok || !time.Now().Before(expires) {
		writeVaultError(w, http.StatusForbidden, "permission denied")
		return
	}

	xname := r.PathValue("xname")
	cred, err := s.internals.BMCCredential(r.Context(), xname)
	switch lifecycle.KindOf(err) {
	case "":
		const defaultLeaseSeconds = 32 * 24 * 60 * 60
		writeJSON(w, vaultResponse{RequestID: rand.Text(), LeaseDuration: defaultLeaseSeconds, Data: map[string]string{
			"Xname": xname, "URL": "", "Username": cred.Username, "Password": cred.Password.Reveal(),
		}})
	case lifecycle.NotFound:
		writeVaultError(w, http.StatusNotFound)
	case lifecycle.Unavailable:
		writeVaultError(w, http.StatusServiceUnavailable, "Vault is sealed")
	default:
		writeInjectedFault(w, err)
	}
}
