// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"fmt"
	"math/big"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// rotationFixture adds the CAs of a rotation to a fleet.
type rotationFixture struct {
	*fixture
	next testCA
	opts RotationOptions
}

type rotationCases map[string]struct {
	change         func(*rotationFixture)
	want, unwanted string
}

// run plans a rotation for each case, after the stages and the case's own change.
func (cases rotationCases) run(t *testing.T, stages ...func(*rotationFixture)) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			f := &rotationFixture{fixture: newFixture(t)}
			for _, stage := range stages {
				stage(f)
			}
			if tc.change != nil {
				tc.change(f)
			}
			f.serve()
			baostub.CheckText(t, describePlan(ReplaceCA(f.Client, f.opts).Plan), tc.want, tc.unwanted)
		})
	}
}

func createNextRoot(f *rotationFixture) {
	f.next = f.newCA("Root 2", nil)
	f.store("pki_root/next", f.next)
}

func publishNextRoot(f *rotationFixture) {
	createNextRoot(f)
	f.document.PKI.Root = f.root.pem() + f.next.pem()
}

func announceNextRoot(f *rotationFixture) {
	publishNextRoot(f)
	signer := f.newCA("Signer 2", &f.next)
	f.store("pki_int/next-signer", signer)
	f.storeWithoutKey("pki_int/next", f.next)
	f.issuers["pki_int/signer"].Chain = []*x509.Certificate{f.signer.Certificate, signer.Certificate, f.next.Certificate}
	f.announceCross(f.sign(f.next, f.root, issuer.CrossSerial(f.next.Certificate)))
}

func (f *rotationFixture) announceCross(cross testCA) {
	f.storeWithoutKey("pki_int/cross", cross)
	old := f.issuers["pki_int/signer"]
	old.Chain = append(old.Chain, cross.Certificate)
}

func switchIssuers(f *rotationFixture) {
	f.issuers["pki_int/signer"].Default = false
	f.issuers["pki_root/root"].Default = false
	f.issuers["pki_root/next"].Default = true
	signer := f.issuers["pki_int/next-signer"]
	signer.Default = true
	signer.Chain = append(signer.Chain, f.issuers["pki_int/cross"].Certificate(), f.next.Certificate, f.signer.Certificate)
}

func fingerprints(cas ...testCA) (sums []string) {
	for _, ca := range cas {
		sums = append(sums, x509util.Fingerprint(ca.Certificate))
	}
	return sums
}

func (f *rotationFixture) addHost(r report.Report) {
	r.Version = "v0.3.0"
	must.OK(f.t, r.Check())
	f.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Host{LastSeen: time.Now(), Report: &openbao.Report{Report: r}}})
}

func addLaggingHost(f *rotationFixture) { f.addHost(report.Report{Roots: fingerprints(f.root)}) }

// issue adds a certificate with the serial number 0a:01 to a mount.
func (f *rotationFixture) issue(mount string, c testCA) {
	f.Set(mount+"/certs/detailed", baostub.Listing{"0a:01": openbao.Fields{"issuer": c.Issuer.String(), "common_name": c.Subject.CommonName, "not_after": c.NotAfter}})
	f.Set(mount+"/cert/0a:01", openbao.Fields{"certificate": c.pem()})
}

func (f *rotationFixture) addRole(role openbao.Fields) {
	f.Set("pki_int/roles", baostub.Listing{"web.nginx": nil})
	f.Set("pki_int/roles/web.nginx", role)
}

// storeDraft stores a join document without publishing it.
func (f *rotationFixture) storeDraft(mount, rootsPEM string) {
	draft := f.document
	draft.PKI = joindoc.Mount{Path: mount, Root: rootsPEM}
	f.Set("auth/tpm/join-document", baostub.Listing{f.storeDocument(draft): nil})
}

const (
	createsRoot   = `create the root CA "Root 2"`
	crossSigns    = "to cross-sign"
	startsIssuing = "bao write pki_int/config/issuers default=next-signer\n"
	deletesSigner = "bao delete pki_int/key/signer\n"
)

