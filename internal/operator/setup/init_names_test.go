// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/util/errhint"
)

func TestInitRefusesCAThatExcludesFleetNames(t *testing.T) {
	const refuses, switches = "cannot sign web.a.test", "publish the join document"
	existingCA := func(domain string) func(*initFixture) {
		return func(f *initFixture) {
			f.store("other/root", f.newCA("Other", nil, limitedTo(domain))).Default = true
			f.opts = InitOptions{PKI: "other"}
		}
	}
	initCases{
		"only the second domain": {nil, refuses, ""},
		"both domains":           {func(f *initFixture) { f.opts.Domains = []string{"a.test", "b.test"} }, switches, ""},
		"no limit":               {func(f *initFixture) { f.opts.Domains = nil }, switches, ""},
		"existing CA":            {existingCA("b.test"), refuses, ""},
		"CA without localhost":   {existingCA("a.test"), switches, ""},
		"role of no host":        {func(f *initFixture) { f.Set("auth/tpm/hosts/detailed", nil) }, switches, ""},
		"unreadable roles":       {func(f *initFixture) { f.Set("pki_int/roles", baostub.Denied()) }, "permission denied", ""},
		"second switch in a row": {func(f *initFixture) { f.document.PKI.Path = "unused_int" }, refuses, ""},
	}.run(t, func(f *initFixture) {
		f.opts = InitOptions{PKI: "new_int", Domains: []string{"b.test"}}
		f.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Host{}})
		f.Set("pki_int/roles", baostub.Listing{"web.agent": nil})
		f.Set("pki_int/roles/web.agent", openbao.Fields{"allowed_domains": []string{"web.a.test", "localhost"}})
	})
}

func TestHintForNewDomainKeepsDomainsInUse(t *testing.T) {
	f := newInitFixture(t)
	f.useRoot(limitedTo("typo.test", "a.test", "localhost"))
	f.mount("pki_omen_root", "")
	f.Set("pki_int/roles", baostub.Listing{"web.nginx": nil})
	f.Set("pki_int/roles/web.nginx", openbao.Fields{"allowed_domains": []string{"web.a.test"}})
	f.opts.Domains = []string{"b.test"}
	baostub.CheckText(t, errhint.Of(f.plan().Err()), "omen init --pki pki_omen2_int --domain a.test --domain b.test", "")
}

func TestInitRefusesAddressThatWildcardCovers(t *testing.T) {
	initCases{
		"covered": {nil, "*.apps.a.test of host web covers OpenBao's address bao.apps.a.test", ""},
	}.run(t, func(f *initFixture) {
		f.opts.Addresses = []string{"https://bao.apps.a.test:8200"}
		f.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Host{}})
		f.Set("pki_int/roles", baostub.Listing{"web.nginx": nil})
		f.Set("pki_int/roles/web.nginx", openbao.Fields{"allowed_domains": []string{"*.apps.a.test"}, "allow_bare_domains": true, "allow_wildcard_certificates": true})
	})
}
