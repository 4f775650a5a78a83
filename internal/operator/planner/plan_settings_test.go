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
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/report"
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
		"directory":     {before: plain, after: plain + "nginx.files.directory = '/etc/tls'", want: "nginx: renew", unwanted: "ca.crt"},
		"added":         {before: plain + hook, after: plain + hook + alarm, want: `add alarm.command = ["/bin/true"] (runs as root)`, unwanted: "nginx"},
		"changed":       {before: plain + "nginx.key = 'auto'", after: plain + "nginx.key = 'file'", want: `change certificate.nginx.key = "file"; nginx: renew, and reload its service`, unwanted: "--prune"},
		"needs prune":   {before: plain + hook, after: plain, want: "still has the setting certificate.nginx.service.reload", unwanted: "renew"},
		"pruned":        {before: plain + hook, after: plain, options: prune, want: "remove certificate.nginx.service.reload; nginx: renew, and reload its service", unwanted: "--force"},
		"forced":        {before: plain + hook, after: plain, options: Options{Force: true}, want: "flags [--settings=- --force]", unwanted: "renew"},
		"hook":          {before: plain, after: plain + hook, want: "reload its service with /bin/hook", unwanted: "stopped"},
		"seal":          {before: plain, after: plain + "seal.pcrs = [4]", want: "nginx: renew", unwanted: "stopped"},
		"new service":   {before: plain, after: plain + "apache = 'c.test'", want: "apache: reload its service, or start it if it is stopped", unwanted: "nginx:"},
		"custom unit":   {before: plain, after: plain + "shop = 'c.test'\n[profile.shop]\nservice.unit = 'shop.service'", want: "reload shop.service (by a restart", unwanted: "nginx:"},
		"listed again":  {before: plain, after: plain, options: Options{NamedHosts: []string{"a"}}, change: func(o *Observed) { clear(o.Roles) }, want: "if the certificate has missed a change", unwanted: "stopped"},
		"old agent":     {before: plain, after: plain + alarm, change: oldAgent, want: "cannot tell", unwanted: "add alarm"},
		"no service":    {before: plain + "tls-client = 'c.test'", after: plain, options: prune, want: "delete its files and settings, because it has no service", unwanted: "nginx:"},
		"own action":    {before: plain, after: plain + "nginx.service.action = 'restart'\n[defaults]\n" + hook, want: "nginx: renew, and restart", unwanted: "/bin/hook"},
		"first name":    {before: plain, after: other, want: "allowed_domains=b.test allowed_domains=a.test", unwanted: "lists b.test first"},
		"earlier order": {before: plain, after: other, change: oldPolicy, want: "lists b.test first", unwanted: "bao "},
		"named host":    {before: plain, after: other, options: Options{NamedHosts: []string{"a"}}, change: oldPolicy, want: "common name to b.test; nginx: renew", unwanted: "lists b.test first"},
		"same order":    {before: plain, after: plain, change: oldPolicy, want: "common names of this host", unwanted: "SSH"},

		"profile's file renamed": {before: plain, after: plain + "nginx.files.combined = 'site.pem'", want: "nginx: delete the file nginx.pem.", unwanted: "--prune"},
		"file renamed":           {before: plain + "nginx.files.key = 'a.key'", after: plain + "nginx.files.key = 'b.key'", want: "delete the file that files.key has named", unwanted: "nginx.pem"},
		"file pruned":            {before: plain + "nginx.files.leaf = 'a.crt'", after: plain, options: prune, want: "delete the file that files.leaf has named", unwanted: "nginx.pem"},
		"file added":             {before: plain, after: plain + "nginx.files.key = 'a.key'", want: "nginx: renew", unwanted: "delete"},
		"same file":              {before: plain, after: plain + "nginx.files.combined = 'nginx.pem'", want: "nginx: renew", unwanted: "delete"},
		"file of a new service":  {before: plain, after: plain + "haproxy.names = 'c.test'\nhaproxy.files.combined = 'c.pem'", want: "c.pem", unwanted: "delete"},
		"other directory":        {before: plain, after: plain + "nginx.files.directory = '/etc/tls'", want: "configured for the new directory", unwanted: "nginx.pem"},

		"lost name":             {before: plain, after: "nginx = ['a.test', 'c.test']", options: prune, want: "first [bao patch pki_int/roles/a.nginx allow_ip_sans=false allowed_domains=a.test ", unwanted: "bao delete"},
		"name stays":            {before: plain, after: "nginx = ['a.test', 'c.test']", want: "first []", unwanted: "no longer"},
		"lost secret":           {before: plain + "secrets = 'x'", after: plain, options: prune, want: "can no longer read the secret x", unwanted: "kv/data"},
		"secret stays":          {before: plain + "secrets = 'x'", after: plain + alarm, want: "first []", unwanted: "no longer"},
		"lost service":          {before: plain, after: "apache = 'c.test'", options: prune, want: "first [bao delete pki_int/roles/a.nginx]", unwanted: "keep its"},
		"renamed profile":       {before: plain, after: "apache = ['a.test', 'b.test']", options: prune, want: "first [] [] last [bao delete pki_int/roles/a.nginx", unwanted: "no longer"},
		"rename, no SSH":        {before: plain, after: "apache = 'a.test'", options: Options{Prune: true, NoSSH: true}, want: "no longer signs b.test", unwanted: "bao delete"},
		"moved name":            {before: plain, after: "nginx = 'a.test'\n[host.b]\nnginx = 'b.test'", want: "handovers [{b.test b ", unwanted: "{a.test"},
		"last service moved":    {before: plain, after: "[host.b]\nnginx = 'b.test'", want: "can still request a.test", unwanted: "renew nginx"},
		"one service moved":     {before: plain + "apache = 'c.test'", after: "apache = 'c.test'\n[host.b]\nnginx = 'b.test'", want: "renew nginx", unwanted: "--remove"},
		"named, no service":     {before: plain, options: Options{NamedHosts: []string{"a"}}, want: "joins false", unwanted: "renew nginx"},
		"last service pruned":   {before: plain, options: prune, want: "flags [--remove=nginx", unwanted: "renew nginx"},
		"killed join":           {before: plain + "apache = 'c.test'", after: plain, options: prune, change: killedJoin, want: "flags [--remove=apache --settings=- --prune]", unwanted: "nginx:"},
		"killed join, no prune": {before: plain + "apache = 'c.test'", after: plain + "[host.b]\napache = 'c.test'", change: killedJoin, want: "flags [--settings=-]", unwanted: "--remove"},
		"successor not in use": {before: plain + "apache = 'a.test'", after: plain, options: prune, change: func(o *Observed) {
			certs := o.Hosts["a"].Report.Certificates
			certs[slices.IndexFunc(certs, func(c report.Certificate) bool { return c.Name == "nginx" })].State = report.NotServed
		}, want: "first [] []", unwanted: "no longer"},
		"successor in use":      {before: plain + "apache = 'a.test'", after: plain, options: prune, want: "keep its PKI role", unwanted: "hand its files over"},
		"in use, but no SSH":    {before: plain + "apache = 'a.test'", after: plain + "ssh = false", options: prune, want: "first [bao delete", unwanted: "keep its"},
		"killed join, one name": {before: plain, after: "nginx = 'a.test'", options: prune, change: killedJoin, want: "flags [--settings=- --prune]", unwanted: "--remove"},
		"other usage":           {before: plain, after: "tls-client = 'a.test'", options: prune, want: "first [bao delete", unwanted: "keep its"},
		"moved, but revoked":    {before: plain, after: "nginx = 'a.test'\n[host.b]\nnginx = 'b.test'", change: func(o *Observed) { o.RevokedCerts["nginx"] = true }, want: "handovers []", unwanted: "{b.test"},
		"boot policy of a new TPM": {before: plain, after: plain + "boot = 'signed'\ntpm = '" + testTPMID("b") + "'", change: func(o *Observed) {
			record := o.Hosts["a"]
			record.HasBootSigners = new(true)
			o.Hosts["a"] = record
		}, want: "first [bao write auth/tpm/host/a/replace", unwanted: "signed-boot"},
		"boot policy": {before: plain, after: plain + alarm + "boot = 'enforce'", change: func(o *Observed) {
			o.LastBoots["a"] = &openbao.BootVerdict{State: bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "pin"}}
		}, want: "first [bao write auth/tpm/host/a pcr_digests=pin]", unwanted: "renew"},
	} {
		t.Run(name, func(t *testing.T) {
			header, _, _ := strings.Cut(oneHostFile, "nginx")
			observed := newObservedWithAppliedFile(t, mustParse(t, header+tc.before))
			if tc.change != nil {
				tc.change(observed)
			}
			diff := mustCompare(t, mustParse(t, header+tc.after), observed, tc.options)
			got := fmt.Sprint(diff.Warnings)
			for _, m := range diff.Migrations {
				got += fmt.Sprint(m.Requests)
			}
			for _, d := range diff.Hosts {
				got += fmt.Sprintln(d, "flags", d.JoinFlags, "first", requestsIn(d, Withdraw), effectsOf(d), "last", requestsIn(d, Retire), "handovers", d.Handovers, "joins", d.RunsJoin())
				got += fmt.Sprint(lists.Filter(requestsIn(d, Grant), func(c openbao.Change) bool { return strings.Contains(c.Path, "/roles/") }))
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