func TestRotationCreatesRootSafely(t *testing.T) {
	rotationCases{
		"healthy fleet":     {nil, createsRoot + " in pki_root,", "bao write"},
		"no default issuer": {func(f *rotationFixture) { f.issuers["pki_int/signer"].Default = false }, "pki_int has no CA", ""},
		"intermediate of a root with the same name": {func(f *rotationFixture) { f.useSigner(f.newCA("Root", nil)) }, "does not chain", ""},
		"unreadable issuing mount": {func(f *rotationFixture) {
			delete(f.issuers, "pki_int/signer")
			f.Set("pki_int/issuers", baostub.Denied())
		}, "permission denied", ""},
		"other mount fails": {func(f *rotationFixture) {
			f.mount("other", "")
			f.Set("other/issuers", baostub.Broken())
		}, "storage failed", ""},
		"other mount is denied": {func(f *rotationFixture) {
			f.mount("other", "")
			f.Set("other/issuers", baostub.Denied())
		}, createsRoot, ""},
		"default follows the latest issuer": {func(f *rotationFixture) {
			f.Set("pki_int/config/issuers", openbao.Fields{"default": "signer", "default_follows_latest_issuer": true})
		}, "default_follows_latest_issuer=false", ""},
		"offline root":                      {func(f *rotationFixture) { f.storeWithoutKey("pki_root/root", f.root) }, "sign the new root yourself", crossSigns},
		"root key next to the intermediate": {func(f *rotationFixture) { f.store("pki_int/root", f.root) }, createsRoot + " in pki_root,", ""},
		"root mount of the operator": {func(f *rotationFixture) {
			f.store("pki_int/root", f.root)
			f.mount("pki_root", "")
		}, "sys/mounts/pki_root_omen", ""},
		"no free root mount": {func(f *rotationFixture) {
			f.store("pki_int/root", f.root)
			f.mount("pki_root", "")
			f.mounts["pki_root_omen/"] = openbao.Mount{Type: "kv", Description: rootMountDescription}
		}, "needs its own mount", ""},
		"root issues the certificates": {func(f *rotationFixture) { f.store("pki_int/signer", f.root).Default = true }, createsRoot + " in pki_int,", "create the intermediate"},
	}.run(t)
}

func TestRotationNeverWidensConstraints(t *testing.T) {
	rotationCases{
		"inherited":             {nil, "valid for only example.test\n", ""},
		"narrower flag":         {func(f *rotationFixture) { f.opts.Domains = []string{"a.example.test"} }, "valid for only a.example.test\n", ""},
		"wider flag":            {func(f *rotationFixture) { f.opts.Domains = []string{"myexample.test"} }, "hosts refuse a new root", ""},
		"narrower intermediate": {func(f *rotationFixture) { f.useSigner(f.root, limitedTo("a.example.test")) }, "valid for only a.example.test\n", ""},
		"wider intermediate":    {func(f *rotationFixture) { f.useSigner(f.root, limitedTo("test")) }, "valid for only example.test\n", ""},
		"flag excludes a name in use": {func(f *rotationFixture) {
			f.opts.Domains = []string{"a.example.test"}
			f.addRole(openbao.Fields{"allowed_domains": []string{"b.example.test"}})
		}, "signs b.example.test, but", ""},
		"flag after the root was created": {func(f *rotationFixture) {
			publishNextRoot(f)
			f.opts.Domains = []string{"a.example.test"}
		}, "already exists and is valid for", ""},
		"excluded domains": {func(f *rotationFixture) {
			f.useRoot(func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"secret.test"} })
		}, "cannot copy", ""},
		"other key usage": {func(f *rotationFixture) {
			f.useRoot(func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageCodeSigning} })
		}, "cannot copy", ""},
	}.run(t, func(f *rotationFixture) { f.useRoot(limitedTo("example.test")) })
}

