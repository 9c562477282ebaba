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
	c := bootRequest{
		mac: strings.Join(q["mac"], ""), name: strings.Join(q["name"], ""), arch: strings.Join(q["arch"], ""),
		nid: parseIntOrDefault(q["nid"], -1), retry: parseIntOrDefault(q["retry"], 0),
		ts: parseIntOrDefault(q["ts"], time.Now().Unix()), path: r.URL.Path,
	}
	if c.mac == "" && c.name == "" && c.nid < 0 {
		writeProblemJSON(w, http.StatusBadRequest, "Need a mac=, name=, or nid= parameter")
		return
	}
	var script string
	err := s.store.WithNodeView(r.Context(), c.name, func(v membss.NodeView) (err error) {
		c.resolveComponent(v)
		var booting bool
		if script, booting, err = s.selectBootScript(v, c); err == nil && booting {
			v.RecordFetch(c.comp.ID, "bootscript")
		}
		return err
	})
	switch no := asBSSError(err); {
	case no != nil:
		writeProblemJSON(w, http.StatusNotFound, no.Detail)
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
func (r *bootRequest) resolveComponent(v membss.NodeView) {
	key := r.name
	switch {
	case r.mac != "":
		r.comp, _ = v.ComponentByMAC(r.mac)
		key, r.descr = r.mac, "MAC "+r.mac
	case r.name != "":
		r.comp, _ = v.ComponentByXName(r.name)
		r.descr = r.name
	default:
		r.comp, _ = v.ComponentByNID(r.nid)
		key, r.descr = fmt.Sprintf("nid%d", r.nid), fmt.Sprintf("NID %d", r.nid)
	}
	if r.comp.ID != "" && r.comp.ID != r.name {
		r.descr += " (" + r.comp.ID + ")"
	}
	r.data = v.FirstBootData(cmp.Or(r.comp.ID, key), key, r.comp.Role, "Default")
}

// selectBootScript returns the script for the caller. booting is false for a script that only
// requests the boot script again.
func (s *server) selectBootScript(v membss.NodeView, c bootRequest) (script string, booting bool, err error) {
	if c.comp.ID == "" || !c.comp.EndpointEnabled || c.data.Kernel == "" {
		script, booting, err = s.buildDiscoveryScript(v, c)
		if err == nil || c.comp.ID == "" {
			return script, booting, err
		}
	}
	if c.mac == "" && len(c.comp.MAC) > 0 {
		c.mac = c.comp.MAC[0]
	}
	again := "?name=" + c.comp.ID
	if c.mac != "" {
		again = "?mac=" + c.mac
	}
	script, err = s.buildBootScript(c, c.data,
		fmt.Sprintf("chain %s%s%s&retry=%d", s.ChainURL, c.path, again, c.retry+1))
	return script, true, err
}

// buildDiscoveryScript returns the script for a node that is unknown or not configured. The first
// script asks for the node's architecture. The second one boots the entry for unknown nodes of that
// architecture.
func (s *server) buildDiscoveryScript(v membss.NodeView, c bootRequest) (script string, booting bool, err error) {
	mac, name := c.mac, cmp.Or(c.name, c.comp.ID)
	for _, m := range c.comp.MAC {
		mac = cmp.Or(mac, m)
	}
	again := fmt.Sprintf("?nid=%d", c.nid)
	switch {
	case mac != "":
		again = "?mac=" + mac
	case name != "":
		again = "?name=" + name
	}
	chain := fmt.Sprintf("chain %s/boot/v1/bootscript%s&arch=${buildarch}&ts=%d", s.ChainURL, again, c.ts)
	if c.arch == "" {
		return "#!ipxe\nsleep 1\n" + chain + "\n", false, nil
	}
	c.descr = "Unknown " + c.descr + " architecture " + c.arch
	unknown := c
	unknown.comp = membss.Component{}
	data := v.FirstBootData("Unknown-" + c.arch)
	data.Token = ""
	script, err = s.buildBootScript(unknown, data, chain)
	return script, true, err
}

// buildBootScript returns the script that boots the node (hms-bss, buildBootScript).
func (s *server) buildBootScript(c bootRequest, d membss.BootData, chain string) (string, error) {
	if d.Kernel == "" {
		return "", &membss.Error{Kind: lifecycle.NotFound, Detail: c.descr + ": this host not configured for booting."}
	}
	now := time.Now().UTC()
	params := d.CommandLine()
	for _, add := range []struct{ key, value string }{
		{"xname=", c.comp.ID}, {"nid=", c.comp.NID.String()}, {"bss_referral_token=", d.Token},
		{"ds=", "nocloud-net;s=" + s.AdvertiseURL + "/"},
	} {
		if add.value != "" && !hasKernelParam(params, add.key) {
			params += " " + add.key + add.value
		}
	}
	params = s3Param.ReplaceAllStringFunc(params, func(m string) string {
		at := strings.Index(m, "s3://")
		if u, err := s.presignS3URL(m[at:], now); err == nil {
			return m[:at] + u
		}
		return m
	})
	if d.Initrd != "" {
		params = "initrd=initrd " + removeInitrdParam(params)
	}
	kernel, err := s.presignS3URL(d.Kernel, now)
	if err != nil {
		return "", err
	}
	lines := []string{
		"#!ipxe", "kernel --name kernel " + kernel + " " + strings.Trim(params, " ") + " || goto boot_retry",
	}
	if d.Initrd != "" {
		initrd, err := s.presignS3URL(d.Initrd, now)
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
	if err != nil || !strings.EqualFold(u.Scheme, "s3") {
		return raw, nil //nolint:nilerr // text that does not parse is not an s3:// URL
	}
	if s.S3 == nil {
		return "", &membss.Error{Kind: lifecycle.NotFound, Detail: "EmptyStaticCreds: static credentials are empty"}
	}
	const region = "default"
	signed := fmt.Sprintf(
		"%s/%s%s?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=%s%%2F%s%%2F%s%%2Fs3%%2Faws4_request&X-Amz-Date=%s"+
			"&X-Amz-Expires=86400&X-Amz-SignedHeaders=host", s.S3.Endpoint, u.Host, u.Path,
		url.QueryEscape(s.S3.AccessKey),
		now.Format("20060102"), region, now.Format("20060102T150405Z"))
	sum := sha256.Sum256([]byte(signed))
	return signed + "&X-Amz-Signature=" + hex.EncodeToString(sum[:]), nil
}
