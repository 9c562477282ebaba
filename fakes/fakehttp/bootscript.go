package fakehttp

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// bootRequest has the parameters of a request for a boot script, and the calling component.
type bootRequest struct {
	mac, name, arch string
	nid             int64
	retry, ts       int64
	path            string
	descr           string
	comp            membss.Component
	data            membss.BootData
}

// handleBootScript responds with the iPXE script of a node (hms-bss, BootscriptGet).
func (s *server) handleBootScript(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	req := bootRequest{
		mac:   strings.Join(q["mac"], ""),
		name:  strings.Join(q["name"], ""),
		arch:  strings.Join(q["arch"], ""),
		nid:   parseIntOrDefault(q["nid"], -1),
		retry: parseIntOrDefault(q["retry"], 0),
		ts:    parseIntOrDefault(q["ts"], time.Now().Unix()),
		path:  r.URL.Path,
	}
	if req.mac == "" && req.name == "" && req.nid < 0 {
		writeProblemJSON(w, http.StatusBadRequest, "Need a mac=, name=, or nid= parameter")
		return
	}

	var script string
	err := s.store.WithNodeView(r.Context(), req.name, func(view membss.NodeView) (err error) {
		req.resolveComponent(view)
		var booting bool
		script, booting, err = s.selectBootScript(view, req)
		if err != nil {
			return err
		}
		if booting {
			view.RecordFetch(req.comp.ID, "bootscript")
		}
		return nil
	})

	switch bssErr := asBSSError(err); {
	case bssErr != nil:
		writeProblemJSON(w, http.StatusNotFound, bssErr.Detail)
	case err != nil:
		writeInjectedFault(w, err)
	default:
		w.Header().Set("Content-Type", "text/plain; charset=UTF-8")
		w.WriteHeader(http.StatusOK)
		_, _ = fmt.Fprintln(w, script)
	}
}

func parseIntOrDefault(values []string, otherwise int64) int64 {
	n, err := strconv.ParseInt(strings.Join(values, ""), 0, 64)
	if err != nil {
		return otherwise
	}
	return n
}

// resolveComponent sets the caller's component and boot data: the component's own entry, that of
// its role, or the default.
func (r *bootRequest) resolveComponent(view membss.NodeView) {
	key := r.name
	switch {
	case r.mac != "":
		r.comp, _ = view.ComponentByMAC(r.mac)
		key, r.descr = r.mac, "MAC "+r.mac
	case r.name != "":
		r.comp, _ = view.ComponentByXName(r.name)
		r.descr = r.name
	default:
		r.comp, _ = view.ComponentByNID(r.nid)
		key, r.descr = fmt.Sprintf("nid%d", r.nid), fmt.Sprintf("NID %d", r.nid)
	}

	if r.comp.ID != "" && r.comp.ID != r.name {
		r.descr += " (" + r.comp.ID + ")"
	}
	r.data = view.FirstBootData(cmp.Or(r.comp.ID, key), key, r.comp.Role, "Default")
}

// selectBootScript returns the script for the caller. booting is false for a script that only
// requests the boot script again.
func (s *server) selectBootScript(view membss.NodeView, req bootRequest) (script string, booting bool, err error) {
	if req.comp.ID == "" || !req.comp.EndpointEnabled || req.data.Kernel == "" {
		script, booting, err = s.buildDiscoveryScript(view, req)
		if err == nil || req.comp.ID == "" {
			return script, booting, err
		}
	}

	if req.mac == "" && len(req.comp.MAC) > 0 {
		req.mac = req.comp.MAC[0]
	}
	query := "?name=" + req.comp.ID
	if req.mac != "" {
		query = "?mac=" + req.mac
	}
	chain := fmt.Sprintf("chain %s%s%s&retry=%d", s.ChainURL, req.path, query, req.retry+1)
	script, err = s.buildBootScript(req, req.data, chain)
	return script, true, err
}

// buildDiscoveryScript returns the script for a node that is unknown or not configured. The first
// script asks for the node's architecture. The second one boots the entry for unknown nodes of that
// architecture.
func (s *server) buildDiscoveryScript(view membss.NodeView, req bootRequest) (script string, booting bool, err error) {
	mac := req.mac
	name := cmp.Or(req.name, req.comp.ID)
	for _, m := range req.comp.MAC {
		mac = cmp.Or(mac, m)
	}

	query := fmt.Sprintf("?nid=%d", req.nid)
	switch {
	case mac != "":
		query = "?mac=" + mac
	case name != "":
		query = "?name=" + name
	}
	chain := fmt.Sprintf("chain %s/boot/v1/bootscript%s&arch=${buildarch}&ts=%d", s.ChainURL, query, req.ts)
	if req.arch == "" {
		return "#!ipxe\nsleep 1\n" + chain + "\n", false, nil
	}

	req.descr = "Unknown " + req.descr + " architecture " + req.arch
	unknown := req
	unknown.comp = membss.Component{}
	data := view.FirstBootData("Unknown-" + req.arch)
	data.Token = ""
	script, err = s.buildBootScript(unknown, data, chain)
	return script, true, err
}