func TestRotationLimitsNewRoot(t *testing.T) {
	const tlsOnly = `"ext_key_usage":["ServerAuth","ClientAuth"]`
	for name, tc := range map[string]struct {
		root           x509.Certificate
		role           openbao.Fields
		want, unwanted string
	}{
		"server role":          {role: openbao.Fields{"server_flag": true}, want: tlsOnly, unwanted: "max_path_length"},
		"client role":          {role: openbao.Fields{"client_flag": true}, want: tlsOnly, unwanted: permittedDomainsField},
		"role with TLS usages": {role: openbao.Fields{"ext_key_usage": tlsUsages()}, want: tlsOnly},
		"role without usages":  {role: openbao.Fields{"server_flag": false}, unwanted: extKeyUsageField},
		"code signing":         {role: openbao.Fields{"server_flag": true, "code_signing_flag": true}, unwanted: extKeyUsageField},
		"email":                {role: openbao.Fields{"server_flag": true, "email_protection_flag": true}, unwanted: extKeyUsageField},
		"custom OID":           {role: openbao.Fields{"server_flag": true, "ext_key_usage_oids": []string{"1.2.3"}}, unwanted: extKeyUsageField},
		"time stamping":        {role: openbao.Fields{"ext_key_usage": []string{"TimeStamping"}}, unwanted: extKeyUsageField},
		"server root":          {root: x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}, want: `["ServerAuth"]`},
		"client root":          {root: x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, want: `["ClientAuth"]`},
		"path length":          {root: x509.Certificate{MaxPathLenZero: true}, want: `"max_path_length":0`},
		"domains":              {root: x509.Certificate{PermittedDNSDomains: []string{"a.test"}}, want: `"permitted_dns_domains":["a.test"]`},
	} {
		t.Run(name, func(t *testing.T) {
			f := &rotationFixture{fixture: newFixture(t)}
			f.useRoot(func(c *x509.Certificate) {
				c.ExtKeyUsage = tc.root.ExtKeyUsage
				c.MaxPathLenZero = tc.root.MaxPathLenZero
				c.PermittedDNSDomains = tc.root.PermittedDNSDomains
			})
			if tc.role != nil {
				f.addRole(tc.role)
			}
			f.serve()
			err := ReplaceCA(f.Client, f.opts).Execute()
			baostub.CheckText(t, fmt.Sprint(err), "read the new root", "") // the stub returns no certificate
			baostub.CheckText(t, f.Written(), tc.want, tc.unwanted)
		})
	}
}

func TestRotationResumesOnlyWithRecordedRoot(t *testing.T) {
	rotationCases{
		"recorded":                   {func(f *rotationFixture) { f.storeDraft("pki_int", f.root.pem()+f.next.pem()) }, "lists the old and the new roots", createsRoot},
		"not recorded":               {func(f *rotationFixture) { f.storeDraft("pki_int", f.root.pem()) }, createsRoot, ""},
		"recorded for another mount": {func(f *rotationFixture) { f.storeDraft("other", f.root.pem()+f.next.pem()) }, createsRoot, ""},
		"recorded for another root":  {func(f *rotationFixture) { f.storeDraft("pki_int", f.newCA("Other", nil).pem()+f.next.pem()) }, createsRoot, ""},
		"key in the issuing mount": {func(f *rotationFixture) {
			f.storeDraft("pki_int", f.root.pem()+f.next.pem())
			f.store("pki_int/next", f.next)
		}, createsRoot, ""},
		"no key": {func(f *rotationFixture) {
			f.storeDraft("pki_int", f.root.pem()+f.next.pem())
			f.storeWithoutKey("pki_root/next", f.next)
		}, createsRoot, ""},
	}.run(t, createNextRoot)
}

