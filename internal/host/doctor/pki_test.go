// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

var pkiBreaks = map[string]func(*testing.T){
	"pki-role": func(t *testing.T) {
		h := enrolledHost(t)
		h.good("pki-role")
		h.allow("pki_int", "server", []string{"web.keylime.test"}, map[string]any{"key_type": "rsa", "key_bits": 2048, "allow_any_name": true})
		h.bad("pki-role", Problem, "requires keys of type")
		h.answers(map[string]row{
			"of no use to P-256": {map[string]any{"key_type": "ec", "key_bits": 384}, checkPKIRole, Problem, "requires keys of type ec with 384 bits"},
			"no CN is taken":     {map[string]any{"use_csr_common_name": false}, checkPKIRole, Problem, "it issues nothing: the common_name field is required"},
			"no issuer":          {map[string]any{"issuer_ref": "nobody"}, checkPKIRole, Problem, "it issues nothing: 1 error occurred: * could not fetch the CA"},
		})
		h.policy("pki_int/sign/"+h.name+".server", "pki_none/sign/"+h.name+".client")
		h.certificate("tenant", strings.Replace(h.certs["tenant"], "pki_clients", "pki_none", 1))
		h.bad("pki-role", Problem, "nothing is mounted at pki_none")
		h.server.delete(t, "pki_int/roles/"+h.name+".server")
		h.bad("pki-role", Problem, "unknown role")
		h.policy("pki_clients/sign/" + h.name + ".client")
		h.bad("pki-role", Problem, "denied")
	},
	"pki-names": func(t *testing.T) {
		h := enrolledHost(t)
		h.good("pki-names")
		domains := []string{"web.keylime.test"}
		for words, bend := range map[string]map[string]any{
			"it issues any name":                      {"allow_any_name": true},
			"every name below web.keylime.test":       {"allow_subdomains": true},
			"every name like *.keylime.test":          {"allow_glob_domains": true, "allowed_domains": []string{"web.keylime.test", "*.keylime.test"}},
			"it issues every address":                 {"allowed_ip_sans_cidr": []string{}},
			"it issues every URI like spiffe://*":     {"allowed_uri_sans": []string{"spiffe://*"}},
			"it refuses web.keylime.test, the certif": {"allowed_domains": []string{"other.test"}},
		} {
			h.allow("pki_int", "server", domains, bend)
			h.bad("pki-names", Problem, words)
		}
		h.allow("pki_int", "server", domains)
		h.good("pki-names")
		h.answers(map[string]row{
			"names of the CSR": {map[string]any{"use_csr_sans": false}, checkPKINames, Warning, "it ignores the names in a request"},
			"no issuer":        {map[string]any{"issuer_ref": "nobody"}, checkPKINames, NotApplicable, "see pki-role"},
		})
		h.unread = true
		h.policy("pki_int/sign/"+h.name+".server", "pki_clients/sign/"+h.name+".client")
		h.bad("pki-names", Warning, "cannot tell which names it issues")
	},
	"pki-other-host": func(t *testing.T) {
		h := enrolledHost(t)
		h.good("pki-other-host")
		for _, wide := range []string{"pki_int/sign/*", "pki_int/sign/" + h.name + "*"} {
			h.policy(wide, "pki_clients/sign/"+h.name+".client")
			h.bad("pki-other-host", Problem, "the policy allows this host to use pki_int/sign/")
		}
	},
	"pki-client-auth": func(t *testing.T) {
		h := enrolledHost(t)
		h.good("pki-client-auth")
		delete(h.certs, "tenant")
		h.certificate("verifier", "profile = \"keylime-verifier\"\ncommon_name = \"verifier.keylime.test\"\nkey = \"file\"")
		h.bad("pki-client-auth", Warning, "this host has no client certificate")
		h.allow("pki_int", "client", []string{"tenant.keylime.test"})
		h.policy("pki_int/sign/" + h.name + ".*")
		h.bad("pki-client-auth", Problem, "an administrator of Keylime, and needs none")
	},
	"pki-anchor": func(t *testing.T) {
		h := bareHost(t)
		h.good("pki-anchor")
		h.place("root.pem", string(newCAUntil(t, time.Now().AddDate(0, 0, 14)).pem), 0o644)
		h.bad("pki-anchor", Warning, "ends in 1")
		h.place("root.pem", string(newCAUntil(t, time.Now().Add(-time.Hour)).pem), 0o644)
		h.bad("pki-anchor", Problem, "expired")
	},
	"pki-ca": func(t *testing.T) {
		h := enrolledHost(t)
		h.good("pki-ca")
		for ttl, status := range map[string]Status{"36h": Warning, "12h": Problem} {
			h.server.write(t, "sys/mounts/pki_"+ttl, map[string]any{"type": "pki"})
			h.server.write(t, "pki_"+ttl+"/root/generate/internal", map[string]any{"common_name": "Old CA", "key_type": "ec", "ttl": ttl})
			h.certificate("tenant", "profile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"\nkey = \"file\"\npath = \"pki_"+ttl+"\"")
			h.bad("pki-ca", status, "the CA \"Old CA\" ends in")
		}
	},
	"pki-crl": func(t *testing.T) {
		h := enrolledHost(t)
		h.good("pki-crl")
		h.server.write(t, "pki_int/config/crl", map[string]any{"expiry": "1s"})
		admin, err := h.server.Nodes[0].Admin()
		must.OK(t, err)
		_, err = admin.Logical().ReadWithContext(t.Context(), "pki_int/crl/rotate")
		must.OK(t, err)
		must.OK(t, wait.Poll(t.Context(), func(context.Context) error {
			if results := h.examine("pki-crl"); results[0].Status == OK && results[1].Status == OK {
				return errors.New("both revocation lists are good")
			}
			return nil
		}))
		h.bad("pki-crl", Warning, "pki_int: the revocation list expired")
		h.server.write(t, "pki_int/config/crl", map[string]any{"expiry": "72h"})
		_, err = admin.Logical().ReadWithContext(t.Context(), "pki_int/crl/rotate")
		must.OK(t, err)
		h.good("pki-crl")
	},
}

// row is a bent PKI role, and what a check has to say of it.
type row struct {
	bend   map[string]any
	check  func(context.Context, *exam) []Result
	status Status
	words  string
}

// answers has one check look at one role after another, with one login.
func (h *enrolled) answers(rows map[string]row) {
	h.t.Helper()
	d := h.doctor()
	p := d.newExam()
	defer p.close()
	for what, r := range rows {
		h.allow("pki_int", "server", []string{"web.keylime.test"}, r.bend)
		results := r.check(h.t.Context(), p)
		if !slices.ContainsFunc(results, func(got Result) bool { return got.Status == r.status && strings.Contains(got.Seen, r.words) }) {
			h.t.Errorf("%s: no %s with %q in %+v", what, r.status, r.words, results)
		}
	}
	h.allow("pki_int", "server", []string{"web.keylime.test"})
}