// buildBootScript returns the script that boots the node (hms-bss, buildBootScript).
func (s *server) buildBootScript(req bootRequest, data membss.BootData, chain string) (string, error) {
	if data.Kernel == "" {
		return "", &membss.Error{
			Kind:   lifecycle.NotFound,
			Detail: req.descr + ": this host not configured for booting.",
		}
	}

	now := time.Now().UTC()
	kernel, err := s.presignS3URL(data.Kernel, now)
	if err != nil {
		return "", err
	}
	params := s.buildKernelParams(req.comp, data, now)
	lines := []string{"#!ipxe", "kernel --name kernel " + kernel + " " + params + " || goto boot_retry"}

	if data.Initrd != "" {
		initrd, err := s.presignS3URL(data.Initrd, now)
		if err != nil {
			return "", err
		}
		lines = append(lines, "initrd --name initrd "+initrd+" || goto boot_retry")
		if !s.OpenCHAMI {
			lines = append(lines, "imgstat || echo Could not show image information.")
		}
	}

	lines = append(lines, "boot || goto boot_retry", ":boot_retry", "sleep 1", chain, "")
	return strings.Join(lines, "\n"), nil
}

// buildKernelParams returns the stored kernel parameters with the additions of BSS.
func (s *server) buildKernelParams(comp membss.Component, data membss.BootData, now time.Time) string {
	params := data.CommandLine()
	additions := []struct{ key, value string }{
		{"xname=", comp.ID},
		{"nid=", comp.NID.String()},
		{"bss_referral_token=", data.Token},
		{"ds=", "nocloud-net;s=" + s.AdvertiseURL + "/"},
	}
	for _, add := range additions {
		if add.value != "" && !hasKernelParam(params, add.key) {
			params += " " + add.key + add.value
		}
	}

	params = s3Param.ReplaceAllStringFunc(params, func(param string) string {
		at := strings.Index(param, "s3://")
		if signed, err := s.presignS3URL(param[at:], now); err == nil {
			return param[:at] + signed
		}
		return param
	})

	if data.Initrd != "" {
		params = "initrd=initrd " + removeInitrdParam(params)
	}
	return strings.Trim(params, " ")
}

func hasKernelParam(params, key string) bool {
	for _, word := range strings.Split(params, " ") {
		if strings.HasPrefix(word, key) {
			return true
		}
	}
	return false
}

// removeInitrdParam removes the first text from "initrd" to the next space, because the script sets
// its own initrd.
func removeInitrdParam(params string) string {
	before, after, found := strings.Cut(params, "initrd")
	if !found {
		return params
	}
	_, after, more := strings.Cut(after, " ")
	if more {
		after = " " + after
	}
	return before + after
}

// s3Param matches the parameters whose s3:// URL is replaced by a signed one.
var s3Param = regexp.MustCompile(`(^| )(metal\.server=|root=live:)s3://[^ ]*`)

// presignS3URL returns a URL that the node can fetch. An s3:// URL gets the form of an AWS
// signature version 4. The signature is only a hash of the text, so object stores would not accept
// it.
func (s *server) presignS3URL(raw string, now time.Time) (string, error) {
	u, err := url.Parse(raw)
	if err != nil {
		return raw, nil //nolint:nilerr // text that does not parse is not an s3:// URL
	}
	if !strings.EqualFold(u.Scheme, "s3") {
		return raw, nil
	}
	if s.S3 == nil {
		return "", &membss.Error{Kind: lifecycle.NotFound, Detail: "EmptyStaticCreds: static credentials are empty"}
	}

	const region = "default"
	signed := fmt.Sprintf(
		"%s/%s%s?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=%s%%2F%s%%2F%s%%2Fs3%%2Faws4_request&X-Amz-Date=%s"+
			"&X-Amz-Expires=86400&X-Amz-SignedHeaders=host",
		s.S3.Endpoint, u.Host, u.Path, url.QueryEscape(s.S3.AccessKey),
		now.Format("20060102"), region, now.Format("20060102T150405Z"))
	sum := sha256.Sum256([]byte(signed))
	return signed + "&X-Amz-Signature=" + hex.EncodeToString(sum[:]), nil
}