func TestRotationCrossSignsOnlyItsOwnRoot(t *testing.T) {
	rotationCases{
		"key next to the old key":  {nil, crossSigns, "record the new roots"},
		"no key":                   {func(f *rotationFixture) { f.storeWithoutKey("pki_root/next", f.next) }, "cannot find the key", ""},
		"key in the issuing mount": {func(f *rotationFixture) { f.store("pki_int/next", f.next) }, "but omen creates root keys in pki_root", ""},
		"offline root":             {func(f *rotationFixture) { delete(f.issuers, "pki_root/root") }, "has not signed", ""},
		"offline root and key in another mount": {func(f *rotationFixture) {
			delete(f.issuers, "pki_root/root")
			delete(f.issuers, "pki_root/next")
			f.store("other/next", f.next)
		}, "is in other, but", ""},
		"default follows the latest issuer": {func(f *rotationFixture) {
			f.Set("pki_int/config/issuers", openbao.Fields{"default": "signer", "default_follows_latest_issuer": true})
		}, "default_follows_latest_issuer=false", ""},
		"old key in the issuing mount": {func(f *rotationFixture) { f.store("pki_int/root", f.root) }, crossSigns, ""},
	}.run(t, publishNextRoot)
}

func TestRotationStopsIfCADisappears(t *testing.T) {
	for name, tc := range map[string]struct {
		stage                      func(*rotationFixture)
		deleted, unwanted, wantErr string
	}{
		"old root":         {publishNextRoot, "pki_root/root", "pki_", "has disappeared"},
		"new root":         {publishNextRoot, "pki_root/next", "pki_", "has disappeared"},
		"new intermediate": {publishNextRoot, "pki_int/next-signer", "PATCH", "has disappeared"},
		"new root in the last stage": {func(f *rotationFixture) {
			announceNextRoot(f)
			switchIssuers(f)
			delete(f.issuers, "pki_int/next")
		}, "pki_root/next", "pki_", "has been deleted"},
	} {
		t.Run(name, func(t *testing.T) {
			f := &rotationFixture{fixture: newFixture(t)}
			tc.stage(f)
			f.serve()
			r := ReplaceCA(f.Client, f.opts)
			delete(f.issuers, tc.deleted)
			f.serve()
			baostub.CheckText(t, fmt.Sprint(r.Execute()), tc.wantErr, "")
			baostub.CheckText(t, f.Written(), "", tc.unwanted)
		})
	}
}

func TestRotationSwitchWaitsForHosts(t *testing.T) {
	rotationCases{
		"host trusts both roots": {func(f *rotationFixture) { f.addHost(report.Report{Roots: fingerprints(f.root, f.next)}) }, startsIssuing, "bao delete"},
		"host lags":              {addLaggingHost, noSteps, ""},
		"system trust store lags": {func(f *rotationFixture) {
			f.addHost(report.Report{Roots: fingerprints(f.root, f.next), SystemRoots: fingerprints(f.root)})
		}, noSteps, ""},
		"host never reported": {func(f *rotationFixture) {
			f.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Fields{"ak_name": "00"}})
		}, noSteps, ""},
		"host reports a certificate but no roots": {func(f *rotationFixture) {
			f.addHost(report.Report{Certificates: []report.Certificate{{Name: "nginx", Serial: "0a:01", State: report.Served}}})
		}, noSteps, ""},
		"host needs no roots":  {func(f *rotationFixture) { f.addHost(report.Report{}) }, startsIssuing, ""},
		"host never logged in": {func(f *rotationFixture) { f.Set("auth/tpm/hosts/detailed", baostub.Listing{"web": openbao.Host{}}) }, startsIssuing, ""},
		"hosts are unreadable": {func(f *rotationFixture) { f.Set("auth/tpm/hosts/detailed", baostub.Denied()) }, "permission denied", ""},
		"lagging host is skipped": {func(f *rotationFixture) {
			addLaggingHost(f)
			f.opts.SkipHosts = []string{"web"}
		}, startsIssuing, ""},
		"unknown host is skipped": {func(f *rotationFixture) { f.opts.SkipHosts = []string{"web"} }, "there is no host web", ""},
		"expired root": {func(f *rotationFixture) {
			f.useRoot(expired)
			announceNextRoot(f)
			addLaggingHost(f)
		}, startsIssuing, ""},
		"expired intermediate": {func(f *rotationFixture) {
			f.useSigner(f.root, expired)
			announceNextRoot(f)
			addLaggingHost(f)
		}, startsIssuing, ""},
	}.run(t, announceNextRoot)
}

