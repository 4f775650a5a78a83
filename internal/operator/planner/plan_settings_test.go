// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
)

func TestPlanShowsOnlyWhatChanges(t *testing.T) {
	const (
		plain = "nginx.names = ['a.test', 'b.test']\n"
		alarm = "alarm.command = ['/bin/true']\n"
		hook  = "nginx.service.reload = ['/bin/hook']\n"
		other = "nginx.names = ['b.test', 'a.test']\n"
	)
	prune := Options{Prune: true}
	oldAgent := func(o *Observed) { o.Hosts["a"].Report.Settings = nil }
	oldPolicy := func(o *Observed) { o.Policies["a"] = strings.Replace(o.Policies["a"], orderMarker, "", 1) }
	killedJoin := func(o *Observed) {
		o.Policies["a"] = joiningMarker + o.Policies["a"]
		r := o.Hosts["a"].Report
		r.Certificates = lists.Filter(r.Certificates, func(c report.Certificate) bool { return c.Name == "nginx" })
	}
	for name, tc := range map[string]struct {
		before, after  string
		options        Options
		change         func(*Observed)
		want, unwanted string
	}{
		"added":         {plain + hook, plain + hook + alarm, Options{}, nil, `add alarm.command = ["/bin/true"] (runs as root)`, "nginx"},
		"changed":       {plain + "nginx.key = 'auto'", plain + "nginx.key = 'file'", Options{}, nil, `change certificate.nginx.key = "file"; nginx: renew, and reload its service`, "--prune"},
		"needs prune":   {plain + hook, plain, Options{}, nil, "still has the setting certificate.nginx.service.reload", "renew"},
		"pruned":        {plain + hook, plain, prune, nil, "remove certificate.nginx.service.reload; nginx: renew, and reload its service", "--force"},
		"forced":        {plain + hook, plain, Options{Force: true}, nil, "flags [--settings=- --force]", "renew"},
		"hook":          {plain, plain + hook, Options{}, nil, "reload its service with /bin/hook", "stopped"},
		"seal":          {plain, plain + "seal.pcrs = [4]", Options{}, nil, "nginx: renew", "stopped"},
		"new service":   {plain, plain + "apache = 'c.test'", Options{}, nil, "apache: reload its service, or start it if it is stopped", "nginx:"},
		"custom unit":   {plain, plain + "shop = 'c.test'\n[profile.shop]\nservice.unit = 'shop.service'", Options{}, nil, "reload shop.service (by a restart", "nginx:"},
		"listed again":  {plain, plain, Options{NamedHosts: []string{"a"}}, func(o *Observed) { clear(o.Roles) }, "if the certificate has missed a change", "stopped"},
		"old agent":     {plain, plain + alarm, Options{}, oldAgent, "cannot tell", "add alarm"},
		"no service":    {plain + "tls-client = 'c.test'", plain, prune, nil, "delete its files and settings, because it has no service", "nginx:"},
		"own action":    {plain, plain + "nginx.service.action = 'restart'\n[defaults]\n" + hook, Options{}, nil, "nginx: renew, and restart", "/bin/hook"},
		"first name":    {plain, other, Options{}, nil, "allowed_domains=b.test allowed_domains=a.test", "lists b.test first"},
		"earlier order": {plain, other, Options{}, oldPolicy, "lists b.test first", "bao "},
		"named host":    {plain, other, Options{NamedHosts: []string{"a"}}, oldPolicy, "common name to b.test; nginx: renew", "lists b.test first"},
		"same order":    {plain, plain, Options{}, oldPolicy, "common names of this host", "SSH"},

		"lost name":             {plain, "nginx = ['a.test', 'c.test']", prune, nil, "first [bao patch pki_int/roles/a.nginx allow_ip_sans=false allowed_domains=a.test ", "bao delete"},
		"name stays":            {plain, "nginx = ['a.test', 'c.test']", Options{}, nil, "first []", "no longer"},
		"lost secret":           {plain + "secrets = 'x'", plain, prune, nil, "can no longer read the secret x", "kv/data"},
		"secret stays":          {plain + "secrets = 'x'", plain + alarm, Options{}, nil, "first []", "no longer"},
		"lost service":          {plain, "apache = 'c.test'", prune, nil, "first [bao delete pki_int/roles/a.nginx]", "keep its"},
		"renamed profile":       {plain, "apache = ['a.test', 'b.test']", prune, nil, "first [] [] last [bao delete pki_int/roles/a.nginx", "no longer"},
		"rename, no SSH":        {plain, "apache = 'a.test'", Options{Prune: true, NoSSH: true}, nil, "no longer signs b.test", "bao delete"},
		"moved name":            {plain, "nginx = 'a.test'\n[host.b]\nnginx = 'b.test'", Options{}, nil, "handovers [{b.test b ", "{a.test"},
		"killed join":           {plain + "apache = 'c.test'", plain, prune, killedJoin, "flags [--remove=apache --settings=- --prune]", "nginx:"},
		"killed join, no prune": {plain + "apache = 'c.test'", plain + "[host.b]\napache = 'c.test'", Options{}, killedJoin, "flags [--settings=-]", "--remove"},
		"successor not in use": {plain + "apache = 'a.test'", plain, prune, func(o *Observed) {
			certs := o.Hosts["a"].Report.Certificates
			certs[slices.IndexFunc(certs, func(c report.Certificate) bool { return c.Name == "nginx" })].State = report.NotServed
		}, "first [] []", "no longer"},
		"successor in use":      {plain + "apache = 'a.test'", plain, prune, nil, "first [bao delete", "keep its"},
		"killed join, one name": {plain, "nginx = 'a.test'", prune, killedJoin, "flags [--settings=- --prune]", "--remove"},
		"other usage":           {plain, "tls-client = 'a.test'", prune, nil, "first [bao delete", "keep its"},
		"moved, but revoked":    {plain, "nginx = 'a.test'\n[host.b]\nnginx = 'b.test'", Options{}, func(o *Observed) { o.RevokedCerts["nginx"] = true }, "handovers []", "{b.test"},
		"boot policy of a new TPM": {plain, plain + "boot = 'signed'\ntpm = '" + testTPMID("b") + "'", Options{}, func(o *Observed) {
			record := o.Hosts["a"]
			record.HasBootSigners = new(true)
			o.Hosts["a"] = record
		}, "first []", "signed-boot"},
		"boot policy": {plain, plain + alarm + "boot = 'enforce'", Options{}, func(o *Observed) {
			o.LastBoots["a"] = &openbao.BootVerdict{State: bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "pin"}}
		}, "first [bao write auth/tpm/host/a pcr_digests=pin]", "renew"},
	} {
		t.Run(name, func(t *testing.T) {
			header, _, _ := strings.Cut(oneHostFile, "nginx")
			observed := newObservedWithAppliedFile(t, mustParse(t, header+tc.before))
			if tc.change != nil {
				tc.change(observed)
			}
			diff := mustCompare(t, mustParse(t, header+tc.after), observed, tc.options)
			got := fmt.Sprint(diff.Warnings, diff.Migrations())
			for _, d := range diff.Hosts {
				got += fmt.Sprintln(d, "flags", d.JoinFlags, "first", d.Withdrawals, d.Withdrawn, "last", d.Retirements, "handovers", d.Handovers)
				got += fmt.Sprint(lists.Filter(d.Changes, func(c openbao.Change) bool { return strings.Contains(c.Path, "/roles/") }))
			}
			if !strings.Contains(got, tc.want) || strings.Contains(got, tc.unwanted) {
				t.Errorf("want %q without %q, got:\n%s", tc.want, tc.unwanted, got)
			}
		})
	}
}

// newObservedWithAppliedFile returns a state in which the host "a" matches a file.
func newObservedWithAppliedFile(t *testing.T, f *fleet.Fleet) *Observed {
	t.Helper()
	observed := newObservedWithServingHost(t)
	for _, c := range mustCompare(t, f, observed, Options{NoSSH: true}).Changes() {
		observed.applyChange(c)
	}
	r := &observed.Hosts["a"].Report.Report
	r.Certificates = nil
	h := f.Hosts[0]
	for _, cert := range h.Certificates() {
		r.Certificates = append(r.Certificates, report.Certificate{Name: cert.Name, Serial: cert.Name, State: report.Served})
		observed.InstalledCerts[cert.Name] = &x509.Certificate{Subject: pkix.Name{CommonName: cert.Names[0]}, DNSNames: cert.Names}
	}
	settings.AddToReport(r, settings.Compare(nil, h.Settings, nil, settings.Options{}).Record, h.Settings)
	return observed
}