func TestRotationSwitchNeedsCompleteAnnouncement(t *testing.T) {
	const rootDefault = "pki_root/config/issuers"
	rotationCases{
		"complete":                          {nil, rootDefault + " default=next\n", ""},
		"chain lacks the new CAs":           {func(f *rotationFixture) { f.store("pki_int/signer", f.signer).Default = true }, "announce the new CA", startsIssuing},
		"new root is not imported":          {func(f *rotationFixture) { delete(f.issuers, "pki_int/next") }, crossSigns, startsIssuing},
		"new intermediate has no key":       {func(f *rotationFixture) { f.issuers["pki_int/next-signer"].KeyID = "" }, "create the intermediate", startsIssuing},
		"unrelated intermediate":            {func(f *rotationFixture) { f.store("pki_int/a", f.newCA("Signer 2", &f.root)) }, startsIssuing, ""},
		"cross certificate for another key": {func(f *rotationFixture) { f.announceCross(f.newCA("Root 2", &f.root)) }, crossSigns, startsIssuing},
		"cross certificate for another name": {func(f *rotationFixture) {
			f.announceCross(f.sign(testCA{f.signer.Certificate, f.next.key}, f.root, big.NewInt(1)))
		}, crossSigns, startsIssuing},
		"cross certificate is not a CA": {func(f *rotationFixture) {
			leaf := f.newCA("Root 2", &f.root, notCA)
			f.announceCross(f.sign(testCA{leaf.Certificate, f.next.key}, f.root, big.NewInt(1)))
		}, crossSigns, startsIssuing},
		"unmarked cross certificate": {func(f *rotationFixture) { f.announceCross(f.sign(f.next, f.root, big.NewInt(1))) }, startsIssuing, ""},
		"unmarked cross certificate and a lagging host": {func(f *rotationFixture) {
			f.announceCross(f.sign(f.next, f.root, big.NewInt(1)))
			addLaggingHost(f)
		}, crossSigns, startsIssuing},
		"offline root":                {func(f *rotationFixture) { delete(f.issuers, "pki_root/root") }, startsIssuing, rootDefault},
		"old root is not the default": {func(f *rotationFixture) { f.issuers["pki_root/root"].Default = false }, startsIssuing, rootDefault},
		"old root has other users":    {func(f *rotationFixture) { f.issue("pki_root", f.newCA("VPN", &f.root)) }, startsIssuing, rootDefault},
		"CA added during the rotation": {func(f *rotationFixture) {
			clients := f.newCA("Clients", nil)
			f.store("clients/root", clients).Default = true
			f.document.KeylimeClients = &joindoc.Mount{Path: "clients", Root: clients.pem()}
		}, startsIssuing, "Clients"},
		"both root keys in the issuing mount": {func(f *rotationFixture) {
			f.store("pki_int/root", f.root)
			f.store("pki_int/next", f.next)
		}, startsIssuing, "default=next\n"},
	}.run(t, announceNextRoot)
}

func TestRotationDeletesOnlyUnusedCAs(t *testing.T) {
	rotationCases{
		"unused":    {nil, "bao delete pki_int/issuer/cross\nbao delete pki_root/issuer/root\nbao delete pki_int/issuer/signer\nbao delete pki_root/key/root\n" + deletesSigner, "delete pki_int/issuer/next"},
		"host lags": {addLaggingHost, noSteps, ""},
		"host lags and the announcement is lost": {func(f *rotationFixture) {
			f.addHost(report.Report{SystemRoots: fingerprints(f.root)})
			delete(f.issuers, "pki_int/next")
		}, "announce the new CA", "bao delete"},
		"valid certificate":                 {func(f *rotationFixture) { f.issue("pki_int", f.newCA("web", &f.signer, notCA)) }, noSteps, ""},
		"certificate with the name of a CA": {func(f *rotationFixture) { f.issue("pki_int", f.newCA("Signer", &f.signer, notCA)) }, noSteps, ""},
		"certificate of an unknown issuer": {func(f *rotationFixture) {
			f.Set("pki_int/certs/detailed", baostub.Listing{"0a:01": openbao.Fields{"common_name": "Signer", "not_after": f.root.NotAfter}})
		}, noSteps, ""},
		"expired certificate":         {func(f *rotationFixture) { f.issue("pki_int", f.newCA("web", &f.signer, notCA, expired)) }, deletesSigner, ""},
		"certificate of the new CA":   {func(f *rotationFixture) { f.issue("pki_int", f.newCA("web", &f.next, notCA)) }, deletesSigner, ""},
		"certificates are unreadable": {func(f *rotationFixture) { f.Set("pki_int/certs/detailed", baostub.Denied()) }, "permission denied", ""},
		"root lists the intermediate": {func(f *rotationFixture) { f.issue("pki_root", f.signer) }, "delete pki_root/key/root", ""},
		"root lists itself":           {func(f *rotationFixture) { f.issue("pki_root", f.root) }, "delete pki_root/key/root", ""},
		"root has other users":        {func(f *rotationFixture) { f.issue("pki_root", f.newCA("VPN", &f.root)) }, deletesSigner, "delete pki_root"},
		"issuers in another mount": {func(f *rotationFixture) {
			f.store("other/vpn", f.newCA("VPN", &f.root))
			f.storeWithoutKey("other/cross", f.sign(f.next, f.root, big.NewInt(1)))
		}, deletesSigner, "other/"},
		"unrelated issuer":     {func(f *rotationFixture) { f.store("pki_int/vpn", f.newCA("Root", nil)) }, deletesSigner, "vpn"},
		"issuer without a key": {func(f *rotationFixture) { delete(f.issuers, "pki_int/next") }, deletesSigner, "/key/\n"},
		"shared key":           {func(f *rotationFixture) { f.issuers["pki_int/next-signer"].KeyID = "signer" }, "delete pki_int/issuer/signer", "key/signer"},
		"leftover keys": {func(f *rotationFixture) {
			f.Set("pki_int/keys", baostub.Listing{
				"left":        openbao.Key{Name: retiredKeyPrefix + "left"},
				"next-signer": openbao.Key{Name: retiredKeyPrefix + "next-signer"},
				"next-spare":  openbao.Key{Name: retiredKeyPrefix + "other"},
			})
		}, "bao delete pki_int/key/left", "key/next"},
		"marked key in the site's mount": {func(f *rotationFixture) {
			f.mount("pki_int", "the site's CA")
			f.Set("pki_int/keys", baostub.Listing{"left": openbao.Key{Name: retiredKeyPrefix + "left"}})
		}, "delete pki_root/key/root", "key/left"},
		"new root was deleted": {func(f *rotationFixture) {
			delete(f.issuers, "pki_root/next")
			delete(f.issuers, "pki_int/next")
		}, "has been deleted", ""},
		"new key and cross certificate are missing": {func(f *rotationFixture) {
			delete(f.issuers, "pki_root/next")
			delete(f.issuers, "pki_int/cross")
		}, "cannot find the key", ""},
		"both root keys are missing": {func(f *rotationFixture) {
			delete(f.issuers, "pki_root/next")
			delete(f.issuers, "pki_root/root")
		}, "cannot find the key", ""},
		"offline root": {func(f *rotationFixture) { f.storeWithoutKey("pki_root/root", f.root) }, deletesSigner, "delete pki_root"},
	}.run(t, announceNextRoot, switchIssuers)
}
